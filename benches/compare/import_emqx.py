"""Compares the CPU time of `mast import emqx` for 10,000 and 100,000 users."""

import argparse
import hashlib
import json
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

import cli

EXPORT_SCRIPT = Path(__file__).resolve().parents[2] / "tests/fixtures/emqx/export.escript"
# Each export has these users in addition to the requested number.
FIXTURE_USERS = 5
FORMS = ["csv", "json", "export"]
MAX_RATIO = 12
CONFIG = """authentication = [{mechanism = password_based, backend = built_in_database}]
authorization {sources = [], no_match = allow}
"""


def user(number: int) -> dict[str, str]:
    name = f"device-{number}"
    salt = f"{number:032x}"
    return {"user_id": name, "password_hash": hashlib.sha256(f"{salt}{name}-pw".encode()).hexdigest(), "salt": salt}


def write_input(directory: Path, form: str, count: int) -> list[str]:
    """Returns the arguments that import it."""
    if form == "export":
        command = ["escript", str(EXPORT_SCRIPT), "export.tar.gz", "default", str(count - FIXTURE_USERS)]
        subprocess.run(command, cwd=directory, check=True, stdout=subprocess.DEVNULL)
        return ["export.tar.gz"]
    users = [user(number) for number in range(count)]
    if form == "json":
        text = json.dumps(users, separators=(",", ":"))
    else:
        text = "\n".join([",".join(users[0]), *(",".join(row.values()) for row in users)])
    (directory / f"users.{form}").write_text(text)
    (directory / "emqx.conf").write_text(CONFIG)
    return ["emqx.conf", "--users", f"users.{form}"]


def child_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure(binary: Path, form: str, count: int, runs: int) -> float:
    """The median CPU time, in seconds."""
    times = []
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        command = [str(binary.resolve()), "import", "emqx", *write_input(directory, form, count), "--out", "out"]
        for _ in range(runs):
            before = child_cpu_seconds()
            result = subprocess.run(command, cwd=directory, check=False, capture_output=True, text=True)
            times.append(child_cpu_seconds() - before)
            if result.returncode != 0 or f"users: {count} " not in result.stdout:
                sys.exit(f"the import of {count} users failed:\n{result.stdout}{result.stderr}")
            shutil.rmtree(directory / "out")
    return statistics.median(times)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("binary", type=Path, help="a release build of mast")
    parser.add_argument("--forms", type=cli.names_from(FORMS), default=FORMS, help="default: csv,json,export")
    parser.add_argument("--runs", type=cli.positive_integer, default=5, help="default: 5")
    options = parser.parse_args()
    if not options.binary.is_file():
        parser.error(f"{options.binary} is not a file")
    if "export" in options.forms and not shutil.which("escript"):
        parser.error("an export needs Erlang's escript; install it, or pass --forms csv,json")
    print("| Input | 10,000 users | 100,000 users | Ratio |\n| --- | --- | --- | --- |")
    ratios = []
    for form in options.forms:
        small = measure(options.binary, form, 10_000, options.runs)
        large = measure(options.binary, form, 100_000, options.runs)
        ratios.append(large / small)
        print(f"| {form} | {small:.3f} s | {large:.3f} s | {large / small:.1f} |", flush=True)
    return int(max(ratios) > MAX_RATIO)


if __name__ == "__main__":
    cli.run(main)
