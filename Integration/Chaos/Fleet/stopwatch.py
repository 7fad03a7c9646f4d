"""Times steady streams and first calls, and holds them against the table of interruptions."""

import itertools
import shlex
import time
from dataclasses import dataclass, field

from connection import Connection
from interruptions import Pair
from lab import Failure, Lab
from model import CONNECTION_PORT
from stream import Stream

# A call that is late gets so many more seconds, so that the failure can say how late.
OVERTIME = 60
# Shorter gaps are not worth a note.
NOTABLE_GAP = 2.5
# An answer is due every second. After a longer gap than this, it is late.
LATE_GAP = 1.5
# The longest pause between two retransmissions (TCP_RTO_MAX).
MAX_BACKOFF = 120


@dataclass(frozen=True, order=True)
class Excuse:
    """Until this moment, a pair need not get an answer."""

    until: float
    reason: str


@dataclass
class Traffic:
    """A pair's steady stream and its connection, and how far they have been judged."""

    stream: Stream
    connection: Connection
    # The connection's last echo that was judged, or its start.
    echoed_at: float
    # The last moment at which the connection did not have to work.
    exempt_at: float
    is_exempt: bool = False
    # Each late answer of the stream that no event explains: when it has arrived, and by how much it was late.
    delays: list[tuple[float, float]] = field(default_factory=list)

    def close(self) -> None:
        self.stream.close()
        self.connection.close()


class Stopwatch:
    def __init__(self, lab: Lab) -> None:
        self.lab, self.model = lab, lab.model
        # All by caller and callee. A pair has an excuse, perhaps an expired one, while its traffic must flow.
        self.excuses: dict[tuple[str, str], Excuse] = {}
        self.traffic: dict[tuple[str, str], Traffic] = {}
        # Where each stream's present gap has begun: at the last answer that was judged, or when one was due again.
        self.marks: dict[tuple[str, str], float] = {}
        # A provider has changed their path since the last check.
        self.unaware: set[tuple[str, str]] = set()
        self.longest_gap = self.longest_stall = self.slowest_call = 0.0

    def step_stream(self, caller: str, callee: str, state: str) -> None:
        if state == "off":
            self.traffic.pop((caller, callee)).close()
            return
        ends = (self.lab.computers[caller], self.lab.computers[callee])
        stream = Stream(*ends)
        try:
            self.await_answer(stream, caller, callee)
        finally:
            now = self.marks[caller, callee] = time.monotonic()
            self.traffic[caller, callee] = Traffic(stream, Connection(*ends), echoed_at=now, exempt_at=now)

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
        found: dict[str, list[str]] = {"gap": [], "late": [], "reset": [], "stall": []}
        for names in self.traffic:
            found["gap"] += self.overruns(names, now)
            found["late"] += self.late_minutes(names)
            self.note_exemption(names, now)
            found["reset"] += self.resets(names)
            found["stall"] += self.stalls(names, now)
        return next((Failure(kind, "\n  ".join(texts[:8])) for kind, texts in found.items() if texts), None)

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
        moments = [mark, *(answer for answer in self.traffic[names].stream.answers if mark < answer < now)]
        self.marks[names] = moments[-1]
        overruns = []
        for begin, end in itertools.pairwise([*moments, now]):
            self.longest_gap = max(self.longest_gap, end - begin)
            text = f"{names[0]} gets no answer from {names[1]} for {end - begin:.1f} s{' so far' if end == now else ''}"
            if end - begin > NOTABLE_GAP:
                self.lab.commands.append(text)
            if end - begin > LATE_GAP and begin > excuse.until and end != now:
                self.traffic[names].delays.append((end, end - begin - 1))
            if end > max(begin + steady, excuse.until):
                allowed = excuse.reason if excuse.until > begin + steady else f"{steady:g} s without an event"
                overruns.append(f"{text}; the manual allows {allowed}")
        return overruns

    def late_minutes(self, names: tuple[str, str]) -> list[str]:
        """Short gaps that add up. Call this after `overruns`."""
        delays, allowed = self.traffic[names].delays, Pair(self.model, *names).seconds("late")
        minutes = [sum(delay for arrival, delay in delays if end - 60 < arrival <= end) for end, _ in delays]
        # Keeps what may still share a minute with a later answer, unless an event changes the figure.
        mark = self.marks[names]
        is_calm = names in self.excuses and self.excuses[names].until < mark
        worst = max(minutes, default=0)
        delays[:] = [entry for entry in delays if is_calm and worst <= allowed and entry[0] > mark - 60]
        if worst <= allowed:
            return []
        return [f"{names[0]} waits for {names[1]} for {worst:.0f} s of a minute; the manual allows {allowed:g} s"]

    def note_exemption(self, names: tuple[str, str], now: float) -> None:
        """The rules may allow only UDP, and the table does not say how long a narrower path takes."""
        ends = Pair(self.model, *names).ends
        traffic = self.traffic[names]
        is_exempt = self.model.has_narrowed or not self.model.must_flow(*ends, port=CONNECTION_PORT)
        # The step that ends an exemption still belongs to it.
        if is_exempt or traffic.is_exempt:
            traffic.exempt_at = now
        traffic.is_exempt = is_exempt

    def resets(self, names: tuple[str, str]) -> list[str]:
        """An event explains a reset if no echo has followed the end of its excuse."""
        traffic, texts = self.traffic[names], []
        excused_until = max(traffic.exempt_at, self.excuses[names].until if names in self.excuses else 0)
        while traffic.connection.resets:
            moment, error = traffic.connection.resets.pop(0)
            text = f"the connection from {names[0]} to {names[1]} has ended: {error}"
            self.lab.commands.append(text)
            if any(excused_until < answer < moment for answer in traffic.connection.answers):
                texts.append(f"{text}; no event explains that")
        return texts

    def stalls(self, names: tuple[str, str], now: float) -> list[str]:
        """TCP doubles its pauses, so it may need as long again as the interruption has lasted."""
        traffic, stalls = self.traffic[names], []
        moments = [traffic.echoed_at, *(one for one in traffic.connection.answers if traffic.echoed_at < one < now)]
        traffic.echoed_at = moments[-1]
        if traffic.exempt_at == now:
            return []
        steady = Pair(self.model, *names).seconds("connection")
        for begin, end in itertools.pairwise([*moments, now]):
            self.longest_stall = max(self.longest_stall, end - max(begin, traffic.exempt_at))
            text = f"the connection from {names[0]} to {names[1]} stalls for {end - begin:.1f} s"
            if end - begin > NOTABLE_GAP and end != now:
                self.lab.commands.append(text)
            restored = max(begin, traffic.exempt_at, self.excuses[names].until)
            allowed = restored - begin + min(restored - begin, MAX_BACKOFF) + steady
            if end - begin > allowed:
                stalls.append(f"{text}{' so far' if end == now else ''}; the manual allows {allowed:.0f} s")
        return stalls

    @property
    def summary(self) -> str:
        figures = {
            "longest gap": self.longest_gap,
            "longest stall of TCP": self.longest_stall,
            "slowest first call": self.slowest_call,
        }
        return ", ".join(f"{name} {seconds:.1f} s" for name, seconds in figures.items() if seconds)

    def close(self) -> None:
        for traffic in self.traffic.values():
            traffic.close()
