#!/usr/bin/python3
"""Rehearses a build of the last commit in a container that is made from Debian 12 and this machine's Swift.

  workflow       runs the job `build` of release.yml as GitHub would for a tag, and lists the files that it would upload
  install-line   runs the line of install.md that builds the packages without installing Swift
  readme         runs each of the README's first commands with its line for people without Swift, in a new container

Needs root, podman, debootstrap and PyYAML. To fetch packages, the container uses this machine's network, and the
mirrors in its settings for git.
"""

import argparse
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import yaml

TREE = Path(__file__).resolve().parents[2]
CONTAINER = "felt-rehearsal"
REGISTRY = "docker.io/library/"
# GitHub's runner owns the folders, and the container's root is another user.
RUNNER = 1001
WORKSPACE = "/__w/felt/felt"
ENVIRONMENT = {
    "CI": "true",
    "GITHUB_ACTIONS": "true",
    "GITHUB_REPOSITORY": "felt/felt",
    "GITHUB_WORKSPACE": WORKSPACE,
    "HOME": "/github/home",
    "RUNNER_TEMP": "/__w/_temp",
}


def run(*words: str | Path, cwd: Path | None = None) -> None:
    subprocess.run(words, cwd=cwd, check=True, stdin=subprocess.DEVNULL)


def read_job() -> dict[str, Any]:
    job: dict[str, Any] = yaml.safe_load((TREE / ".github/workflows/release.yml").read_text())["jobs"]["build"]
    return job


def configure_podman(folder: Path) -> None:
    """Keeps podman's images in the folder, and podman away from this machine's firewall."""
    mirrors = subprocess.run(
        ["git", "config", "--get-regexp", r"^url\..*\.insteadof$"], capture_output=True, text=True, check=False
    ).stdout.splitlines()
    settings = [line.split(" ", 1) for line in mirrors]
    variables = [f"GIT_CONFIG_COUNT={len(settings)}"]
    for index, (key, value) in enumerate(settings):
        variables += [f"GIT_CONFIG_KEY_{index}={key}", f"GIT_CONFIG_VALUE_{index}={value}"]
    bases = {key.removeprefix("url.").removesuffix(".insteadof") for key, _ in settings}
    volumes = [f"{base}:{base}:ro" for base in sorted(bases) if base.startswith("/")]
    # podman's own limits may lie above those that this machine permits.
    limits = ["nofile=16384:16384", "nproc=16384:16384"]
    (folder / "containers.conf").write_text(
        f'[containers]\nnetns = "host"\nenv = {variables}\nvolumes = {volumes}\ndefault_ulimits = {limits}\n'
        f'[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "file"\ntmp_dir = "{folder}/podman"\n'
    )
    (folder / "storage.conf").write_text(
        f'[storage]\ndriver = "overlay"\ngraphroot = "{folder}/images"\nrunroot = "/run/{CONTAINER}"\n'
    )
    os.environ["CONTAINERS_CONF"] = str(folder / "containers.conf")
    os.environ["CONTAINERS_STORAGE_CONF"] = str(folder / "storage.conf")


def provide_image(folder: Path, image: str) -> None:
    name = REGISTRY + image
    if subprocess.run(["podman", "image", "exists", name], check=False).returncode == 0:
        return
    print(f"== Making a stand-in for {image}", flush=True)
    root, archive = folder / "root", folder / "root.tar"
    run("rm", "-rf", "--one-file-system", root)
    run(TREE / "Packaging/rehearsal/make-root.sh", root)
    run("tar", "-C", root, "--remove-files", "-cf", archive, ".")
    path = "ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
    run("podman", "import", "--quiet", "--change", path, archive, name)
    archive.unlink()


def check_out(clone: Path) -> None:
    """Fills the folder with the last commit, tagged as the changelog's newest release. Files in .build stay."""
    version = re.findall(r"(?m)^## ([0-9.]+)", (TREE / "CHANGELOG.md").read_text())[0]
    git = ["git", "-C", str(clone), "-c", f"safe.directory={clone}"]
    owner = clone.stat().st_uid
    os.chown(clone, 0, 0)
    run(*git, "init", "--quiet")
    run(*git, "fetch", "--quiet", "--force", "--no-tags", TREE, f"HEAD:refs/tags/v{version}")
    run(*git, "checkout", "--quiet", "--force", "--detach", f"v{version}")
    os.chown(clone, owner, owner)


def run_step(step: dict[str, Any], clone: Path) -> list[Path]:
    """Returns the files that the step uploads."""
    action = step.get("uses", "").split("@")[0]
    if step.keys() - {"name", "run", "env", "uses", "with"} or "${{" in step.get("run", "") + str(step.get("env")):
        sys.exit(f"The rehearsal knows no conditions or expressions: teach it this step of release.yml: {step}")
    if "run" in step:
        variables = [f"--env={name}={value}" for name, value in step.get("env", {}).items()]
        run("podman", "exec", *variables, CONTAINER, "sh", "-ec", step["run"])
    elif action == "actions/checkout":
        check_out(clone)
    elif action == "actions/upload-artifact":
        return sorted(path for path in (clone / step["with"]["path"]).rglob("*") if path.is_file())
    else:
        sys.exit(f"The rehearsal does not know the action {action}: teach it this step of release.yml")
    return []


def rehearse_workflow(job: dict[str, Any], work: Path, clone: Path) -> list[Path]:
    shutil.rmtree(work / "_temp", ignore_errors=True)
    home = work / "_temp/_github_home"
    for folder in (clone, work / "_temp", home):
        folder.mkdir(parents=True, exist_ok=True)
        os.chown(folder, RUNNER, RUNNER)
    container = job["container"]
    # A kernel that has everything built in may have no /lib/modules, and podman would refuse that volume.
    shared = [volume for volume in container.get("volumes", []) if Path(volume.split(":")[0]).exists()]
    volumes = [f"{work}:/__w", f"{home}:/github/home", *shared]
    options = shlex.split(container.get("options", "")) + [f"--volume={volume}" for volume in volumes]
    options += [f"--env={name}={value}" for name, value in ENVIRONMENT.items()]
    options += ["--detach", "--replace", f"--name={CONTAINER}", f"--workdir={WORKSPACE}", "--pull=never"]
    uploads = []
    try:
        run("podman", "run", *options, "--entrypoint=tail", REGISTRY + container["image"], "-f", "/dev/null")
        for step in job["steps"]:
            start = time.monotonic()
            print(f"== {step.get('run') or step['uses']}", flush=True)
            uploads += run_step(step, clone)
            print(f"== took {time.monotonic() - start:.0f} s", flush=True)
    finally:
        run("podman", "rm", "--force", "--ignore", "--time=0", "--volumes", CONTAINER)
    return uploads


def read_block(page: str, start: str) -> str:
    """Returns the first block of commands on the page that begins with these words."""
    block: str = re.findall(rf"(?ms)^```sh\n({start}.*?)\n```", (TREE / page).read_text())[0]
    return block


def run_line(line: str, clone: Path) -> None:
    """Runs a line of the manual in a clone that belongs to a user."""
    clone.mkdir(parents=True, exist_ok=True)
    os.chown(clone, RUNNER, RUNNER)
    check_out(clone)
    start = time.monotonic()
    print(f"== {line}", flush=True)
    run("sh", "-ec", line, cwd=clone)
    print(f"== took {time.monotonic() - start:.0f} s", flush=True)


def rehearse_install_line(clone: Path) -> list[Path]:
    shutil.rmtree(clone / ".build/files", ignore_errors=True)
    run_line(read_block("Documentation/guide/install.md", "podman run "), clone)
    return sorted((clone / ".build/files").glob("*"))


def rehearse_readme(clone: Path) -> None:
    line = "podman" + read_block("README.md", "docker run ").removeprefix("docker")
    if "make demo" not in line:
        sys.exit("The README's line for Docker no longer runs `make demo`: teach the rehearsal its new form")
    for command in read_block("README.md", "make demo").splitlines():
        run_line(line.replace("make demo", command.partition("#")[0].strip()), clone)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", choices=["workflow", "install-line", "readme"])
    parser.add_argument("--folder", type=Path, default=TREE / ".build/rehearsal", help="for the image and the clone")
    parser.add_argument("--warm", action="store_true", help="keep what the last rehearsal has compiled")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    folder, job = options.folder.resolve(), read_job()
    work = folder / "work"
    clone = work / "felt/felt"
    folder.mkdir(parents=True, exist_ok=True)
    try:
        if not options.warm:
            run("rm", "-rf", "--one-file-system", work)
        configure_podman(folder)
        provide_image(folder, job["container"]["image"])
        if options.part == "readme":
            rehearse_readme(clone)
            return
        files = rehearse_workflow(job, work, clone) if options.part == "workflow" else rehearse_install_line(clone)
    except subprocess.CalledProcessError as error:
        sys.exit(f"Failed with status {error.returncode}: {shlex.join(map(str, error.cmd))}")
    if not files:
        sys.exit("The rehearsal has made no files.")
    print("== The files of the release")
    for path in files:
        print(f"{path.stat().st_size:12,}  {path}")


if __name__ == "__main__":
    main()
