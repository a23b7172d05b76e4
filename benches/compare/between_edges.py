"""Measures the latency and CPU time of messages between two edges, beside nats-server's own MQTT cluster."""

import argparse
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from statistics import median

import programs
from cluster import CORES, Cluster, CombinedCluster, NatsCluster, running_cluster
from programs import Result
from report import cpu_us, figure, invalid_because


@dataclass(frozen=True)
class Load:
    title: str
    options: str
    is_persistent: bool = False


LOADS = {
    "qos0-paced": Load("QoS 0, 2,000/s", "--qos 0 --rate 2000"),
    "clean-paced": Load("QoS 1, clean sessions, 2,000/s", "--qos 1 --rate 2000"),
    "stored-slow": Load("QoS 1, 100/s", "--qos 1 --rate 100", is_persistent=True),
    "stored-paced": Load("QoS 1, 2,000/s", "--qos 1 --rate 2000", is_persistent=True),
    "qos0": Load("QoS 0, full load", "--qos 0"),
    "stored": Load("QoS 1, full load", "--qos 1", is_persistent=True),
    # It leaves the cluster without a node, so it is the last.
    "gap": Load("QoS 1, 200/s, while a node dies", "--qos 1 --rate 200", is_persistent=True),
}
DEFAULT_LOADS = ["qos0-paced", "stored-slow", "stored-paced", "qos0", "stored"]
# The core node that serves neither the publishers nor the subscribers.
VICTIM = 2
# The log grows by this many entries in the first one or two seconds of the load "gap".
ENTRIES_BEFORE_CRASH = 400
GAP_TIMING = "--warmup 0.5 --secs 7"


class SpreadCluster(Cluster):
    """Each edge joins its own core node. Two that chose the same one by chance would be one server closer."""

    JOINED_CORES = 1


@dataclass(frozen=True)
class Contender:
    name: str
    binary: Path
    kind: type[Cluster]


def load_arguments(cluster: Cluster, load: Load, timing: str, pids: list[int]) -> list[str]:
    arguments = f"p2p --pairs 50 --window 40 --prefix pair {timing} {load.options}".split()
    arguments += ["--port", str(cluster.mqtt_port(0)), "--sub-port", str(cluster.mqtt_port(1))]
    arguments += ["--pid", ",".join(map(str, pids))]
    # nats-server has only MQTT 3.1.1, and stores every QoS 1 message. mast stores those for persistent sessions.
    if isinstance(cluster, NatsCluster):
        arguments += ["--proto", "4"]
    elif load.is_persistent:
        arguments += ["--sub-expiry", "600"]
    return arguments


def run_with_crash(cluster: Cluster, mqload: Path) -> Result:
    """Kills a node that leads no partition. The highest latency is then the gap in the deliveries."""
    victims = cluster.pids_of(VICTIM)
    survivors = [pid for pid in cluster.pids() if pid not in victims]
    crash_at = cluster.log_end() + ENTRIES_BEFORE_CRASH
    with ThreadPoolExecutor() as pool:
        run = pool.submit(programs.run_load, mqload, load_arguments(cluster, LOADS["gap"], GAP_TIMING, survivors), 70)
        while cluster.log_end() < crash_at:
            if run.done():
                return {"error": "the load ended before the crash"} | run.result()
            time.sleep(0.2)
        cluster.crash(VICTIM)
        return run.result()


def measure(contender: Contender, arguments: argparse.Namespace, leader: int) -> dict[str, Result]:
    """Runs each load once, on one fresh cluster. The core node `leader` leads mast's log."""
    is_nats = contender.kind is NatsCluster
    results = {}
    with running_cluster(contender.binary, arguments.port, [], contender.kind) as cluster:
        if not is_nats:
            cluster.move_log_leader(leader)
        for name, load in LOADS.items():
            if name not in arguments.loads or (is_nats and (name == "gap" or "--rate" not in load.options)):
                continue
            if name == "gap":
                cluster.move_log_leader(leader % VICTIM)
                results[name] = run_with_crash(cluster, arguments.mqload)
            else:
                words = load_arguments(cluster, load, f"--warmup 1 --secs {arguments.secs}", cluster.pids())
                results[name] = programs.run_load(arguments.mqload, words, arguments.secs + 60)
    return results


def row(load: str, broker: str, runs: dict[int, Result], baseline: dict[int, Result]) -> str:
    """The runs are keyed by their pass."""
    ratios = [cpu_us(run) / cpu_us(baseline[number]) for number, run in runs.items() if number in baseline]
    cells = [load, broker, str(len(runs)), figure(median(cpu_us(run) for run in runs.values()))]
    cells += [f"{median(ratios):.2f}" if ratios else ""]
    cells += [figure(median(run[field] for run in runs.values()) / 1000) for field in ("p50_us", "p99_us")]
    cells += [", ".join(figure(run["max_us"] / 1000) for run in runs.values())]
    return f"| {' | '.join(cells)} |"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mast", type=programs.executable)
    parser.add_argument("--baseline", type=programs.executable, help="another mast binary")
    parser.add_argument("--nats-server", type=programs.executable, help="also run this server's MQTT listeners")
    parser.add_argument("--combined", action="store_true", help="three core,edge nodes instead of separate edges")
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=DEFAULT_LOADS)
    parser.add_argument("--passes", type=int, default=5)
    parser.add_argument("--secs", type=float, default=3)
    parser.add_argument("--port", type=int, default=28400, help="first of 50 loopback ports")
    parser.add_argument("--mqload", type=programs.executable, help="default: build it")
    arguments = parser.parse_args()
    arguments.mqload = arguments.mqload or programs.load_tools()[0]
    kind = CombinedCluster if arguments.combined else SpreadCluster
    contenders = [Contender("mast", arguments.mast, kind)]
    if arguments.baseline:
        contenders.append(Contender("Baseline", arguments.baseline, kind))
    if arguments.nats_server:
        contenders.append(Contender("nats-server", arguments.nats_server, NatsCluster))

    valid: dict[str, dict[str, dict[int, Result]]] = {load: {} for load in LOADS}
    has_failed = False
    for number in range(arguments.passes):
        # A leader on the publishers' core node saves each message a hop, so both binaries get the same one.
        leader = number % CORES
        for contender in contenders:
            for load, run in measure(contender, arguments, leader).items():
                if problem := invalid_because(run):
                    print(f"invalid run of {contender.name} at {load}: {problem}", file=sys.stderr)
                    has_failed = True
                else:
                    valid[load].setdefault(contender.name, {})[number] = run

    latencies = "Median latency, ms | p99, ms | Highest of each run, ms"
    print(f"| Load | Broker | Valid runs | CPU µs per delivery | Against the baseline | {latencies} |")
    print("| --- | --- | ---: | ---: | ---: | ---: | ---: | ---: |")
    for load, brokers in valid.items():
        for broker, runs in brokers.items():
            print(row(LOADS[load].title, broker, runs, brokers.get("Baseline", {})))
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
