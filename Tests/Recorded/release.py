#!/usr/bin/env python3
"""Records what a release stores and offers to other programs, or checks later programs against such a record.

release.py record|check state|managed|guests|files|interface FOLDER-WITH-PROGRAMS Tests/Recorded/COMMIT

A record is made once, with the programs of the release. Its state is never changed. Its keys protect nothing.

Only the last release keeps its `interface`: after `record interface`, remove the previous one.

`check state` includes the guests, if the record has some. `record guests` needs a kernel with WireGuard: without one,
run it in Integration/with-wireguard with a folder in .build/logs, and move the result."""

import os
import signal
import sys
import tempfile
from pathlib import Path

import release_files
import release_guests
import release_interface
import release_managed
import release_state
from release_lab import Lab

ACTIONS = {
    ("record", "state"): release_state.record,
    ("check", "state"): release_state.check,
    ("record", "managed"): lambda lab, folder: release_managed.record(lab, folder / "managed"),
    ("check", "managed"): lambda lab, folder: release_managed.check(lab, folder / "managed"),
    ("record", "guests"): lambda lab, folder: release_guests.record(lab, folder / "guests"),
    ("check", "guests"): lambda lab, folder: release_guests.check(lab, folder / "guests"),
    ("record", "files"): release_files.record,
    ("check", "files"): release_files.check,
    ("record", "interface"): release_interface.record,
    ("check", "interface"): release_interface.check,
}

if len(sys.argv) != 5 or tuple(sys.argv[1:3]) not in ACTIONS:
    sys.exit(__doc__)
signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
# feltd refuses secrets that others can read.
os.umask(0o077)
action, part, programs, release = *sys.argv[1:3], Path(sys.argv[3]).resolve(), Path(sys.argv[4]).resolve()
with_guests = (action, part) == ("check", "state") and (release / "guests").exists()
for name in [part] + ["guests"] * with_guests:
    with tempfile.TemporaryDirectory() as folder, Lab(Path(folder), programs) as lab:
        ACTIONS[action, name](lab, release)
