"""Runs other programs to their end."""

import subprocess


def run(*words, text=None):
    """Runs a program and returns its output. If it fails, ends the caller with the program's own message."""
    ended = subprocess.run(words, input=text, capture_output=True, text=True)
    if ended.returncode != 0:
        raise RuntimeError(f"{' '.join(words)}: {ended.stderr.strip() or ended.returncode}")
    return ended.stdout


def try_run(*words, text=None):
    """For cleaning up: ignores errors, since the object may be gone already."""
    return subprocess.run(words, input=text, capture_output=True, text=True).stdout
