"""Decides which tests are quick. Those need no root, and no program other than nats-server and paho-mqtt."""

from collections import Counter

# Every test of another binary is quick.
PARTLY_QUICK = (
    "broker::",
    "simulation::",
    "turmoil::",
    "product::",
    "browser_tests",
    "keycloak_tests",
    "doc_tests",
    "oldest_nats::",
    "newest_nats::",
    "two_tenants::",
    "two_edges::",
    "compile::",
    "scripts::",
    "product_seeds::",
    "simulation_seeds::",
    "guides::",
    "mosquitto_comparison::",
)
QUICK = (
    "broker::cluster::smoke::",
    "broker::mqtt::bug_cases_",
    "broker::mqtt::conformance_",
    "broker::mqtt::hardening_",
    "broker::mqtt::real_clients::paho_works_",
    "broker::mqtt::transcripts::",
    "broker::operations::first_run::paho_",
    "broker::structure::conformance::",
    "broker::structure::layers::",
    "simulation::smoke::",
)


def is_quick(name: str) -> bool:
    return name.startswith(QUICK) or not name.startswith(PARTLY_QUICK)


def unused_prefixes(names: list[str]) -> list[str]:
    """A renamed test would otherwise leave the quick ones unnoticed."""
    return [prefix for prefix in QUICK if not any(name.startswith(prefix) for name in names)]


def describe_others(names: list[str]) -> str:
    subjects = Counter(name.removeprefix("broker::").split("::")[0] for name in names if not is_quick(name))
    listed = ", ".join(f"{subject} {count}" for subject, count in sorted(subjects.items()))
    return (
        f"`bash tests/run.sh --all` adds {subjects.total()} tests: {listed}.\n"
        "It needs Debian, root or sudo, Node.js, Go, a JDK and Maven, "
        "and installs Kafka, Keycloak, PostgreSQL, Mosquitto, Chromium and more."
    )
