"""Prints the licence notices of everything in a release binary.

Usage: notices.py RUST_TARGET NATS_DIRECTORY NATS_VERSION
"""

import json
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
SOURCE = HERE.parents[2]
LICENSE_FILE = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)(?!.*\.(rs|c|h|py)$)", re.IGNORECASE)
CONSOLE_MARKER = "/*! Third-party licences for app.js and app.css"


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace").strip()


def section(title: str, text: str) -> str:
    return f"{'=' * 80}\n{title}\n{'=' * 80}\n\n{text}\n"


def crates(target: str) -> list[dict[str, Any]]:
    """The third-party crates that mast depends on, without build and test dependencies."""
    command = ["cargo", "metadata", "--locked", "--format-version=1", "--filter-platform", target]
    metadata = json.loads(subprocess.run(command, cwd=SOURCE, stdout=subprocess.PIPE, check=True).stdout)
    packages = {package["id"]: package for package in metadata["packages"]}
    dependencies = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
    pending = [member for member in metadata["workspace_members"] if packages[member]["name"] == "mast"]
    found: set[str] = set()
    while pending:
        current = pending.pop()
        if current not in found:
            found.add(current)
            pending += [d["pkg"] for d in dependencies[current] if any(k["kind"] is None for k in d["dep_kinds"])]
    return sorted((packages[i] for i in found if packages[i]["source"]), key=lambda p: (p["name"], p["version"]))


def rust_notices(target: str) -> Iterator[str]:
    """A list of the crates, then each distinct licence text with the crates that contain it."""
    listing = []
    users: defaultdict[str, list[str]] = defaultdict(list)
    for crate in crates(target):
        name = f"{crate['name']} {crate['version']}"
        # Subdirectories hold the licences of vendored C code.
        files = [
            p for p in Path(crate["manifest_path"]).parent.rglob("*") if LICENSE_FILE.match(p.name) and p.is_file()
        ]
        if not files and "Apache-2.0" not in (crate["license"] or ""):
            print(f"notices: warning: the crate {name} includes no licence file", file=sys.stderr)
        listing.append(f"{name} ({crate['license']})" + ("" if files else "; the crate includes no licence file"))
        for text in sorted({read(file) for file in files}):
            users[text].append(name)
    yield section("Rust crates", "\n".join(listing))
    for text, names in users.items():
        yield section("\n".join(names), text)


def nats_notices(directory: Path, version: str) -> Iterator[str]:
    """The directory has only nats-server's own licence, so runtime-notices.txt covers its Go modules."""
    runtime = read(HERE / "runtime-notices.txt")
    modules = re.findall(rb"\ndep\t([!-~]+)\tv", (directory / "nats-server").read_bytes())
    missing = sorted({module.decode() for module in modules} - set(runtime.split()))
    if missing:
        sys.exit(f"notices: add the licences of these nats-server modules to runtime-notices.txt: {', '.join(missing)}")
    yield section(f"nats-server {version}", read(directory / "LICENSE"))
    yield section("Go modules in nats-server, and language runtimes", runtime)


def console_notices() -> str:
    """The console's build appends the licences of its packages to app.js."""
    _, marker, notices = read(SOURCE / "shell/console/dist/app.js").rpartition(CONSOLE_MARKER)
    if not marker:
        sys.exit("notices: shell/console/dist/app.js has no licence notices; rebuild the console")
    return section("Web console packages", notices.removesuffix("*/").strip())


def main() -> None:
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    target, nats_directory, nats_version = sys.argv[1:]
    parts = [
        "mast is licensed under the Apache License 2.0. Its binary includes the following software.\n",
        *nats_notices(Path(nats_directory), nats_version),
        console_notices(),
        *rust_notices(target),
    ]
    sys.stdout.buffer.write("\n".join(parts).encode())


if __name__ == "__main__":
    main()
