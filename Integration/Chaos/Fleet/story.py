"""The language of stories, and how a story's file is read."""

import shlex
from pathlib import Path

from lab import MISTAKES
from model import ADMIN
from rules import Rules

Story = list[list[str]]

# The arguments of each step.
STEPS = {
    "backend": "default|auto|wireguard|vxlan|host-gw",
    "site": "NAME public|cloud|forward|filtering|symmetric",
    "machine": "NAME SITE [former|address|name|FLAG...]",
    **dict.fromkeys(("check", "enable-access", "rotate-key"), ""),
    **dict.fromkeys(("sleep", "silence"), "SECONDS"),
    "stream": "MACHINE MACHINE on|off",
    **dict.fromkeys(("call", "resting"), "MACHINE MACHINE"),
    "publish": "MACHINE address|name",
    **dict.fromkeys(("join", "start", "stop", "kill", "power-off", "upgrade", "reinstall", "cron"), "MACHINE"),
    **dict.fromkeys(("flush-routes", "flush-ruleset", "delete-tunnels", "vpn", "arp-ignore", "cure"), "MACHINE"),
    **dict.fromkeys(("remove", "undo-removal", "move", "backup", "restore", "lose-database", "device"), "MACHINE"),
    "swap": "MACHINE",
    "suspend": "MACHINE SECONDS",
    "disk": "MACHINE full|free",
    "firewall": "MACHINE strict|closed",
    "mtu": "MACHINE BYTES",
    "printer": "MACHINE off|on",
    "laptop": "MACHINE added|removed",
    "mistake": f"MACHINE {'|'.join(MISTAKES)}",
    "group": "MACHINE NAME",
    **dict.fromkeys(("allow", "disallow"), "FROM TO [SERVICE]"),
    **dict.fromkeys(("new-address", "forget-mappings", "renumber"), "SITE"),
    "reboot-router": "SITE SECONDS",
    "uplink": "SITE down|up",
    "link": "SITE MILLISECONDS PERCENT BYTES",
    "provider": "SITE SITE wireguard|all|nothing",
    "expect": "gap|late|reset|stall|first-call|budget|cleartext",
    "cut": "MACHINE MACHINE SECONDS SECONDS",
    "cut-large": "MACHINE MACHINE SECONDS SECONDS",
    "reset": "MACHINE",
    "chatter": "MACHINE",
}
NUMBERS = ("SECONDS", "MILLISECONDS", "PERCENT", "BYTES")


class BadStory(Exception):
    pass


def usage(verb: str) -> str:
    return f"{verb} {STEPS[verb]}".strip()


def fits(word: str, kind: str, rules: Rules) -> bool:
    if kind in NUMBERS:
        return word.isdecimal()
    if kind in ("MACHINE", "SITE"):
        return word in (rules.machines if kind == "MACHINE" else rules.sites)
    return kind.isupper() or word in kind.split("|")


def take(step: list[str], rules: Rules, has_former: bool) -> None:
    """Raises ValueError if the step is misspelt or would do nothing."""
    verb, *arguments = step
    if verb not in STEPS:
        raise ValueError(f"{verb} is no step; --help lists them")
    kinds = STEPS[verb].split()
    needed = [kind for kind in kinds if not kind.startswith("[")]
    if len(arguments) < len(needed) or len(arguments) > len(kinds) and "..." not in STEPS[verb]:
        raise ValueError(f"write `{usage(verb)}`")
    for word, kind in zip(arguments, needed, strict=False):
        if not fits(word, kind, rules):
            raise ValueError(f"{word} is no {kind} here; write `{usage(verb)}`")
    if verb == "machine" and not rules.machines and arguments[0] != ADMIN:
        raise ValueError(f"name the first machine {ADMIN}")
    if verb == "machine" and "former" in arguments and not has_former:
        raise ValueError("a former machine needs --former")
    if not rules.apply(step):
        raise ValueError(f"`{shlex.join(step)}` does not apply here; rules.py says when it does")
    if verb == "check":
        rules.catch_up()
        rules.note_check()


def read(file: Path, has_former: bool) -> Story:
    try:
        lines = file.read_text(encoding="utf-8-sig").splitlines()
    except (OSError, UnicodeError) as error:
        raise BadStory(f"{file} cannot be read: {error}") from error
    story: Story = []
    rules = Rules()
    for number, line in enumerate(lines, 1):
        try:
            if step := shlex.split(line, comments=True):
                take(step, rules, has_former)
                story.append(step)
        except ValueError as error:
            raise BadStory(f"{file}:{number}: {error}") from error
    if not rules.members or ["check"] not in story:
        raise BadStory(f"{file} would test nothing; add `join {ADMIN}` and `check`")
    return story
