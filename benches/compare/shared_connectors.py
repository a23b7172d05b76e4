"""Measures a plan and a shared PostgreSQL connector with 1,000 tenants. It fails if a target is missed."""

import argparse
import contextlib
import itertools
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import cli
import plans
import programs
from cluster import cpu_seconds, resident_bytes
from deployment import TOPOLOGIES, Deployment, running
from postgres import USER, Postgres, running_postgres
from publishers import connected, flood, pace
from waiting import until

SHARED = "/connectors/db"
OWN_TENANT = "own"
OWN = f"/tenants/{OWN_TENANT}/connectors/db"
CONNECTIONS = 8
COMMITTED = "extract(epoch FROM pg_xact_commit_timestamp(xmin))::float"
# Longer than a connector keeps an unused connection.
IDLE_S = 13
# Enough to start the connector on every edge.
FIRST_TENANTS = 10
BURST = 16
NODE_ROWS = 160_000
CLUSTER_ROWS = 64_000
QUIET_RATE = 50
BUSY_COUNTS = [1000, 256, 10]

MAX_LIMIT_MS = 2000
MAX_IDLE_KIB = 32
MIN_ROW_RATIO = 0.25
MAX_QUIET_P99_S = 2


@dataclass(frozen=True)
class Bench:
    deployment: Deployment
    database: Postgres
    tenants: list[str]
    options: argparse.Namespace

    def put(self, path: str, **keys: object) -> None:
        """Creates or replaces a connector."""
        settings = {"url": [self.database.url], "username": USER, "topics": ["t/#"], "concurrency": CONNECTIONS}
        mapping = {"table": "readings", "columns": ["topic", "at=payload.at"]}
        self.deployment.call("PUT", path, {"settings": settings | mapping | keys})

    def share(self, *, enabled: bool = True) -> None:
        self.put(SHARED, plans=["pro"], enabled=enabled)

    def clear(self) -> None:
        self.database.sql("TRUNCATE readings RESTART IDENTITY")

    def attempted_rows(self) -> int:
        """Unlike a count, this costs the database nothing."""
        return int(self.database.sql("SELECT CASE WHEN is_called THEN last_value ELSE 0 END FROM readings_n_seq")[0])

    def await_rows(self, count: int) -> None:
        def has_all() -> bool:
            time.sleep(0.2)
            return self.attempted_rows() >= count and self.database.sql("SELECT count(*) FROM readings")[0] >= count

        until(f"{count} rows", has_all)

    def send(self, tenants: list[str], total: int, burst: int = BURST) -> int:
        with connected(self.deployment.mqtt_port, tenants) as connections:
            return flood(connections, total, burst)


def plan_row(bench: Bench) -> bool:
    return plans.change_limit(bench.deployment, bench.tenants) <= MAX_LIMIT_MS


def idle_row(bench: Bench) -> bool:
    """Each tenant publishes a message before each sample, so that a sample includes what a delivery leaves behind.

    The first few tenants also pay for the connector's threads and the pages of its code, so they are reported apart.
    """
    deployment = bench.deployment

    def sample() -> tuple[int, int, int]:
        time.sleep(IDLE_S)
        descriptors = sum(len(list(Path(f"/proc/{pid}/fd").iterdir())) for pid in deployment.edges)
        return sum(map(resident_bytes, deployment.edges)), sum(map(resident_bytes, deployment.cores)), descriptors

    def deliver(tenants: list[str]) -> tuple[int, int, int]:
        bench.await_rows(bench.send(tenants, 1, 1))
        bench.clear()
        return sample()

    bench.send(bench.tenants, 1, 1)
    first_edges, _, first_descriptors = sample()
    few = bench.tenants[: min(FIRST_TENANTS, len(bench.tenants) // 2)]
    bench.put(SHARED, tenants=few)
    few_edges, few_cores, _ = deliver(few)
    started = time.monotonic()
    bench.share()
    print(f"Extending the shared connector to all tenants: {time.monotonic() - started:.1f} s")
    edges, cores, descriptors = deliver(bench.tenants)
    count = len(bench.tenants) - len(few)
    each = (edges - few_edges) / count / 1024
    descriptors -= first_descriptors
    print(f"The connector with {len(few)} tenants: {(few_edges - first_edges) / 2**20:.1f} MiB")
    of_cores = f" on all edges, {(cores - few_cores) / count / 1024:.1f} KiB on all core nodes" if deployment.cores else ""
    print(f"Each further idle tenant: {each:.1f} KiB{of_cores}; descriptors for all tenants: {descriptors}")
    average = (edges - first_edges) / len(bench.tenants) / 1024
    print(f"An idle tenant, with its share of the fixed cost: {average:.1f} KiB")
    return average <= MAX_IDLE_KIB and descriptors <= CONNECTIONS


def insert_rates(bench: Bench, publishers: list[str], set_enabled: Callable[[bool], None]) -> tuple[float, float]:
    """The rows a second from a backlog, and while the publishers send at full speed."""

    def rate(count: int, start: str) -> float:
        bench.await_rows(count)
        [seconds] = bench.database.sql(f"SELECT max({COMMITTED}) - min({start}) FROM readings")
        bench.clear()
        return count / seconds

    total = bench.options.rows or (CLUSTER_ROWS if bench.deployment.cores else NODE_ROWS)
    set_enabled(False)
    backlog = bench.send(publishers, total)
    set_enabled(True)
    return rate(backlog, COMMITTED), rate(bench.send(publishers, total), "at")


def rows_row(bench: Bench) -> bool:
    """The same number of publishers send to one tenant, and then to one tenant each."""
    bench.deployment.call("POST", "/tenants", {"name": OWN_TENANT})
    own = insert_rates(bench, [OWN_TENANT] * len(bench.tenants), lambda enabled: bench.put(OWN, enabled=enabled))
    bench.deployment.call("DELETE", OWN)
    shared = insert_rates(bench, bench.tenants, lambda enabled: bench.share(enabled=enabled))
    ratios = [of_shared / of_own for of_shared, of_own in zip(shared, own, strict=True)]
    for load, of_shared, of_own, ratio in zip(["a backlog", "live publishers"], shared, own, ratios, strict=True):
        print(f"Rows a second from {load}: {of_shared:.0f} shared, {of_own:.0f} with one tenant's own, {ratio:.2f} x")
    return bool(bench.deployment.cores) or min(ratios) >= MIN_ROW_RATIO


def quiet_row(bench: Bench) -> bool:
    """The latency counts from the publish to the commit, for the messages that were sent during the drain."""
    noisy, quiet = bench.tenants[:2]
    bench.share(enabled=False)
    backlog = bench.send([noisy] * 50, bench.options.backlog, 64)
    with connected(bench.deployment.mqtt_port, [quiet]) as connections:
        bench.share()
        rounds = pace(connections, QUIET_RATE)
        sent = 0

        def has_drained() -> bool:
            nonlocal sent
            sent = max(itertools.islice(rounds, QUIET_RATE))
            return bench.attempted_rows() >= backlog + sent - QUIET_RATE

        until("the drain", has_drained, interval_s=0)
        bench.await_rows(backlog + sent)
    drain = f"SELECT min({COMMITTED}), max({COMMITTED}) FROM readings WHERE tenant = '{noisy}'"
    first, last = bench.database.sql(drain)
    percentile = f"percentile_disc({{}}) WITHIN GROUP (ORDER BY {COMMITTED} - at)".format
    count, *latencies = bench.database.sql(
        f"SELECT count(*), {percentile(0.5)}, {percentile(0.99)} FROM readings WHERE tenant = '{quiet}' AND at < {last}"
    )
    if not count:
        raise SystemExit("the drain ended before the quiet tenant's first message; raise --backlog")
    median, p99 = latencies
    print(f"Another tenant drains {backlog} messages in {last - first:.1f} s")
    print(f"A quiet tenant's {count:.0f} messages meanwhile: median {median:.3f} s, p99 {p99:.3f} s")
    return p99 <= MAX_QUIET_P99_S


@contextlib.contextmanager
def cpu_meter(deployment: Deployment, result: list[float]) -> Iterator[None]:
    """Appends the CPU time of the edges and of the core nodes, and then the elapsed time."""

    def read() -> list[float]:
        return [sum(map(cpu_seconds, deployment.edges)), sum(map(cpu_seconds, deployment.cores)), time.monotonic()]

    before = read()
    yield
    result += [after - first for first, after in zip(before, read(), strict=True)]


def cpu_per_message(bench: Bench, tenants: list[str]) -> float:
    """The connector selects only the busy tenants. Returns the microseconds beyond the idle cost."""
    deployment = bench.deployment
    seconds = bench.options.secs
    bench.put(SHARED, tenants=tenants)
    until("the other tenants to leave", lambda: not deployment.call("GET", SHARED)["leaving_tenants"], interval_s=1)
    idle: list[float] = []
    busy: list[float] = []
    with connected(deployment.mqtt_port, tenants) as connections:
        bench.await_rows(flood(connections, 1, 1))
        bench.clear()
        time.sleep(2)
        with cpu_meter(deployment, idle):
            time.sleep(seconds / 2)
        with cpu_meter(deployment, busy):
            rounds = max(round(seconds * bench.options.rate), 1)
            count = max(itertools.islice(pace(connections, bench.options.rate), rounds))
            bench.await_rows(count)
    bench.clear()
    edges, cores = ((busy[at] - idle[at] * busy[2] / idle[2]) / count * 1e6 for at in (0, 1))
    print(
        f"{len(tenants)} busy tenants, {count / busy[2]:.0f} messages a second: {edges + cores:.0f} µs per message "
        f"({edges:.0f} on edges, {cores:.0f} on core nodes), beyond {sum(idle[:2]) / idle[2]:.2f} idle CPU cores",
        flush=True,
    )
    return edges + cores


def cpu_row(bench: Bench) -> bool:
    """Each busy tenant sends at the same rate, so a message must cost no more among many tenants than among few."""
    if not bench.deployment.cores:
        return True
    counts = sorted({min(count, len(bench.tenants)) for count in BUSY_COUNTS}, reverse=True)
    costs = [cpu_per_message(bench, bench.tenants[:count]) for count in counts]
    return max(costs) <= costs[-1]


# `idle` must precede the others that create the connector.
ROWS = {"plan": plan_row, "idle": idle_row, "rows": rows_row, "quiet": quiet_row, "cpu": cpu_row}


def parse_arguments() -> argparse.Namespace:
    parser = cli.new_parser("shared_connectors.py", __doc__)
    add = parser.add_argument
    add("--on", type=cli.names_from(TOPOLOGIES), default=TOPOLOGIES, help="default: node,cluster")
    add("--set", type=cli.names_from(list(ROWS)), default=list(ROWS), help=f"default: {','.join(ROWS)}")
    add("--tenants", type=cli.positive_integer, default=1000, help="default: 1000")
    add("--rows", type=cli.positive_integer, help=f"messages per run of `rows` (default: {NODE_ROWS} on a node)")
    add("--backlog", type=cli.positive_integer, default=1_000_000, help="messages for `quiet` (default: 1000000)")
    add("--rate", type=cli.positive_number, default=1, help="a busy tenant's messages a second in `cpu` (default: 1)")
    add("--secs", type=cli.positive_number, default=10, help="seconds of load per run of `cpu` (default: 10)")
    options = parser.parse_args()
    if options.tenants < 2:
        parser.error("--tenants must be at least 2")
    return options


def main() -> int:
    options = parse_arguments()
    binary = programs.mast()
    missed = []
    with running_postgres(options.port + 200) as database:
        columns = "id uuid PRIMARY KEY, tenant text, topic text, at float, n bigint GENERATED ALWAYS AS IDENTITY"
        database.sql(f"CREATE TABLE readings ({columns})")
        for topology in options.on:
            print(f"On a {topology}:", flush=True)
            with running(topology, binary, options.port) as deployment:
                bench = Bench(deployment, database, plans.create_tenants(deployment, options.tenants), options)
                for name in (name for name in ROWS if name in options.set):
                    bench.clear()
                    if not ROWS[name](bench):
                        missed.append(f"{name} on a {topology}")
                    sys.stdout.flush()
    if missed:
        print(f"Missed: {', '.join(missed)}")
    return int(bool(missed))


if __name__ == "__main__":
    cli.run(main)
