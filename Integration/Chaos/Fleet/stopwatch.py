"""Times steady streams and first calls, and holds them against the table of interruptions."""

import itertools
import shlex
import time
from dataclasses import dataclass

from interruptions import Pair
from lab import Failure, Lab
from stream import Stream

# A call that is late gets so many more seconds, so that the failure can say how late.
OVERTIME = 60
# Shorter gaps are not worth a note.
NOTABLE_GAP = 2.5


@dataclass(frozen=True, order=True)
class Excuse:
    """Until this moment, a pair need not get an answer."""

    until: float
    reason: str


class Stopwatch:
    def __init__(self, lab: Lab) -> None:
        self.lab, self.model = lab, lab.model
        # All by caller and callee. A pair has an excuse, perhaps an expired one, while its traffic must flow.
        self.excuses: dict[tuple[str, str], Excuse] = {}
        self.streams: dict[tuple[str, str], Stream] = {}
        # Where each stream's present gap has begun: at the last answer that was judged, or when one was due again.
        self.marks: dict[tuple[str, str], float] = {}
        # A provider has changed their path since the last check.
        self.unaware: set[tuple[str, str]] = set()
        self.longest_gap = self.slowest_call = 0.0

    def step_stream(self, caller: str, callee: str, state: str) -> None:
        if state == "off":
            self.streams.pop((caller, callee)).close()
            return
        stream = self.streams[caller, callee] = Stream(self.lab.computers[caller], self.lab.computers[callee])
        try:
            self.await_answer(stream, caller, callee)
        finally:
            self.marks[caller, callee] = time.monotonic()

    def step_call(self, caller: str, callee: str) -> None:
        stream = Stream(self.lab.computers[caller], self.lab.computers[callee])
        try:
            self.await_answer(stream, caller, callee)
        finally:
            stream.close()

    def await_answer(self, stream: Stream, caller: str, callee: str) -> None:
        row = "provider" if (caller, callee) in self.unaware else "first-call"
        seconds = Pair(self.model, caller, callee).seconds(row)
        excuse = max(self.excuses[caller, callee], Excuse(stream.start + seconds, f"{seconds:g} s for {row}"))
        # The path may still be changing after its first answer.
        self.excuses[caller, callee] = excuse
        is_answered = stream.is_answered.wait(excuse.until + OVERTIME - stream.start)
        end = stream.answers[0] if is_answered else time.monotonic()
        self.slowest_call = max(self.slowest_call, end - stream.start)
        text = f"{caller} gets {'an' if is_answered else 'no'} answer from {callee} after {end - stream.start:.1f} s"
        self.lab.commands.append(text)
        if end > excuse.until:
            raise Failure("first-call", f"{text}; the manual allows {excuse.reason}")

    def follow(self, step: list[str]) -> Failure | None:
        """Call this after each step. Judges the gaps up to now."""
        now = time.monotonic()
        for names in itertools.permutations(self.model.machines, 2):
            self.renew_excuse(names, step, now)
        if step == ["check"]:
            self.unaware.clear()
        overruns = [text for names in self.streams for text in self.overruns(names, now)]
        return Failure("gap", "\n  ".join(overruns[:8])) if overruns else None

    def renew_excuse(self, names: tuple[str, str], step: list[str], now: float) -> None:
        pair = Pair(self.model, *names)
        if not self.model.must_flow(*pair.ends):
            self.excuses.pop(names, None)
            return
        row = pair.row(step)
        if names not in self.excuses:
            self.marks[names] = now
            # A check has seen the pair's calls pass. Any other step has brought a machine or a link back.
            self.excuses[names] = Excuse(now, "")
            row = row or ("first-call" if step == ["check"] else "start")
        if row:
            seconds = pair.seconds(row)
            excuse = Excuse(now + seconds, f"{seconds:g} s after `{shlex.join(step)}`")
            self.excuses[names] = max(self.excuses[names], excuse)
        if row == "provider":
            self.unaware.add(names)

    def overruns(self, names: tuple[str, str], now: float) -> list[str]:
        if names not in self.excuses:
            return []
        excuse, steady = self.excuses[names], Pair(self.model, *names).seconds("steady")
        mark = self.marks[names]
        moments = [mark, *(answer for answer in self.streams[names].answers if mark < answer < now)]
        self.marks[names] = moments[-1]
        overruns = []
        for begin, end in itertools.pairwise([*moments, now]):
            self.longest_gap = max(self.longest_gap, end - begin)
            text = f"{names[0]} gets no answer from {names[1]} for {end - begin:.1f} s{' so far' if end == now else ''}"
            if end - begin > NOTABLE_GAP:
                self.lab.commands.append(text)
            if end > max(begin + steady, excuse.until):
                allowed = excuse.reason if excuse.until > begin + steady else f"{steady:g} s without an event"
                overruns.append(f"{text}; the manual allows {allowed}")
        return overruns

    @property
    def summary(self) -> str:
        figures = {"longest gap": self.longest_gap, "slowest first call": self.slowest_call}
        return ", ".join(f"{name} {seconds:.1f} s" for name, seconds in figures.items() if seconds)

    def close(self) -> None:
        for stream in self.streams.values():
            stream.close()
