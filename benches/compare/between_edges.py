"""Measures the latency and CPU time of messages between two edges, beside nats-server's own MQTT cluster."""

import argparse
import sys
from dataclasses import dataclass
from pathlib import Path
from statistics import median

import programs
from cluster import CORES, Cluster, NatsCluster, running_cluster
from programs import Result
from report import cpu_us, figure, invalid_because

LOADS = {
    "QoS 0, 2,000/s": "--qos 0 --rate 2000",
    "QoS 1, 100/s": "--qos 1 --rate 100",
    "QoS 1, 2,000/s": "--qos 1 --rate 2000",
    "QoS 0, full load": "--qos 0",
    "QoS 1, full load": "--qos 1",
}


class SpreadCluster(Cluster):
    """Each edge joins its own core node. Two that chose the same one by chance would be one server closer."""

    JOINED_CORES = 1


@dataclass(frozen=True)
class Contender:
    name: str
    binary: Path
    kind: type[Cluster]


def measure(contender: Contender, mqload: Path, port: int, seconds: float, leader: int) -> dict[str, Result]:
    """Runs each load once, on one fresh cluster. The core node `leader` leads mast's log."""
    # nats-server has only MQTT 3.1.1, and stores every QoS 1 message. mast stores those for persistent sessions.
    is_nats = contender.kind is NatsCluster
    results = {}
    with running_cluster(contender.binary, port, [], contender.kind) as cluster:
        if not is_nats:
            cluster.move_log_leader(leader)
        for name, load in LOADS.items():
            if is_nats and "--rate" not in load:
                continue
            arguments = f"p2p --pairs 50 --window 40 --warmup 1 --secs {seconds} --prefix pair {load}".split()
            arguments += ["--port", str(cluster.mqtt_port(0)), "--sub-port", str(cluster.mqtt_port(1))]
            arguments += ["--pid", ",".join(map(str, cluster.pids()))]
            if is_nats:
                arguments += ["--proto", "4"]
            elif "--qos 1" in load:
                arguments += ["--sub-expiry", "600"]
            results[name] = programs.run_load(mqload, arguments, seconds + 60)
    return results


def row(load: str, broker: str, runs: list[Result]) -> str:
    cells = [load, broker, str(len(runs)), figure(median(cpu_us(run) for run in runs))]
    cells += [figure(median(run[field] for run in runs) / 1000) for field in ("p50_us", "p99_us")]
    return f"| {' | '.join(cells)} |"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mast", type=programs.executable)
    parser.add_argument("--baseline", type=programs.executable, help="another mast binary")
    parser.add_argument("--nats-server", type=programs.executable, help="also run this server's MQTT listeners")
    parser.add_argument("--passes", type=int, default=5)
    parser.add_argument("--secs", type=float, default=3)
    parser.add_argument("--port", type=int, default=28400, help="first of 50 loopback ports")
    parser.add_argument("--mqload", type=programs.executable, help="default: build it")
    arguments = parser.parse_args()
    mqload = arguments.mqload or programs.load_tools()[0]
    contenders = [Contender("mast", arguments.mast, SpreadCluster)]
    if arguments.baseline:
        contenders.append(Contender("Baseline", arguments.baseline, SpreadCluster))
    if arguments.nats_server:
        contenders.append(Contender("nats-server", arguments.nats_server, NatsCluster))

    valid: dict[str, dict[str, list[Result]]] = {load: {} for load in LOADS}
    has_failed = False
    for number in range(arguments.passes):
        # A leader on the publishers' core node saves each message a hop, so both binaries get the same one.
        leader = number % CORES
        for contender in contenders:
            for load, run in measure(contender, mqload, arguments.port, arguments.secs, leader).items():
                if problem := invalid_because(run):
                    print(f"invalid run of {contender.name} at {load}: {problem}", file=sys.stderr)
                    has_failed = True
                else:
                    valid[load].setdefault(contender.name, []).append(run)

    print("| Load | Broker | Valid runs | CPU µs per delivery | Median latency, ms | p99, ms |")
    print("| --- | --- | ---: | ---: | ---: | ---: |")
    for load, brokers in valid.items():
        for broker, runs in brokers.items():
            print(row(load, broker, runs))
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
