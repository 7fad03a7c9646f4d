#!/usr/bin/env python3
"""Draws fleets and their lives from seeds, plays them with real daemons, and judges them by real packets.

A failure prints its story with the commands that it ran, after dropping the steps that do not matter. The story and the
logs stay in --keep, and --story plays such a file. Run it as root, under Integration/with-wireguard."""

import argparse
import shlex
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from draw import draw
from feltlab.world import World
from judge import Judge
from lab import Failure, Lab
from rules import Rules
from stopwatch import Stopwatch
from story import STEPS, BadStory, Story, read, usage

# Without these, no other step applies.
SETUP = ("backend", "site", "machine")
PROGRAMS = ".build/release"


@dataclass
class Result:
    # The steps that have applied, up to the failure.
    story: Story = field(default_factory=list)
    # The same with their commands, as the text of a story's file.
    lines: list[str] = field(default_factory=list)
    failure: Failure | None = None
    # What was measured.
    summary: str = ""


def take(step: list[str], was_settled: bool, judge: Judge, stopwatch: Stopwatch, steps: int) -> Iterator[Failure]:
    """Plays a step that the model has taken, and yields the promises that have broken meanwhile."""
    verb, *arguments = step
    try:
        if verb == "check":
            judge.check(steps)
        elif verb == "sleep" and was_settled:
            judge.sleep(int(arguments[0]))
        elif verb == "stream":
            stopwatch.step_stream(*arguments)
        elif verb == "call":
            stopwatch.step_call(*arguments)
        elif verb != "expect":
            judge.lab.take(step)
    except AssertionError as error:
        raise Failure("start", str(error)) from error
    except Failure as failure:
        # The story cannot go on without this step.
        if failure.kind == "command":
            raise
        yield failure
    if verb == "check":
        judge.model.note_check()
    if failure := stopwatch.follow(step):
        yield failure


def play(story: Story, keep: Path, options: argparse.Namespace) -> Result:
    result, rules = Result(), Rules()
    # The kind of failure that a sabotage must cause.
    expected = ""
    with tempfile.TemporaryDirectory(prefix="feltlab") as folder:
        lab = Lab(World(Path(folder), rules.backend, options.programs, options.former), rules)
        judge, stopwatch = Judge(lab), Stopwatch(lab)
        try:
            for step in story:
                was_settled = rules.settling == 0
                if not rules.apply(step):
                    continue
                result.story.append(step)
                result.lines.append(shlex.join(step))
                if options.verbose:
                    print(f"{time.monotonic() - judge.start:7.0f} s  {result.lines[-1]}", flush=True)
                if step[0] == "expect":
                    expected = step[1]
                try:
                    for failure in take(step, was_settled, judge, stopwatch, len(result.story)):
                        if expected or not options.keep_going:
                            raise failure
                        print(f"after step {len(result.story)}: {failure}", flush=True)
                        result.failure = failure
                finally:
                    notes = [f"    # {command}" for command in lab.commands]
                    result.lines += notes
                    lab.commands = []
                    if options.verbose and notes:
                        print(*(f"{'':7}{note}" for note in notes), sep="\n", flush=True)
            if expected:
                raise Failure("blind", f"the sabotage has caused no failure of the kind {expected}")
        except Failure as failure:
            if failure.kind == expected:
                result.summary = f"as expected, {str(failure).splitlines()[0]}"
            else:
                result.failure = failure
        finally:
            stopwatch.close()
            if result.failure:
                save(result, lab, keep)
            lab.remove()
    result.summary = result.summary or stopwatch.summary
    return result


def save(result: Result, lab: Lab, keep: Path) -> None:
    shutil.rmtree(keep, ignore_errors=True)
    keep.mkdir(parents=True)
    lines = result.lines if ["check"] in result.story else [*result.lines, "check"]
    (keep / "story").write_text("\n".join(lines) + "\n")
    for name, computer in lab.computers.items():
        if (computer.home / "log").exists():
            shutil.copy(computer.home / "log", keep / f"{name}.log")
            state = "leasectl status; leasectl list -o wide; ip address; ip route; ip -6 route; wg; nft list ruleset"
            (keep / f"{name}.state").write_text(computer.attempt(f"set +e; exec 2>&1; {state}").stdout)


def shorten(failed: Result, keep: Path, options: argparse.Namespace) -> Result:
    """Drops ever smaller runs of steps, as long as a promise of the same kind breaks."""
    assert failed.failure
    kind, replays, size = failed.failure.kind, options.replays, len(failed.story) // 2
    while size and replays:
        end = len(failed.story) - 1
        while end > 0 and replays:
            start = max(0, end - size)
            kept = [
                step for index, step in enumerate(failed.story)
                if not start <= index < end or step[0] in SETUP or step == ["join", "hq"]
            ]
            if len(kept) < len(failed.story):
                replays -= 1
                result = play(kept, keep.with_name(f"{keep.name}.attempt"), options)
                if result.failure and result.failure.kind == kind:
                    failed = result
                    shutil.rmtree(keep)
                    keep.with_name(f"{keep.name}.attempt").rename(keep)
            end = min(start, len(failed.story) - 1)
        size //= 2
    shutil.rmtree(keep.with_name(f"{keep.name}.attempt"), ignore_errors=True)
    return failed


def stories(options: argparse.Namespace) -> list[tuple[str, Story]]:
    """With their names. A failure's file is named after its folder."""
    has_former = bool(options.former)
    if options.story:
        names = [file.parent.name if file.name == "story" else file.stem for file in options.story]
        return [(name, read(file, has_former)) for name, file in zip(names, options.story, strict=True)]
    seeds = range(options.seed, options.seed + options.seeds)
    return [(f"seed-{seed}", draw(seed, options.steps, has_former)) for seed in seeds]


def repetition(keep: Path, options: argparse.Namespace) -> str:
    if options.programs == PROGRAMS:
        return f"make chaos STORY={keep}/story"
    former = ["--former", options.former] if options.former else []
    words = ["Integration/with-wireguard", sys.argv[0], "--programs", options.programs, *former]
    return shlex.join([*words, "--story", f"{keep}/story"])


def main() -> int:
    steps = "A story has one step on each line:\n  " + "\n  ".join(map(usage, STEPS))
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=steps, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--programs", default=PROGRAMS)
    parser.add_argument("--former", default="", help="the last release's programs, which some machines then begin with")
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="how many seeds")
    parser.add_argument("--steps", type=int, default=12, help="how many things happen to each fleet")
    parser.add_argument("--story", type=Path, nargs="+", help="plays these files in place of seeds")
    parser.add_argument("--replays", type=int, default=12, help="how often a failed story is played to shorten it")
    parser.add_argument("--keep", type=Path, default=Path(".build/logs/chaos"), help="the folder for failures")
    parser.add_argument("--keep-going", action="store_true", help="print each failed check, and go on with the story")
    parser.add_argument("--verbose", action="store_true", help="print each step, and what it has run and measured")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        named = stories(options)
    except BadStory as error:
        print(error, file=sys.stderr)
        return 2
    failed = 0
    for name, story in named:
        start, keep = time.monotonic(), options.keep / name
        result = play(story, keep, options)
        minutes = (time.monotonic() - start) / 60
        verdict = f"{name}: {'FAILED' if result.failure else 'passed'} after {minutes:.0f} minutes"
        print(f"{verdict}; {result.summary}" if result.summary else verdict, flush=True)
        if result.failure:
            failed += 1
            if not options.keep_going:
                result = shorten(result, keep, options)
            print(*result.lines, result.failure, f"To repeat it: {repetition(keep, options)}\n", sep="\n", flush=True)
    print(f"{len(named) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
