"""Reports loss, latency, CPU and memory for a fleet with TLS, passwords, rules and persistent sessions."""

import asyncio
import asyncio.sslproto
import gc
import math
import resource
import ssl
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

import cli
import programs
from brokers import Broker, Launcher, Mast, Setup, StartError
from cluster import cpu_seconds
from credentials import password_line
from evaluation_load import PHASES, Load, LoadError, Plan
from memory import peak_resident_bytes
from scenarios import Scenario

SCENARIO = Scenario("evaluation", "Evaluation", "", listener="tls")
SPARE_FILES = 200
RULES = """\
pattern write readings/%u
pattern read commands/%u
user application
topic read readings/+
user commander
topic write commands/+
"""


@dataclass(frozen=True)
class Peer(Broker):
    passwords: Path
    rules: Path
    default_queues: bool


class Mosquitto(Peer):
    def arguments(self, setup: Setup) -> list[str]:
        certificate, key = setup.credentials.tls
        lines = ["user root", "log_type error", "set_tcp_nodelay true", "allow_anonymous false"]
        lines += ["persistence true", f"persistence_location {setup.directory}/"]
        lines += [f"password_file {self.passwords}", f"acl_file {self.rules}"]
        if not self.default_queues:
            lines += ["max_queued_messages 0", "max_inflight_messages 1000"]
        lines += [f"listener {setup.port} 127.0.0.1", f"certfile {certificate}", f"keyfile {key}"]
        return ["-c", setup.write_config(lines)]


class FlashMq(Peer):
    def arguments(self, setup: Setup) -> list[str]:
        certificate, key = setup.credentials.tls
        lines = ["quiet true", "allow_anonymous false", f"storage_dir {setup.directory}"]
        lines += [f"mosquitto_password_file {self.passwords}", f"mosquitto_acl_file {self.rules}"]
        if not self.default_queues:
            lines += ["max_qos_msg_pending_per_client 65535", f"max_qos_bytes_pending_per_client {1 << 30}"]
        lines += ["listen {", "protocol mqtt", "inet_protocol ip4", "inet4_bind_address 127.0.0.1", "tcp_nodelay true"]
        lines += [f"port {setup.port}", f"fullchain {certificate}", f"privkey {key}", "}"]
        return ["--config-file", setup.write_config(lines)]


PEERS: dict[str, type[Peer]] = {"mosquitto": Mosquitto, "flashmq": FlashMq}


def percentile_ms(seconds: list[float], percent: int) -> str:
    if not seconds:
        return "none"
    return f"{sorted(seconds)[math.ceil(len(seconds) * percent / 100) - 1] * 1000:,.1f}"


def measure(launcher: Launcher, broker: Broker, plan: Plan) -> dict[str, str]:
    """Returns the broker's column of the table."""
    column = {}
    with launcher.start(broker, SCENARIO) as running:
        pid = running.process.pid
        times = [time.monotonic()]
        cpu = [cpu_seconds(pid)]

        def finished(stage: str) -> None:
            times.append(time.monotonic())
            cpu.append(cpu_seconds(pid))
            column[f"{stage}, s"] = f"{times[-1] - times[-2]:.2f}"
            column[f"{stage}, broker CPU s"] = f"{cpu[-1] - cpu[-2]:.2f}"

        load = Load(plan, running.port, ssl.create_default_context(cafile=launcher.credentials.tls[0]))
        asyncio.run(load.run(finished))
        peak = peak_resident_bytes(pid)
    if peak is None:
        raise LoadError("the broker has exited")
    column["Peak memory, MiB"] = f"{peak / (1 << 20):.1f}"
    for name, flow in {"Readings": load.readings, "Commands": load.commands}.items():
        column[name] = f"{len(flow.due):,}"
        column[f"{name} not acknowledged"] = f"{len(flow.due) - len(flow.acknowledged):,}"
        column[f"{name} acknowledged but lost"] = f"{len(flow.acknowledged - flow.arrived.keys()):,}"
        column[f"{name} duplicated"] = f"{flow.duplicates:,}"
    column["Disconnections by the broker"] = f"{load.disconnects():,}"
    latencies = load.latencies()
    for phase in PHASES:
        for percent in (50, 99):
            column[f"Latency while {phase}, p{percent} ms"] = percentile_ms(latencies[phase], percent)
    column["Lag of the load generator, p99 ms"] = percentile_ms(load.lags, 99)
    return column


def print_table(columns: dict[str, dict[str, str]]) -> None:
    print(f"| | {' | '.join(columns)} |\n| --- |{' ---: |' * len(columns)}")
    for row in next(iter(columns.values())):
        print(f"| {row} | {' | '.join(column[row] for column in columns.values())} |")


def main() -> int:
    names = ["mast", *PEERS]
    parser = cli.new_parser("run.sh evaluation", __doc__)
    parser.add_argument("--only", type=cli.names_from(names), default=names, help=f"default: {','.join(names)}")
    parser.add_argument("--devices", type=cli.positive_integer, default=10_000, help="default: 10000")
    for flag, default, meaning in [
        ("--interval", 5, "between a device's readings"),
        ("--secs", 30, "in each of the three phases"),
        ("--quiet-secs", 15, "without progress before missing messages count as lost"),
    ]:
        parser.add_argument(flag, type=cli.positive_number, default=default, help=f"seconds {meaning} ({default})")
    parser.add_argument("--default-queues", action="store_true", help="do not raise the other brokers' queue limits")
    options = parser.parse_args()
    plan = Plan(options.devices, options.interval, options.secs, options.quiet_secs)
    if plan.devices < 2:
        parser.error("--devices must be at least 2, so that one is online and one offline")
    if plan.interval_s > plan.phase_s:
        parser.error("--interval must not exceed --secs, so that each device sends in each phase")
    # asyncio would allocate a read buffer of 256 KiB for each TLS connection.
    asyncio.sslproto.SSLProtocol.max_size = 16 << 10
    # A collection visits every connection, and that pause would count as the broker's latency.
    gc.disable()

    columns = {}
    with tempfile.TemporaryDirectory(prefix="mast-evaluation-") as directory:
        launcher = Launcher(Path(directory), options.port)
        if resource.getrlimit(resource.RLIMIT_NOFILE)[0] < plan.devices + SPARE_FILES:
            parser.error(f"--devices {plan.devices} needs a limit of {plan.devices + SPARE_FILES} open files")
        users = ["application", "commander", *(f"device{number}" for number in range(plan.devices))]
        passwords = launcher.credentials.write("fleet.passwd", "".join(map(password_line, users)))
        rules = launcher.credentials.write("fleet.acl", RULES)
        brokers: list[Broker] = []
        for name in dict.fromkeys(options.only):
            if name == "mast":
                settings = (f'auth.password_file = "{passwords}"', f'auth.acl_file = "{rules}"')
                brokers.append(Mast(name, programs.mast(), settings=settings))
            elif binary := programs.find_peer(name):
                brokers.append(PEERS[name](name, binary, passwords, rules, options.default_queues))
            else:
                parser.error(f"{name} is not installed; set {name.upper()} to its path, or leave it out with --only")
        for broker in brokers:
            gc.collect()
            print(f"running {broker.name}", file=sys.stderr)
            try:
                columns[broker.name] = measure(launcher, broker, plan)
            except* (StartError, LoadError, OSError, EOFError) as errors:
                print(f"{broker.name} failed: {errors.exceptions[0]!r}", file=sys.stderr)
    if columns:
        print_table(columns)
    return 0 if len(columns) == len(brokers) else 1


if __name__ == "__main__":
    cli.run(main)
