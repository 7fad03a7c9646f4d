#!/usr/bin/env python3
"""Prints the licences and notices of all code in the programs: licences.py BINARIES

BINARIES is the folder in which SwiftPM has built them. Its lists of objects and of their sources show which files of
which packages went into the programs. A package without a licence stops the run.
"""

import json
import re
import sys
from dataclasses import dataclass
from pathlib import Path

TREE = Path(__file__).resolve().parents[2]
PROGRAMS = ["feltd", "leasectl", "felt-web"]
LICENCE_FILE = re.compile(r"(licen[cs]e|copying)([-.].*)?", re.IGNORECASE)
NOTICE_FILE = re.compile(r"notices?([-.].*)?", re.IGNORECASE)
COMMENT = re.compile(r"^[ \t]*/\*.*?\*/|(?:^[ \t]*//[^\n]*\n)+", re.MULTILINE | re.DOTALL)
WORD_OF_MAKE = re.compile(r"(?:\\.|[^\s\\])+")
COPYRIGHT_LINE = re.compile(r"^\W*(Copyright\b.*)", re.MULTILINE)
INTRODUCTION = """\
Felt's own code is under the Apache License, Version 2.0. Its programs also
contain the code of the other projects in this file, which has their licences
and notices. Keep this file with the programs when you pass them on."""
SQLITE = """\
SQLite is in the public domain (https://sqlite.org/copyright.html). The programs
contain it if the build machine has its static library."""


@dataclass
class Notice:
    title: str
    text: str


@dataclass
class Component:
    name: str
    notices: list[Notice]


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace").strip("\n")


def linked_modules(binaries: Path) -> set[Path]:
    """Their folders as SwiftPM has named them. That may have been through a link, or in a container."""
    modules: set[Path] = set()
    for program in PROGRAMS:
        objects = binaries / f"{program}.product/Objects.LinkFileList"
        if objects.exists():
            modules.update(map(Path, re.findall(rf"/.*/{re.escape(binaries.name)}/[^/\n]+\.build(?=/)", read(objects))))
        elif (binaries / program).exists():
            sys.exit(f"{objects} is missing: package the folder in which the programs were built, such as .build/release")
    if not modules:
        sys.exit(f"{binaries} has no programs: run `make programs` first")
    return modules


def compiled_files(binaries: Path) -> set[Path]:
    """The sources and headers of the linked modules, below the folder of the checkouts."""
    files: set[Path] = set()
    for module in linked_modules(binaries):
        checkouts = f"{module.parents[2]}/checkouts/"
        lists = list((binaries / module.name).rglob("*.d"))
        if not lists:
            sys.exit(f"{binaries} does not list the sources of {module.stem}: run `make clean`, and build again")
        words = {word.replace("\\", "") for path in lists for word in set(WORD_OF_MAKE.findall(read(path)))}
        files.update(Path(word.removeprefix(checkouts)) for word in words if word.startswith(checkouts))
    if not files:
        sys.exit(f"no module in {binaries} comes from a checkout, so their licences are unknown")
    return files


def files_named(pattern: re.Pattern[str], folder: Path) -> list[Path]:
    return sorted(path for path in folder.glob("*") if pattern.fullmatch(path.name) and path.is_file() and read(path))


def notices_in_sources(checkout: Path, sources: list[Path]) -> list[Notice]:
    """Vendored code such as BoringSSL has its notices only in comments. Under Apache's licence, whose text the package
    has, the lines that name the owners are enough. Other terms are quoted whole."""
    owners: dict[str, set[str]] = {}
    terms: dict[str, Path] = {}
    for source in sources:
        path = source.relative_to(checkout)
        for comment in COMMENT.findall(read(source)):
            if "Apache" in comment:
                for line in COPYRIGHT_LINE.findall(comment):
                    owners.setdefault("/".join(path.parts[:2]), set()).add(line.strip())
            elif "copyright" in comment.lower() or "LICENSE:" in comment:
                terms.setdefault(comment.strip("\n"), path)
    notices = [Notice(f"{folder}, under Apache-2.0", "\n".join(sorted(lines))) for folder, lines in owners.items()]
    return notices + [Notice(str(path), text) for text, path in terms.items()]


def describe_package(checkout: Path, name: str, sources: list[Path]) -> Component:
    if not files_named(LICENCE_FILE, checkout):
        sys.exit(f"{checkout} has no licence file, so the programs may not be passed on: restore it, or drop the package")
    folders = {folder for source in sources for folder in source.parents if folder.is_relative_to(checkout)}
    notices = []
    for folder in sorted(folders):
        for path in files_named(LICENCE_FILE, folder) + files_named(NOTICE_FILE, folder):
            notices.append(Notice(str(path.relative_to(checkout)), read(path)))
    return Component(name, notices + notices_in_sources(checkout, sources))


def describe_packages(scratch: Path, files: set[Path]) -> list[Component]:
    state = json.loads(read(scratch / "workspace-state.json"))
    resolved = {package["subpath"]: package for package in state["object"]["dependencies"]}
    components = []
    for folder in sorted({file.parts[0] for file in files}):
        checkout = scratch / "checkouts" / folder
        sources = sorted(checkout.parent / file for file in files if file.parts[0] == folder)
        if folder not in resolved or not all(source.exists() for source in sources):
            sys.exit(f"{checkout} lacks the sources of the programs: run `make programs` first")
        package = resolved[folder]
        name = f"{folder} {package['state']['checkoutState']['version']} ({package['packageRef']['location']})"
        components.append(describe_package(checkout, name, sources))
    return components


def describe_runtime(scratch: Path) -> Component:
    """Not every toolchain has its licence as a file. swift-argument-parser has the same, as a part of Swift's project."""
    return Component(
        "The Swift runtime: the standard library, Dispatch and Foundation (https://swift.org)",
        [
            Notice("Copyright", read(TREE / "Packaging/licences/swift-runtime.txt")),
            Notice("LICENSE.txt", read(scratch / "checkouts/swift-argument-parser/LICENSE.txt")),
            Notice("Foundation's UUID functions", read(TREE / "Packaging/licences/foundation-uuid.txt")),
        ],
    )


def format_components(components: list[Component]) -> str:
    """Prints each long licence only once."""
    paragraphs = [INTRODUCTION, "\n".join(f"- {component.name}" for component in components)]
    first_places: dict[str, str] = {}
    for component in components:
        paragraphs.append(f"{'=' * 80}\n{component.name}\n{'=' * 80}")
        for notice in component.notices:
            place = f'"{notice.title}" of {component.name.split(" (")[0]}'
            first = first_places.setdefault(" ".join(notice.text.split()), place)
            is_repeated = first != place and len(notice.text) > 5000
            paragraphs += [f"--- {notice.title}", f"The same text as {first}, above." if is_repeated else notice.text]
    return "\n\n".join(paragraphs) + "\n"


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    binaries = Path(sys.argv[1]).resolve()
    files, scratch = compiled_files(binaries), binaries.parents[1]
    own = [Notice("Copyright", "Copyright 2026 The Felt developers"), Notice("LICENSE", read(TREE / "LICENSE"))]
    components = [
        Component("Felt", own),
        *describe_packages(scratch, files),
        describe_runtime(scratch),
        Component("SQLite (https://sqlite.org)", [Notice("Public domain", SQLITE)]),
    ]
    sys.stdout.buffer.write(format_components(components).encode())


if __name__ == "__main__":
    main()
