"""Compares mast (MAST_BIN) with Mosquitto. It needs root. See docs/mosquitto-comparison.md."""

import argparse
import sys
from concurrent.futures import ProcessPoolExecutor

import scenarios
from comparison import compare


def main() -> int:
    named = {scenario.name: scenario for scenario in scenarios.named()}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--start", type=int, default=0, help="first seed")
    parser.add_argument("--seeds", type=int, default=20, help="number of seeds")
    parser.add_argument("--jobs", type=int, default=6, help="scenarios that run at once")
    parser.add_argument(
        "--named", nargs="*", choices=named, default=list(named), help="named scenarios to add; by default, all"
    )
    parser.add_argument("--print", action="store_true", help="print the steps instead of playing them")
    options = parser.parse_args()
    if options.seeds < 0 or options.jobs < 1:
        parser.error("--seeds must be at least 0, and --jobs at least 1")

    chosen = [named[name] for name in options.named]
    chosen += map(scenarios.seeded, range(options.start, options.start + options.seeds))
    if options.print:
        for scenario in chosen:
            print(f"{scenario.name}, with {'API users' if scenario.api_users else 'a password file'}")
            for index, step in enumerate(scenario.steps):
                print(f"{index:4} {step}")
        return 0

    failed = 0
    with ProcessPoolExecutor(options.jobs) as pool:
        for scenario, failure in zip(chosen, pool.map(compare, chosen), strict=True):
            if failure:
                failed += 1
                print(f"FAILED {scenario.name}: {failure}", flush=True)
    print(f"{len(chosen) - failed} of {len(chosen)} scenarios passed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
