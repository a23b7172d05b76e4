"""Decides which checks `.ci/run --since COMMIT` runs. Prints their names, and explains the choice on standard error."""

import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path, PurePosixPath

import quick

ROOT = Path(__file__).resolve().parents[2]

# .ci/run runs these itself, before the pool.
LINTS = ("format", "shell_lints", "python_lints_and_unit_tests", "console_lints", "dependencies_and_workflows")
# The checks of the pool, with the name prefixes of their jobs. A job can belong to several checks.
PREFIXES = {
    "clippy": ("compile::clippy",),
    "connector_tests": ("broker::connectors::",),
    "console_tests": ("browser_tests", "keycloak_tests", "broker::console::", "scripts::console_api_types"),
    # These compare a page with the code, or run its examples.
    "page_tests": (
        "broker::admin::apply::",
        "broker::connectors::bridges::",
        "broker::connectors::local::",
        "broker::connectors::recipes::",
        "broker::operations::first_run::",
        "broker::structure::conformance::",
        "broker::structure::layers::",
        "embedding::guide::",
        "keycloak_tests",
        "mast_config::tests::",
        "scripts::chart_and_metrics",
    ),
    "product_scripts": ("product::",),
    "product_seeds": ("product_seeds::",),
    "guides": ("guides::",),
    "mosquitto_comparison": ("mosquitto_comparison::",),
    "packages": ("scripts::packages",),
    "repeated_passes": ("two_tenants::", "two_edges::"),
    "simulation_seeds": ("simulation_seeds::",),
    "fuzzing": ("compile::fuzz_targets",),
}
POOL_CHECKS = ("quick_tests", *PREFIXES, "other_tests")
EVERYTHING = (*LINTS, *POOL_CHECKS)

PAGES = ("page_tests", "guides")
# The first prefix of a path decides. Any other path selects everything.
RULES = {
    # Many cluster tests start from these configuration files.
    "docs/examples/": EVERYTHING,
    "docs/": PAGES,
    "README.md": (*PAGES, "dependencies_and_workflows"),
    "CHANGELOG.md": ("packages",),
    "CONTRIBUTING.md": (),
    ".github/": ("dependencies_and_workflows",),
    # The packages take their licence notices from the console's bundle.
    "shell/console/": ("console_lints", "console_tests", "packages"),
    "shell/connector/": ("format", "clippy", "quick_tests", "connector_tests", "product_scripts"),
    "tests/guides/": ("python_lints_and_unit_tests", "guides"),
    "tests/parity/": ("python_lints_and_unit_tests", "mosquitto_comparison"),
    "tests/product/": ("python_lints_and_unit_tests", "product_scripts", "product_seeds"),
}


def checks_for_path(path: str) -> tuple[str, ...]:
    if PurePosixPath(path).name.startswith("Cargo."):
        return EVERYTHING
    for prefix, checks in RULES.items():
        if path == prefix or (prefix.endswith("/") and path.startswith(prefix)):
            return checks
    return EVERYTHING


def checks_of_job(name: str) -> set[str]:
    checks = {check for check, prefixes in PREFIXES.items() if name.startswith(prefixes)}
    if quick.is_quick(name):
        checks.add("quick_tests")
    return checks or {"other_tests"}


def unused_prefixes(names: list[str]) -> list[str]:
    """A renamed test would otherwise leave its check unnoticed."""
    prefixes = {prefix for group in PREFIXES.values() for prefix in group}
    return sorted(prefix for prefix in prefixes if not any(name.startswith(prefix) for name in names))


def changed_paths(commit: str, repository: Path) -> list[str]:
    """Includes uncommitted and untracked files, and both names of a renamed file."""
    paths: set[str] = set()
    for arguments in (
        ["diff", "--name-only", "--no-renames", "-z", "--end-of-options", f"{commit}^{{commit}}", "--"],
        ["ls-files", "--others", "--exclude-standard", "-z"],
    ):
        paths.update(subprocess.check_output(["git", *arguments], cwd=repository, text=True).split("\0"))
    return sorted(paths - {""})


def describe(checks: Iterable[str]) -> str:
    return ", ".join(check.replace("_", " ") for check in checks) or "nothing"


def main(commit: str) -> None:
    try:
        paths = changed_paths(commit, ROOT)
    except subprocess.CalledProcessError:
        sys.exit(f"cannot list the changes since `{commit}`: expected a commit of this repository")
    selected = {check for path in paths for check in checks_for_path(path)}
    print(f"files changed since {commit}: {len(paths)}", file=sys.stderr)
    if cause := next((path for path in paths if checks_for_path(path) == EVERYTHING), None):
        print(f"{cause} selects everything", file=sys.stderr)
    print(f"runs: {describe(check for check in EVERYTHING if check in selected)}", file=sys.stderr)
    print(f"skips: {describe(check for check in EVERYTHING if check not in selected)}", file=sys.stderr)
    # The first line has the lints, and the second the checks of the pool.
    for group in (LINTS, POOL_CHECKS):
        print(",".join(check for check in group if check in selected))


if __name__ == "__main__":
    main(sys.argv[1])
