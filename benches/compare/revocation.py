"""Withdraws one login among many connected clients, and checks that a change disconnects nobody else."""

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import cli
import programs
from credentials import PASSWORD, password_line
from deployment import Deployment, running_node
from device import Device
from local_connector import cpu_seconds
from report import markdown

TENANT = "/tenants/default"
PARALLEL_LOGINS = 128
# docs/identity.md promises that a withdrawn login ends within this time, so each change is watched that long.
LIMIT_S = 5


@dataclass(frozen=True)
class Outcome:
    change: str
    cpu_s: float
    others_ended: int
    has_victim: bool
    # None if the victim is still connected.
    victim_s: float | None

    @property
    def passes(self) -> bool:
        is_in_time = self.victim_s is not None and self.victim_s <= LIMIT_S
        return self.others_ended == 0 and (is_in_time or not self.has_victim)

    def row(self) -> list[str]:
        victim = "never" if self.victim_s is None else f"{self.victim_s * 1000:,.0f}"
        cpu_ms = f"{self.cpu_s * 1000:,.0f}"
        return [self.change, victim if self.has_victim else "–", cpu_ms, f"{self.others_ended:,}"]


class Clients:
    """One connection for each user."""

    def __init__(self, node: Deployment) -> None:
        self._node = node
        # Each returns the time at which its connection has ended.
        self._watchers: dict[str, asyncio.Task[float]] = {}

    async def connect(self, names: list[str]) -> None:
        async def watch(device: Device) -> float:
            await device.closed()
            return time.monotonic()

        async def connect_each(share: list[str]) -> None:
            for name in share:
                device = Device(name, password=PASSWORD)
                await device.connect(self._node.mqtt_port, resumes=False)
                self._watchers[name] = asyncio.create_task(watch(device))

        async with asyncio.timeout(600):
            await asyncio.gather(*(connect_each(names[at::PARALLEL_LOGINS]) for at in range(PARALLEL_LOGINS)))

    async def measure(self, title: str, change: Callable[[], object], victim: str | None = None) -> Outcome:
        """Waits beyond the limit while the broker is busy, because it may still be checking logins."""
        [pid] = self._node.edges
        cpu_before = cpu_seconds(pid)
        start = time.monotonic()
        await asyncio.to_thread(change)
        await asyncio.sleep(LIMIT_S - 1)
        for _ in range(60):
            cpu = cpu_seconds(pid)
            await asyncio.sleep(1)
            if cpu_seconds(pid) - cpu < 0.2:
                break
        cpu_s = cpu_seconds(pid) - cpu_before
        ended = {name: self._watchers.pop(name).result() for name, task in list(self._watchers.items()) if task.done()}
        victim_s = ended.pop(victim) - start if victim in ended else None
        return Outcome(title, cpu_s, len(ended), victim is not None, victim_s)


def password_file(names: list[str]) -> list[str]:
    """Its lines, with new salts at each call."""
    return [password_line(name) for name in names]


async def stored_users(node: Deployment, names: list[str]) -> list[Outcome]:
    rows = "".join(line.replace(":", ",", 1) for line in password_file(names))
    node.call("POST", f"{TENANT}/user-import", {"csv": f"name,hash\n{rows}"})
    clients = Clients(node)
    await clients.connect(names)
    victim = names[len(names) // 2]
    return [
        await clients.measure("None", lambda: None),
        await clients.measure("Delete a stored user", lambda: node.call("DELETE", f"{TENANT}/users/{victim}"), victim),
    ]


async def file_users(node: Deployment, names: list[str], path: Path) -> list[Outcome]:
    clients = Clients(node)
    await clients.connect(names)

    async def reload(title: str, lines: list[str], victim: str | None = None) -> Outcome:
        path.write_text("".join(lines))
        return await clients.measure(title, lambda: node.call("POST", "/reload"), victim)

    lines = path.read_text().splitlines(keepends=True)
    return [
        await reload("Reload an unchanged password file", lines),
        await reload("Remove a user from the file", lines[1:], names[0]),
        await reload("Give every user a new salt", password_file(names[1:])),
        await reload("New salts, and remove a user", password_file(names[1:-1]), names[-1]),
    ]


def main() -> int:
    parser = cli.new_parser("revocation.py", __doc__)
    parser.add_argument("--clients", type=cli.positive_integer, default=10_000, help="default: 10000")
    options = parser.parse_args()
    if options.clients < 3:
        parser.error("--clients must be at least 3")
    names = [f"device{number}" for number in range(options.clients)]
    mast = programs.mast()
    with running_node(mast, options.port) as node:
        outcomes = asyncio.run(stored_users(node, names))
    with TemporaryDirectory() as directory:
        path = Path(directory, "passwd")
        path.touch(0o600)
        path.write_text("".join(password_file(names)))
        with running_node(mast, options.port, f'auth.password_file = "{path}"') as node:
            outcomes += asyncio.run(file_users(node, names, path))
    header = [f"Change, with {options.clients:,} clients", "Its client ends after, ms", "CPU ms", "Others disconnected"]
    print(*markdown([header, ["---", *["---:"] * 3], *(outcome.row() for outcome in outcomes)]), sep="\n")
    return int(not all(outcome.passes for outcome in outcomes))


if __name__ == "__main__":
    cli.run(main)
