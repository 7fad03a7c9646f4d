#!/usr/bin/env python3
"""Records what a release stores and offers to other programs, or checks later programs against such a record.

release.py record|check state|managed|interface FOLDER-WITH-PROGRAMS Tests/Recorded/COMMIT

A record is made once, with the programs of the release, and never changed. Its keys protect nothing."""

import os
import signal
import sys
import tempfile
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parents[2] / "Integration" / name) for name in ("PythonLab", "Chaos")]

import release_interface
import release_managed
import release_state
from release_lab import Lab

ACTIONS = {
    ("record", "state"): release_state.record,
    ("check", "state"): release_state.check,
    ("record", "managed"): lambda lab, folder: release_managed.record(lab, folder / "managed"),
    ("check", "managed"): lambda lab, folder: release_managed.check(lab, folder / "managed"),
    ("record", "interface"): release_interface.record,
    ("check", "interface"): release_interface.check,
}

if len(sys.argv) != 5 or tuple(sys.argv[1:3]) not in ACTIONS:
    sys.exit(__doc__)
signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
# feltd refuses secrets that others can read.
os.umask(0o077)
with tempfile.TemporaryDirectory() as folder, Lab(Path(folder), Path(sys.argv[3]).resolve()) as lab:
    ACTIONS[tuple(sys.argv[1:3])](lab, Path(sys.argv[4]).resolve())
