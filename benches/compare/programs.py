"""Finds or builds the binaries, and runs the load generator."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve()

# One line of mqload's output.
Result = dict[str, Any]

FAULT_COUNTERS = (
    "missing",
    "order_violations",
    "dups",
    "acked_lost",
    "foreign",
    "rejected",
    "stalls",
    "conn_refused",
    "conn_lost",
)


def executable(path: str | Path) -> Path:
    if not Path(path).is_file() or not os.access(path, os.X_OK):
        sys.exit(f"{path} is not an executable file")
    return Path(path).absolute()


def build(package: str, *options: str) -> Path:
    command = ["cargo", "build", "--profile=dist", "--locked", "--target-dir", str(TARGET), "-p", package, *options]
    # As in a release, this drops the simulator's cfg in .cargo/config.toml.
    environment = {"RUSTFLAGS": "", **os.environ}
    if subprocess.run(command, cwd=ROOT, env=environment, check=False).returncode != 0:
        sys.exit(f"failed to build {package}")
    return TARGET / "dist"


def mast() -> Path:
    return executable(os.environ.get("MAST_BIN") or build("mast") / "mast")


def load_tools() -> tuple[Path, Path]:
    """Returns mqload and nullfwd."""
    # The roofline is a lower bound, so it does not pay for the workspace's overflow checks.
    unchecked = "profile.dist.package.mast-load.overflow-checks=false"
    directory = Path(os.environ.get("LOADGEN_BIN") or build("mast-load", "--config", unchecked))
    return executable(directory / "mqload"), executable(directory / "nullfwd")


def find_peer(name: str) -> Path | None:
    """Looks at the peer's variable, such as NATS_SERVER, then at setup.sh's directories, PATH and /usr/sbin."""
    if path := os.environ.get(name.upper().replace("-", "_")):
        return executable(path)
    directories = [f"{TARGET}/peers/bin", f"{TARGET}/real-clients/nats/bin", os.environ.get("PATH", ""), "/usr/sbin"]
    found = shutil.which(name, path=os.pathsep.join(directories))
    return Path(found).absolute() if found else None


def run_load(mqload: Path, arguments: Sequence[str], timeout_s: float) -> Result:
    """A crash or a timeout becomes a result with an `error` field."""
    try:
        done = subprocess.run([mqload, *arguments], capture_output=True, text=True, timeout=timeout_s, check=False)
    except subprocess.TimeoutExpired:
        return {"error": f"mqload did not finish within {timeout_s:.0f} s"}
    try:
        result: Result = json.loads(done.stdout)
    except json.JSONDecodeError:
        return {"error": f"mqload exited with {done.returncode}: {done.stderr.strip()[-200:]}"}
    return result


def faults(result: Result) -> list[str]:
    """The reasons why a run is invalid; empty for a valid run."""
    found = [str(result[field]) for field in ("error", "warning") if field in result]
    return found + [f"{counter} {result[counter]}" for counter in FAULT_COUNTERS if result.get(counter)]
