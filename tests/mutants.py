#!/usr/bin/env python3
"""Mutation tests: do the core's tests and the simulator notice when one thing in the core is wrong? See docs/development.md.

    timeout 60m python3 tests/mutants.py [SEED]

It may be stopped at any time, and goes on where it was; when all of the sample have run, it runs the survivors once more.
Results are in tests/mutants-SEED.tsv, with the test that noticed each: delete that file to begin anew. tests/mutants-equal.tsv has mutants that change nothing
but time and memory, each with its reason. Needs `cargo install --locked cargo-mutants`.

cargo-mutants lists the mutants. All are compiled into one build, in a copy of the sources, as branches of their functions; the
environment variable MUTANT switches one on. So a mutant costs the time of its tests and no build.
"""

import hashlib
import json
import math
import os
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

SEED = sys.argv[1] if len(sys.argv) > 1 else "1"
ROOT = Path(__file__).resolve().parent.parent
WORK = ROOT / "target/mutants"
RESULTS = ROOT / f"tests/mutants-{SEED}.tsv"
EQUAL = ROOT / "tests/mutants-equal.tsv"
# The simulator as CI runs it, beside its tests: for whom these do not notice.
SIMULATED = [["--seeds", "300", "--jobs", "1"], ["--seeds", "100", "--nodes", "3", "--jobs", "1"]]
SCOPE = ["session/**", "clients/**", "delivery/**", "persistence/**", "tenant/**", "topic/**", "store/**", "group/log.rs",
         "context/mod.rs", "peer/batch.rs", "route_cache.rs",
         *(f"shard/{flow}.rs" for flow in ("publish", "publish_checks", "fanout", "lifecycle", "restore", "will"))]
# So many are judged, of as many drawn that enough of them compile.
SAMPLE, DRAWN = 300, 350
SWITCH = """
/// Mutation tests: whether one of these mutants is on.
pub(crate) fn mutant(any: &[u32]) -> bool {
    static ON: std::sync::OnceLock<u32> = std::sync::OnceLock::new();
    any.contains(ON.get_or_init(|| std::env::var("MUTANT").map_or(0, |on| on.parse().unwrap())))
}
"""


def drawn(files):
    """The mutants, in an order drawn by the seed. It hangs on their names alone, so changes elsewhere leave it."""
    # The naive matcher is an oracle of tests.
    scope = [arg for part in SCOPE for arg in ("--file", f"core/src/{part}")] + ["--exclude", "core/src/topic/naive.rs"]
    command = ["cargo", "mutants", "--list", "--json", "--package", "mast-core", *scope]
    mutants, seen = [], {}
    for one in json.loads(subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout):
        text = files[one["file"]]
        name = re.sub(r":\d+:\d+: ", ": ", one["name"], count=1)
        seen[name] = seen.get(name, 0) + 1

        def offsets(span):
            lines = text.splitlines(keepends=True)
            return [sum(map(len, lines[: at["line"] - 1])) + at["column"] - 1 for at in (span["start"], span["end"])]

        if not one["function"]:
            continue
        start, end = offsets(one["function"]["span"])
        body = text.index("{", text.index("fn ", start))
        # Constants can't look at the switch, and the branches of a function must have one type.
        if re.search(r"\bconst fn|-> impl", text[start:body]):
            continue
        mutants.append({
            "name": f"{name} ({seen[name]})",
            "where": f"{one['file']}:{one['span']['start']['line']}",
            "function": (one["file"], body, end),
            "span": offsets(one["span"]),
            "replacement": one["replacement"],
        })
    mutants.sort(key=lambda mutant: hashlib.sha256(f"{SEED} {mutant['name']}".encode()).digest())
    return {number: mutant for number, mutant in enumerate(mutants[:DRAWN], 1)}


def sources():
    """The files that are copied. The rest of the workspace is linked."""
    paths = [path for part in ("core", "sim") for path in (ROOT / part).rglob("*") if path.is_file()]
    paths += [ROOT / "Cargo.toml", ROOT / "Cargo.lock"]
    return {str(path.relative_to(ROOT)): path.read_text() for path in paths}


def write(files, mutants):
    """Writes the copy, with the mutants in it."""
    files = dict(files)
    functions = {}
    for number, mutant in mutants.items():
        functions.setdefault(mutant["function"], []).append(number)
    # From the last to the first, so that offsets hold.
    for (file, body, end), numbers in sorted(functions.items(), reverse=True):
        text = files[file]
        branches = f"if !crate::mutant(&{numbers})\n{text[body:end]}\n"
        for number in numbers:
            start, stop = mutants[number]["span"]
            changed = text[body:start] + mutants[number]["replacement"] + text[stop:end]
            branches += f"else if crate::mutant(&[{number}]) // mutant {number}\n{changed}\n"
        files[file] = f"{text[:body]}{{ {branches} else {{ unreachable!() }} }} // mutant\n{text[end:]}"
    # Mutants name things of std.
    files["core/src/lib.rs"] = files["core/src/lib.rs"].replace("#![no_std]", "") + SWITCH
    for name, text in files.items():
        path = WORK / "source" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        # What is the same keeps its time, or cargo would build it again.
        if not path.exists() or path.read_text() != text:
            path.write_text(text)
    for part in ("shell", "tests", "benches", "fuzz"):
        link = WORK / "source" / part
        if not link.exists():
            link.symlink_to(ROOT / part)


def cargo(*args):
    """Runs it; returns its messages."""
    # Optimised, as the tests run thousands of times, but with the assertions that tests have.
    env = {**os.environ, "CARGO_TARGET_DIR": str(WORK), "CARGO_PROFILE_CI_DEBUG_ASSERTIONS": "true", "CARGO_INCREMENTAL": "0",
           "RUSTFLAGS": "--cap-lints=allow --cfg tokio_unstable"}
    command = ["cargo", *args, "--profile", "ci", "--message-format=json", "--quiet"]
    done = subprocess.run(command, cwd=WORK / "source", env=env, stdout=subprocess.PIPE, text=True)
    return [json.loads(line) for line in done.stdout.splitlines() if line.startswith("{")]


def refused():
    """Numbers of the mutants that the compiler complains about."""
    numbers = set()
    for message in (m["message"] for m in cargo("check", "--package", "mast-core") if m["reason"] == "compiler-message"):
        for span in (s for s in message["spans"] if s["is_primary"] and message["level"] == "error"):
            lines = (WORK / "source" / span["file_name"]).read_text().splitlines()[: span["line_start"]]
            mark = next((m for m in (re.search(r"// mutant ?(\d*)$", line) for line in reversed(lines)) if m), None)
            if not mark or not mark[1]:
                sys.exit(message["rendered"])
            numbers.add(int(mark[1]))
    return numbers


def passes(program, number, seconds):
    """Runs a program of tests up to its first failure. Returns the result, and who noticed."""
    # The bootstrap variable allows --fail-fast; cases of property tests are the same each time.
    env = {**os.environ, "MUTANT": str(number), "RUSTC_BOOTSTRAP": "1", "RUST_BACKTRACE": "0", "PROPTEST_RNG_SEED": "1",
           "PROPTEST_DISABLE_FAILURE_PERSISTENCE": "1", "PROPTEST_MAX_SHRINK_ITERS": "0"}
    # A mutant may loop, and fill memory.
    command = ["prlimit", f"--cpu={seconds}", f"--as={4 << 30}", *program]
    done = subprocess.run(command, env=env, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, errors="replace")
    if done.returncode == 0:
        return "missed", ""
    test = re.findall(r"^test (\S+) \.\.\. (?!ok)", done.stdout, re.M)
    test += re.findall(r"^FAILED .*?: (.*?):", done.stdout, re.M)
    by = f"{re.sub('-[0-9a-f]{16}$', '', Path(program[0]).name)}: {test[0] if test else done.returncode}"
    return ("timeout" if done.returncode in (-9, -24) else "caught"), by


def main():
    files = sources()
    mutants = drawn(files)
    WORK.mkdir(parents=True, exist_ok=True)
    equal = {line.split("\t")[0] for line in EQUAL.read_text().splitlines()[1:]}
    known = dict(line.split("\t")[:2] for line in RESULTS.read_text().splitlines()) if RESULTS.exists() else {}

    def keep(number, result, by=""):
        name = mutants[number]["name"]
        known[name] = result
        with RESULTS.open("a") as out:
            print(name, result, by, sep="\t", file=out)

    while True:
        viable = {number: mutant for number, mutant in mutants.items() if known.get(mutant["name"]) != "unviable"}
        write(files, viable)
        numbers = refused()
        for number in numbers:
            keep(number, "unviable")
        if not numbers:
            break
    sample = list(viable)[:SAMPLE]

    programs = []
    packages = ["--package", "mast-core", "--package", "mast-sim"]
    built = [m for m in cargo("test", *packages, "--lib", "--test", "*", "--no-run") if m.get("executable")]
    # With them come the programs that they run.
    # No mutant is in the codec.
    args = ["--test-threads=1", "-Zunstable-options", "--fail-fast", "--skip=codec"]
    # The simulator's tests of itself say nothing about the core.
    tests = [[m["executable"], *args] for m in built if m["profile"]["test"] and m["target"]["name"] != "mast_sim"]
    simulator = next(m["executable"] for m in built if m["target"]["name"] == "mast-sim")
    for program in tests + [[simulator, *args] for args in SIMULATED]:
        began = time.monotonic()
        if passes(program, 0, 3600)[0] != "missed":
            sys.exit(f"{' '.join(program)} fails without a mutant")
        programs.append((time.monotonic() - began, program))
    programs.sort()
    print(f"{len(programs)} programs of tests, {sum(seconds for seconds, _ in programs):.0f} s", flush=True)

    def judge(number):
        for seconds, program in programs:
            result, by = passes(program, number, math.ceil(5 * seconds) + 10)
            if result != "missed":
                break
        keep(number, result, by)

    asked = {number: known.get(mutants[number]["name"]) for number in sample if mutants[number]["name"] not in equal}
    todo = [number for number, result in asked.items() if not result]
    todo = todo or [number for number, result in asked.items() if result == "missed"]
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        list(pool.map(judge, todo))

    found = {mutants[number]["name"]: (known.get(mutants[number]["name"], "missed"), mutants[number]["where"]) for number in sample}
    for name, (result, where) in found.items():
        if result == "missed" and name not in equal:
            print(f"missed  {where}  {name}")
    timeouts = sum(result == "timeout" for result, _ in found.values())
    print(f"{len(mutants) - len(viable)} of {len(mutants)} do not compile; {timeouts} ran out of time")
    missed = {name for name, (result, _) in found.items() if result == "missed"}
    score("noticed", len(missed), len(found))
    score("without those that change nothing", len(missed - equal), len(found) - len(missed & equal))


def score(what, missed, n):
    """Prints a share with Wilson's interval."""
    z, p = 1.96, 1 - missed / n
    middle, half = p + z * z / (2 * n), z * math.sqrt(p * (1 - p) / n + z * z / (4 * n * n))
    low, high = ((middle + side) / (1 + z * z / n) for side in (-half, half))
    print(f"{what}: {n - missed} of {n}: {100 * p:.1f} %, interval {100 * low:.1f} to {100 * high:.1f} %")


if __name__ == "__main__":
    main()
