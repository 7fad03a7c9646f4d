"""Counts the system calls of running processes with perf, which slows them far less than strace."""

import signal
import subprocess
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

PERF = ["perf", "stat", "--event", "raw_syscalls:sys_enter", "--field-separator", ","]
# Seconds that perf gets to attach.
START = 0.5


@contextmanager
def count_system_calls(pids: Iterable[int]) -> Iterator[dict[int, int]]:
    """Yields a dictionary that has each process's count once the block has ended."""
    counts: dict[int, int] = {}
    counters = {pid: subprocess.Popen([*PERF, "--pid", str(pid)], stderr=subprocess.PIPE, text=True) for pid in pids}
    try:
        time.sleep(START)
        yield counts
    finally:
        for counter in counters.values():
            counter.send_signal(signal.SIGINT)
        reports = {pid: counter.communicate()[1].strip() for pid, counter in counters.items()}
    for pid, report in reports.items():
        count = report.partition(",")[0]
        if not count.isdigit():
            raise RuntimeError(f"perf has not counted the system calls of process {pid}: {report}")
        counts[pid] = int(count)
