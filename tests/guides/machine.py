"""Gives a guide a private machine: its own ports, processes, users, /etc and /var."""

import os
import subprocess
from pathlib import Path

from markdown import ROOT

TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
BINARY = Path(os.environ.get("MAST_BIN", TARGET / "debug/mast")).resolve()
SCRATCH = Path("/run/guide")
UNSHARE = ["unshare", "--net", "--mount", "--ipc", "--pid", "--fork", "--mount-proc", "--kill-child"]

# The guides expect a machine on which these are empty or missing.
HIDDEN = (
    "/dev/shm",
    "/etc/mast",
    "/etc/mosquitto",
    "/etc/postgresql",
    "/var/backups",
    "/var/lib/mast",
    "/var/lib/mosquitto",
    "/var/lib/postgresql",
)

# A machine on which tests run as root often has no sudo.
SUDO = """#!/bin/sh
[ "$1" = -u ] || exec "$@"
user=$2
shift 2
exec runuser -u "$user" -- "$@"
"""


def _mount(*arguments: str | Path) -> None:
    subprocess.run(["mount", "--no-mtab", *arguments], check=True)


def _overlay(name: str) -> None:
    upper = SCRATCH / name / "upper"
    work = SCRATCH / name / "work"
    upper.mkdir(parents=True)
    work.mkdir()
    _mount("-t", "overlay", "-o", f"lowerdir=/{name},upperdir={upper},workdir={work}", "overlay", f"/{name}")


def prepare() -> None:
    """Runs as the first process under UNSHARE. Its exit ends all other processes and discards all files."""
    assert os.getpid() == 1, "not in a new namespace"
    os.umask(0o022)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    _mount("-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")

    # Other users may be unable to reach the binary's own directory.
    programs = SCRATCH / "bin"
    programs.mkdir(parents=True)
    (programs / "mast").touch()
    _mount("--bind", "-o", "ro", BINARY, programs / "mast")
    (programs / "sudo").write_text(SUDO)
    (programs / "sudo").chmod(0o755)

    _overlay("etc")
    _overlay("var")
    for directory in HIDDEN:
        if Path(directory).exists():
            _mount("-t", "tmpfs", "tmpfs", directory)
    Path("/etc/hosts").write_text("127.0.0.1 localhost auth.example edge-1.example edge-2.example\n")

    home = SCRATCH / "home"
    home.mkdir()
    os.chdir(home)
    path = f"{programs}:{os.environ['PATH']}:/usr/sbin:/sbin"
    os.environ.clear()
    os.environ.update(PATH=path, HOME=str(home), LANG="C.UTF-8", TZ="UTC")
