"""Measures what each job of a fleet costs a cluster, per device. All devices do a job at once."""

import argparse
import asyncio
import json
import resource
import statistics
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from bystander import Bystander
from cluster import (
    CORES,
    EDGES,
    SECRET_FILE,
    Cluster,
    NatsCluster,
    Usage,
    running_cluster,
)
from device import Device

JOB_TIMEOUT_S = 600
BROADCASTS = 5
TRIMS = 4
# Enough for their filters to be widened to `dev/+/cmd`.
NEIGHBOURS = 50
# More than a consumer has filters for.
IDLE_TENANTS = 300
FOREIGN_ROUNDS = 10
TRIM_SETTING = 'cluster.trim_interval = "3s"'
COMMAND_BURST = 64
# Longer than the interval at which delivery progress is saved.
QUIET_S = 1.3
# An idle cluster renews leases and writes fences.
IDLE_WRITES = 30


class Fleet:
    """Devices that take commands on `dev/<id>/cmd`. A service on the third edge sends them."""

    def __init__(self, cluster: Cluster, size: int) -> None:
        self._cluster = cluster
        self._devices = [Device(f"d{number}") for number in range(size)]
        self._service = Device("service")

    async def _each(self, action: Callable[[Device], Awaitable[None]]) -> None:
        await asyncio.gather(*map(action, self._devices))

    async def _settled_usage(self) -> Usage:
        previous = self._cluster.usage()
        while True:
            await asyncio.sleep(QUIET_S)
            current = self._cluster.usage()
            if current.writes - previous.writes <= IDLE_WRITES:
                return current
            previous = current

    async def _measure(self, name: str, job: Awaitable[str | None], repeats: int = 1, *, has_cpu: bool = True) -> None:
        before = self._cluster.usage()
        started = time.monotonic()
        remark = await asyncio.wait_for(job, JOB_TIMEOUT_S)
        seconds = time.monotonic() - started
        after = await asyncio.wait_for(self._settled_usage(), JOB_TIMEOUT_S)
        count = len(self._devices) * repeats
        cells = [
            name,
            f"{(after.writes - before.writes) / count:.2f}",
            f"{(after.messages - before.messages) / count:.1f}",
            f"{(after.received_bytes - before.received_bytes) / count / 1000:.1f}",
            f"{(after.core_cpu_s - before.core_cpu_s) / count * 1000:.2f}",
            f"{(after.edge_cpu_s - before.edge_cpu_s) / count * 1000:.2f}" if has_cpu else "-",
            f"{seconds:.1f}",
            remark or "",
        ]
        print("|", " | ".join(cells), "|", flush=True)

    async def _connect(self, edge: int, *, resumes: bool) -> None:
        await self._each(lambda device: device.connect(self._cluster.mqtt_port(edge), resumes=resumes))

    async def _subscribe(self) -> None:
        await self._each(lambda device: device.subscribe(f"dev/{device.name}/cmd"))

    async def _report(self, *, retain: bool) -> None:
        await self._each(lambda device: device.publish([f"dev/{device.name}/state"], retain=retain))

    async def _queue_commands(self) -> None:
        topics = [f"dev/{device.name}/cmd" for device in self._devices]
        for first in range(0, len(topics), COMMAND_BURST):
            await self._service.publish(topics[first : first + COMMAND_BURST])

    async def _broadcast(self) -> None:
        for _ in range(BROADCASTS):
            await asyncio.gather(self._service.publish(["all"]), self._each(Device.receive), asyncio.sleep(1))

    async def _command_online(self) -> None:
        await asyncio.gather(self._queue_commands(), self._each(Device.receive))

    async def _foreign_share(self, traffic: Callable[[], Awaitable[None]]) -> str:
        """The bytes that the first edge receives of the traffic for the second, from its start and once it is steady."""
        shares = []
        for _ in range(2):
            before = [self._cluster.sent_to_edge(edge) for edge in (0, 1)]
            for _ in range(FOREIGN_ROUNDS):
                await asyncio.gather(traffic(), asyncio.sleep(1))
            other, own = (self._cluster.sent_to_edge(edge) - before[edge] for edge in (0, 1))
            shares.append(f"{other / own:.0%}")
        return f"another edge received {shares[0]} of the bytes in {FOREIGN_ROUNDS} rounds, and then {shares[1]}"

    async def run_foreign_commands(self) -> None:
        await self._service.connect(self._cluster.mqtt_port(2), resumes=False)
        await self._connect(1, resumes=False)
        await self._subscribe()
        neighbours = [Device(f"n{number}") for number in range(NEIGHBOURS)]
        for device in neighbours:
            await device.connect(self._cluster.mqtt_port(0), resumes=False)
            await device.subscribe(f"dev/{device.name}/cmd")
        print(f"Commands for {len(self._devices)} devices: {await self._foreign_share(self._command_online)}")

    async def run_foreign_tenants(self) -> None:
        """Each tenant has a device. Those of the busy tenants are on the second edge, and get commands from the third."""

        async def connect(name: str, edge: int, tenants: range) -> None:
            self._devices = [Device(name, tenant=f"t{number}") for number in tenants]
            await self._connect(edge, resumes=False)

        size = len(self._devices)
        await connect("service", 2, range(size))
        services = self._devices
        await connect("device", 0, range(size, size + IDLE_TENANTS))
        await self._subscribe()
        idle = self._devices
        await connect("device", 1, range(size))
        await self._subscribe()

        async def traffic() -> None:
            await asyncio.gather(*(service.publish(["dev/device/cmd"]) for service in services))
            await self._each(Device.receive)

        print(f"Commands in {size} tenants, beside {len(idle)} idle ones: {await self._foreign_share(traffic)}")

    async def _storm(self, edge: int) -> str:
        """Moves the devices to an edge on which another client keeps publishing."""
        port = self._cluster.mqtt_port(edge)
        bystander = Bystander(port)

        async def resume(device: Device) -> None:
            await device.connect(port, resumes=True)
            await device.receive()

        earlier_refusals = sum(device.refusals for device in self._devices)
        await self._each(resume)
        delays = bystander.stop()
        refusals = sum(device.refusals for device in self._devices) - earlier_refusals
        return f"{refusals} refusals; another client's PUBACK p99 {sorted(delays)[len(delays) * 99 // 100]:.2f} s"

    async def _trim_cpu(self) -> float:
        """The core nodes' CPU time until the next trim has ended, less that of their typical idle interval."""
        start = self._cluster.log_start()
        await self._service.publish(["dev/d0/cmd"])
        intervals = []
        while self._cluster.log_start() == start:
            before = self._cluster.cpu(range(CORES))
            await asyncio.sleep(0.5)
            intervals.append(self._cluster.cpu(range(CORES)) - before)
        return sum(intervals) - statistics.median_low(intervals) * len(intervals)

    async def run_trims(self) -> None:
        await self._service.connect(self._cluster.mqtt_port(2), resumes=False)
        await self._connect(0, resumes=False)
        await self._subscribe()
        await self._each(Device.disconnect)
        # The first two trims read the new sessions.
        costs = [await asyncio.wait_for(self._trim_cpu(), JOB_TIMEOUT_S) for _ in range(2 + TRIMS)][2:]
        print(f"A trim beside {len(self._devices)} unchanged sessions: {statistics.median(costs) * 1000:.0f} CPU ms")

    async def run_turns(self, stored: int) -> None:
        """Creates sessions on each edge in turn, and then moves the first ones."""
        first = self._devices
        size = len(first)
        for turn, start in enumerate(range(0, stored, size)):
            self._devices = [Device(f"d{number}") for number in range(start, start + size)]
            await self._measure(f"Create, beside {start}", self._create(turn % EDGES))
        self._devices = first
        await self._service.connect(self._cluster.mqtt_port(2), resumes=False)
        await self._measure("Queue a command", self._queue_commands())
        await self._measure("Resume on another edge", self._storm(1))

    async def _create(self, edge: int) -> str:
        await self._connect(edge, resumes=False)
        await self._subscribe()
        await self._each(Device.disconnect)
        return f"MiB by node: {[self._cluster.memory(node) >> 20 for node in range(CORES + EDGES)]}"

    async def run(self, *, storm_only: bool) -> None:
        print(f"| Per device, of {len(self._devices)} | Writes | Messages | kB | Core ms | Edge ms | Seconds | |")
        print("| --- | ---: | ---: | ---: | ---: | ---: | ---: | --- |")
        await self._service.connect(self._cluster.mqtt_port(2), resumes=False)
        await self._measure("First connect", self._connect(0, resumes=False))
        await self._measure("Subscribe", self._subscribe())
        await self._measure("Disconnect", self._each(Device.disconnect))
        await self._measure("Queue a command", self._queue_commands())
        await self._measure("Resume on another edge", self._storm(1))
        if storm_only:
            return
        await self._measure("Unchanged subscribe", self._subscribe())
        await self._measure("Command while connected", self._command_online())
        await self._measure("QoS 1 publish", self._report(retain=False))
        await self._measure("Retained update", self._report(retain=True))
        await self._measure("Subscribe to a broadcast", self._each(lambda device: device.subscribe("all")))
        await self._measure("Broadcast each second", self._broadcast(), BROADCASTS)
        await self._measure("Disconnect", self._each(Device.disconnect))
        await self._measure("Resume on the same edge", self._connect(1, resumes=True))
        await self._measure("Disconnect", self._each(Device.disconnect))
        # The CPU time of the process that stops is lost.
        await self._measure("Restart their edge", asyncio.to_thread(self._cluster.restart_edge, 1), has_cpu=False)


def tenant_settings(count: int) -> list[str]:
    names = json.dumps(["default", *(f"t{number}" for number in range(count))])
    tokens = ['jwt.algorithms = ["HS256"]', 'jwt.audience = ["*"]', f'jwt.secret_file = "{SECRET_FILE}"']
    return [f"tenants.names = {names}", *tokens]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mast", type=Path, help="the binary")
    parser.add_argument("--devices", type=int, nargs="+", default=[1000, 10_000], help="the sizes of the fleet")
    parser.add_argument("--storm-only", action="store_true", help="stop after the move to another edge")
    parser.add_argument("--trims", action="store_true", help="measure only the trim of one message")
    parser.add_argument("--foreign", choices=["commands", "tenants"], help="measure only what another edge receives")
    parser.add_argument("--nats-server", action="store_true", help="the binary is nats-server; implies --storm-only")
    parser.add_argument("--stored", type=int, help="create this many sessions, with --devices connected at a time")
    parser.add_argument("--setting", action="append", default=[], help="a line of the edges' configuration")
    parser.add_argument("--port", type=int, default=28400, help="the first of 50 loopback ports")
    arguments = parser.parse_args()
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))
    if not all(0 < size < open_files - 100 for size in arguments.devices):
        parser.error(f"--devices must be positive, and below the limit of {open_files} open files")
    settings = [*arguments.setting, TRIM_SETTING] if arguments.trims else arguments.setting
    kind = NatsCluster if arguments.nats_server else Cluster
    for size in arguments.devices:
        tenants = tenant_settings(size + IDLE_TENANTS) if arguments.foreign == "tenants" else []
        with running_cluster(arguments.mast.resolve(), arguments.port, settings + tenants, kind) as cluster:
            fleet = Fleet(cluster, size)
            if arguments.trims:
                asyncio.run(fleet.run_trims())
            elif arguments.foreign:
                asyncio.run(fleet.run_foreign_tenants() if tenants else fleet.run_foreign_commands())
            elif arguments.stored:
                asyncio.run(fleet.run_turns(arguments.stored))
            else:
                asyncio.run(fleet.run(storm_only=arguments.storm_only or arguments.nats_server))


if __name__ == "__main__":
    main()
