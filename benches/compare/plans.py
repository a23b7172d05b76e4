"""Measures how long a plan's changed limit takes to be active for all its tenants, and how long creating one takes."""

import statistics
import time

import cli
import programs
from deployment import TOPOLOGIES, Deployment, running

# The creations at each end of the run that are compared.
SAMPLE = 50
PASSES = 21


def timed_ms(deployment: Deployment, method: str, path: str, body: object) -> float:
    started = time.monotonic()
    deployment.call(method, path, body)
    return (time.monotonic() - started) * 1000


def create_tenants(deployment: Deployment, count: int, *, declares: bool = False) -> list[str]:
    """Gives them the plan `pro`, and returns their names."""
    declared = {"presence": True, "streams": {"s": {"filter": "s/#"}}, "groups": {"g": {"filter": "g/#"}}}
    deployment.call("PUT", "/plans/pro", {"rules": [{"effect": "allow"}]} | (declared if declares else {}))
    names = [f"t{number}" for number in range(count)]
    created = [timed_ms(deployment, "POST", "/tenants", {"name": name, "plan": "pro"}) for name in names]
    first = statistics.median(created[:SAMPLE])
    last = statistics.median(created[-SAMPLE:])
    print(f"Creating a tenant: {first:.1f} ms at first, {last:.1f} ms at {count} tenants", flush=True)
    return names


def change_limit(deployment: Deployment, tenants: list[str], passes: int = PASSES) -> float:
    """Returns the longest time in milliseconds."""

    def check(tenant: str, edge: int, value: int) -> None:
        if deployment.call("GET", f"/tenants/{tenant}/limits/connections", edge=edge)["value"] != value:
            raise SystemExit(f"{tenant} does not have the plan's limit on edge {edge}")

    times = []
    values = range(1001, 1001 + passes)
    for value in values:
        # The response follows the confirmation of every edge's shards that they use the new value.
        times.append(timed_ms(deployment, "PATCH", "/plans/pro", {"limits": {"connections": {"value": value}}}))
        for edge in range(len(deployment.edges)):
            check(tenants[-1], edge, value)
    for number, tenant in enumerate(tenants):
        check(tenant, number % len(deployment.edges), values[-1])
    print(f"A changed limit is active after {statistics.median(times):.1f} ms ({min(times):.1f} to {max(times):.1f})")
    return max(times)


def main() -> int:
    parser = cli.new_parser("plans.py", __doc__)
    parser.add_argument("--on", choices=TOPOLOGIES, default="node", help="default: node")
    parser.add_argument("--tenants", type=cli.positive_integer, default=1000, help="default: 1000")
    parser.add_argument("--passes", type=cli.positive_integer, default=PASSES, help=f"default: {PASSES}")
    parser.add_argument("--declare", action="store_true", help="give the plan presence, a stream and a group")
    options = parser.parse_args()
    with running(options.on, programs.mast(), options.port) as deployment:
        change_limit(deployment, create_tenants(deployment, options.tenants, declares=options.declare), options.passes)
    return 0


if __name__ == "__main__":
    cli.run(main)
