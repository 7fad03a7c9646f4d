"""Starts the agents' processes at the same moment, and reads the kernel's statistics about them."""

import os
import signal
import subprocess
import time

from feltlab.namespaces import enter

TICKS = os.sysconf("SC_CLK_TCK")
# Waits for the gate to open, then becomes the agent.
GATED = 'read -r _; exec "$@" </dev/null'


def evict(path):
    """Drops a program's pages from the page cache. Those of a freshly written file would count as the process's
    memory."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
    finally:
        os.close(descriptor)


def start(words, log, stdin=subprocess.DEVNULL, **options):
    """Starts a program that appends its output to a log. The options are those of `subprocess.Popen`."""
    with open(log, "ab") as file:
        return subprocess.Popen(words, stdin=stdin, stdout=file, stderr=file, **options)


def start_together(commands, log_of):
    """Starts programs in their namespaces, all at once.

    commands: the namespace and the command line, by node. Returns the processes by node, and the time at which the gate
    opened."""
    waits, opens = os.pipe()
    started = {}
    try:
        for node, (space, words) in commands.items():
            started[node] = start([*enter(space), "sh", "-c", GATED, "sh", *words], log_of(node), stdin=waits)
        # Gives every shell time to reach the gate.
        time.sleep(0.2 + 0.01 * len(commands))
    except BaseException:
        stop(started.values())
        raise
    finally:
        os.close(waits)
        opened = time.monotonic()
        os.close(opens)
    return started, opened


def stop(processes):
    for process in processes:
        if process.poll() is None:
            process.send_signal(signal.SIGKILL)
    for process in processes:
        process.wait()


def cpu_seconds(pid):
    """User and system time, from the process's own clock (clock_getcpuclockid(3))."""
    return time.clock_gettime(~pid << 3 | 2)


def wakeups(pid):
    """How often each of the process's threads has gone to sleep voluntarily."""
    counts = {}
    for thread in os.listdir(f"/proc/{pid}/task"):
        try:
            with open(f"/proc/{pid}/task/{thread}/status") as file:
                counts[thread] = sum(int(line.split()[1]) for line in file if line.startswith("voluntary_ctxt"))
        except (FileNotFoundError, ProcessLookupError):
            continue  # The thread has ended meanwhile.
    return counts


def difference(after, before):
    """The increase of the counts of all threads. Threads that have ended do not count."""
    return sum(count - before.get(thread, 0) for thread, count in after.items())


def memory(pid):
    """Resident, proportional and anonymous memory in MiB (smaps_rollup)."""
    with open(f"/proc/{pid}/smaps_rollup") as file:
        kibibytes = {line.split(":")[0]: int(line.split()[1]) for line in file if line.rstrip().endswith("kB")}
    return {key: kibibytes[name] / 1024 for key, name in (("rss", "Rss"), ("pss", "Pss"), ("anonymous", "Anonymous"))}


def threads(pid):
    return len(os.listdir(f"/proc/{pid}/task"))
