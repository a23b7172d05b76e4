"""Measures how long a plan's changed limit takes to be active for all its tenants, and how long creating one takes."""

import http.client
import json
import statistics
import tempfile
import time
from pathlib import Path
from typing import Any

import cli
import programs
from brokers import Launcher, Mast
from scenarios import SCENARIOS

TIMEOUT_S = 60
# The creations at each end of the run that are compared.
SAMPLE = 50


def call(address: str, token: str, method: str, path: str, body: object = None) -> Any:
    connection = http.client.HTTPConnection(address, timeout=TIMEOUT_S)
    text = None if body is None else json.dumps(body)
    connection.request(method, f"/api/v1{path}", text, {"Authorization": f"Bearer {token}"})
    response = connection.getresponse()
    content = response.read()
    connection.close()
    if response.status >= 300:
        raise SystemExit(f"{method} {path}: {response.status} {content!r}")
    return json.loads(content)


def timed_ms(address: str, token: str, method: str, path: str, body: object) -> float:
    started = time.monotonic()
    call(address, token, method, path, body)
    return (time.monotonic() - started) * 1000


def measure(address: str, token: str, tenants: int, passes: int, declares: bool) -> None:
    declared = {"presence": True, "streams": {"s": {"filter": "s/#"}}, "groups": {"g": {"filter": "g/#"}}}
    call(address, token, "PUT", "/plans/pro", {"rules": [{"effect": "allow"}]} | (declared if declares else {}))
    names = [f"t{number}" for number in range(tenants)]
    created = [timed_ms(address, token, "POST", "/tenants", {"name": name, "plan": "pro"}) for name in names]
    first = statistics.median(created[:SAMPLE])
    last = statistics.median(created[-SAMPLE:])
    print(f"Creating a tenant: {first:.1f} ms at first, {last:.1f} ms at {tenants} tenants")
    # The response follows the shards' confirmation that they use the new value.
    changes = [{"limits": {"connections": {"value": value}}} for value in range(1, passes + 1)]
    times = [timed_ms(address, token, "PATCH", "/plans/pro", change) for change in changes]
    for name in names:
        if call(address, token, "GET", f"/tenants/{name}/limits/connections")["value"] != passes:
            raise SystemExit(f"{name} does not have the plan's limit")
    print(f"A changed limit is active after {statistics.median(times):.1f} ms ({min(times):.1f} to {max(times):.1f})")


def main() -> int:
    parser = cli.new_parser("plans.py", __doc__)
    parser.add_argument("--tenants", type=cli.positive_integer, default=1000, help="default: 1000")
    parser.add_argument("--passes", type=cli.positive_integer, default=21, help="default: 21")
    parser.add_argument("--declare", action="store_true", help="give the plan presence, a stream and a group")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        launcher = Launcher(Path(directory), options.port)
        address = f"127.0.0.1:{launcher.free_port()}"
        scenario = next(scenario for scenario in SCENARIOS if scenario.name == "p2p.q1")
        with launcher.start(Mast("mast", programs.mast(), admin_address=address), scenario):
            token = next(launcher.directory.glob("*/data/bootstrap-token")).read_text().strip()
            measure(address, token, options.tenants, options.passes, options.declare)
    return 0


if __name__ == "__main__":
    cli.run(main)
