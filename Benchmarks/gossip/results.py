"""The measured values by name, and the table that compares two systems."""

import statistics
from collections import namedtuple


def median(values):
    return statistics.median(values)


def percentile99(values):
    return sorted(values)[min(len(values) - 1, int(len(values) * 0.99))]


def mean(values):
    return statistics.fmean(values)


# Title, unit, factor from the samples to the unit, felt's key, serf's key, how the samples are combined, and the target
# ratio.
Row = namedtuple("Row", "title unit factor felt serf gather reach")

ROWS = [
    Row("all started at once: all know all, median", "s", 1, "join", "join", median, 1 / 2),
    Row("  and every lease confirmed everywhere", "s", 1, "leases", None, median, None),
    Row("a new machine joins: all know all, median", "s", 1, "newcomer", "newcomer", median, None),
    Row("  and its lease confirmed everywhere", "s", 1, "newcomerLease", None, median, None),
    Row("a reboot: all know all, and felt's routes are back, median", "s", 1, "reboot", "reboot", median, None),
    Row("a change: known on all, median (serf: user event)", "ms", 1000, "changeAll", "changeAll", median, 1 / 20),
    Row("  known on all, p99", "ms", 1000, "changeAll", "changeAll", percentile99, None),
    Row("  known on a node, median", "ms", 1000, "changeNode", "changeNode", median, None),
    Row("  known on a node, p99", "ms", 1000, "changeNode", "changeNode", percentile99, None),
    Row("  known on all, median (serf: tag)", "ms", 1000, "changeAll", "tagAll", median, None),
    Row("  known on all, p99 (serf: tag)", "ms", 1000, "changeAll", "tagAll", percentile99, None),
    Row("  CPU time of all agents and their children", "ms", 1000, "changeCPU", "changeCPU", median, None),
    Row("SIGKILL: first suspected, median", "s", 1, "suspected", "suspected", median, None),
    Row("SIGKILL: failed on all, median", "s", 1, "failed", "failed", median, 1 / 3),
    Row("  worst", "s", 1, "failed", "failed", max, None),
    Row("started again: alive on all, median", "s", 1, "rejoin", "rejoin", median, None),
    Row("cut healed: all alive on all, worst", "s", 1, "healed", "healed", max, 1 / 5),
    Row("  median", "s", 1, "healed", "healed", median, None),
    Row("idle: CPU of an agent in a minute", "ms", 1000, "cpu", "cpu", median, 1),
    Row("idle: wakeups of an agent", "/s", 1, "wakeups", "wakeups", median, None),
    Row("idle: sent by a node", "B/s", 1, "bytes", "bytes", median, 1),
    Row("idle: sent by a node, packets", "/s", 1, "packets", "packets", median, 1),
    Row("memory: PSS, mean", "MiB", 1, "pss", "pss", mean, 1),
    Row("memory: RSS, mean", "MiB", 1, "rss", "rss", mean, None),
    Row("memory: anonymous, mean", "MiB", 1, "anonymous", "anonymous", mean, None),
    Row("threads", "", 1, "threads", "threads", mean, None),
    Row("false failures in a round", "", 1, "roundFailures", "roundFailures", sum, None),
    Row("  until the first SIGKILL", "", 1, "startingFailures", "startingFailures", sum, None),
    Row("  and suspicions until then", "", 1, "roundSuspicions", "roundSuspicions", sum, None),
    Row("false failures while idle", "", 1, "quietFailures", "quietFailures", sum, None),
    Row("  and suspicions", "", 1, "quietSuspicions", "quietSuspicions", sum, None),
    Row("false failures while all cores are busy", "", 1, "busyFailures", "busyFailures", sum, None),
    Row("  and suspicions", "", 1, "busySuspicions", "busySuspicions", sum, None),
    Row("clusters that stalled, and lack their later samples", "", 1, "stalls", "stalls", sum, None),
]


class Results(dict):
    """Samples by key. None stands for an event that did not happen within the time limit."""

    def __init__(self) -> None:
        super().__init__()
        self.rounds: list[Results] = []

    def begin_round(self) -> None:
        self.rounds.append(Results())

    def add(self, key, value):
        self.add_all(key, [value])

    def add_all(self, key, values):
        for results in [self, *self.rounds[-1:]]:
            results.setdefault(key, []).extend(values)

    def figure(self, key, gather):
        """Returns None without samples, or if too many of them are missing."""
        values = [float("inf") if value is None else value for value in self.get(key, [])]
        figure = gather(values) if values else None
        return None if figure == float("inf") else figure

    def uneven_rounds(self, key: str | None, row: Row) -> list[float | None]:
        """The figure of each round, if two differ by more than twice. Then one figure for all would mislead."""
        figures = [scaled(results.figure(key, row.gather), row.factor) for results in self.rounds if key in results]
        values = [float("inf") if figure is None else figure for figure in figures]
        return figures if values and max(values) > 2 * min(values) else []


def compare(felt, serf):
    """The rows as dictionaries: title, unit, felt, serf, ratio, the target ratio, and whether it is met."""
    compared = []
    for row in ROWS:
        ours = felt.figure(row.felt, row.gather)
        theirs = serf.figure(row.serf, row.gather) if row.serf else None
        rounds = {"feltRounds": felt.uneven_rounds(row.felt, row), "serfRounds": serf.uneven_rounds(row.serf, row)}
        if ours is None and theirs is None and not any(rounds.values()):
            continue
        ratio = ours / theirs if ours is not None and theirs else None
        compared.append({
            "title": row.title, "unit": row.unit, "felt": scaled(ours, row.factor), "serf": scaled(theirs, row.factor),
            "ratio": ratio, "reach": row.reach, "met": None if row.reach is None or ratio is None else ratio <= row.reach,
            **rounds,
        })
    return compared


def scaled(figure, factor):
    return None if figure is None else figure * factor


def table(rows):
    lines = ["| | unit | felt | serf | felt : serf | reach |", "|---|---|---|---|---|---|"]
    for row in rows:
        reach = "" if row["met"] is None else f"≤ {row['reach']:.3g}" + ("" if row["met"] else " missed")
        title = row["title"].replace("  ", "&nbsp;&nbsp;", 1) if row["title"].startswith("  ") else row["title"]
        ours, theirs = (with_rounds(row[system], row[f"{system}Rounds"]) for system in ("felt", "serf"))
        lines.append(f"| {title} | {row['unit']} | {ours} | {theirs} | {shown(row['ratio'])} | {reach} |")
    return "\n".join(lines)


def with_rounds(figure: float | None, rounds: list[float | None]) -> str:
    return shown(figure) + (f" (rounds: {', '.join(map(shown, rounds))})" if rounds else "")


def shown(figure):
    if figure is None:
        return "–"
    if figure == int(figure) and figure < 1000:
        return f"{int(figure)}"
    return f"{figure:.0f}" if figure >= 100 else f"{figure:.3g}"
