"""Builds a release's metadata and rustdoc JSON, and type-checks lines against it."""

import json
import os
import subprocess
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

API_CRATE = Path(__file__).resolve().parent.parent
# Unoptimised C builds faster, and nothing here runs.
CARGO_OPTIONS = ["--quiet", "--locked", "--lib", "--config=profile.dev.package.aws-lc-sys.opt-level=0"]
# Setting RUSTC_BOOTSTRAP for cargo itself would rebuild the dependencies.
RUSTDOC = """#!/bin/sh
RUSTC_BOOTSTRAP=1 exec rustdoc "$@" -Zunstable-options --output-format=json --cap-lints=allow \\
  --document-private-items --document-hidden-items
"""


def check(source: Path, target: Path, package: str) -> tuple[dict[str, Path], dict[str, str]]:
    """Returns each library's metadata file and each workspace library's package id, by crate name."""
    command = ["cargo", "check", *CARGO_OPTIONS, f"--target-dir={target}", f"--package={package}"]
    output = subprocess.check_output([*command, "--message-format=json-render-diagnostics"], cwd=source)
    messages = [json.loads(line) for line in output.splitlines()]
    artifacts = [
        (message["target"]["name"], message["package_id"], Path(message["filenames"][0]))
        for message in messages
        # Build scripts, procedural macros and their dependencies produce more than metadata.
        if message["reason"] == "compiler-artifact"
        and all(file.endswith(".rmeta") for file in message["filenames"])
    ]
    packages = {name: package_id for name, package_id, _ in artifacts if package_id.startswith("path+")}
    # A crate may be built in several versions. Signatures name the one that the workspace depends on.
    direct = _direct_dependencies(source, packages.values())
    libraries = {
        name: file
        for name, package_id, file in artifacts
        if name in packages or package_id.partition("#")[2] in direct
    }
    return libraries, packages


def _direct_dependencies(source: Path, packages: Iterable[str]) -> set[str]:
    """Returns `name@version` for each."""
    command = ["cargo", "tree", "--quiet", "--locked", "--depth=1", "--edges=normal", "--prefix=none"]
    command += ["--no-dedupe", *(f"--package={package}" for package in packages)]
    tree = subprocess.check_output(command, cwd=source, text=True)
    return {line.replace(" v", "@", 1) for line in tree.splitlines()}


def document(source: Path, target: Path, packages: dict[str, str]) -> list[Path]:
    """Returns the rustdoc JSON files of the packages."""
    rustdoc = target / "rustdoc-json"
    rustdoc.write_text(RUSTDOC)
    rustdoc.chmod(0o755)
    command = ["cargo", "doc", *CARGO_OPTIONS, f"--target-dir={target}", "--no-deps"]
    command += [f"--package={package}" for package in packages.values()]
    subprocess.run(command, cwd=source, env={**os.environ, "RUSTDOC": str(rustdoc)}, check=True)
    return [target / "doc" / f"{name}.json" for name in packages]


@dataclass(frozen=True)
class Compiler:
    """Type-checks independent lines of Rust, which may name the given libraries."""

    target: Path
    libraries: dict[str, Path]

    def rejected(self, lines: Iterable[str]) -> dict[str, str]:
        """Returns the lines that do not compile, each with an error message."""
        remaining = list(lines)
        rejected: dict[str, str] = {}
        # An error in an early compiler pass hides the errors of later passes.
        while errors := self._errors(remaining):
            rejected |= errors
            remaining = [line for line in remaining if line not in errors]
        return rejected

    def _errors(self, lines: list[str]) -> dict[str, str]:
        file = self.target / "lines.rs"
        file.write_text("\n".join([*lines, (API_CRATE / "src/support.rs").read_text()]))
        command = ["rustc", str(file), "--edition=2024", "--crate-type=lib", "--emit=metadata"]
        command += ["--cap-lints=allow", "--error-format=json", f"--out-dir={self.target}"]
        # Cargo gives each compiled crate its own directory.
        command += [f"-Ldependency={directory}" for directory in self.target.glob("debug/build/*/*/out")]
        command += [f"--extern={name}={path}" for name, path in self.libraries.items()]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        errors: dict[str, str] = {}
        for error in (json.loads(line) for line in result.stderr.splitlines() if line.startswith("{")):
            for span in error["spans"]:
                if span["is_primary"] and span["file_name"] == str(file) and span["line_start"] <= len(lines):
                    errors.setdefault(lines[span["line_start"] - 1], error["message"])
        if result.returncode != 0 and not errors:
            raise SystemExit(f"api: rustc failed outside the generated lines:\n{result.stderr}")
        return errors
