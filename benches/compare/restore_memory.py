"""Restores a tenant with many sessions and messages into a running single node, and measures the node's peak memory."""

import asyncio
import os
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

import cli
import programs
from deployment import Deployment, running_node
from device import Device

TENANT = "acme"
OTHER_TENANT = "other"
CONCURRENT_DEVICES = 50
WINDOW = 500
PUBLISHERS = 4
PAUSE_S = 0.05
COMMAND_TIMEOUT_S = 7200
MIB = 1 << 20


@dataclass(frozen=True)
class Result:
    peak_bytes: int
    logins: int
    refusals: int


async def fill(port: int, sessions: int, filters: int, messages: int) -> None:
    """Leaves offline sessions, and divides the messages among them."""

    async def subscribe(share: int) -> None:
        for number in range(share, sessions, CONCURRENT_DEVICES):
            device = Device(f"device{number}", TENANT)
            await device.connect(port, resumes=False)
            for index in range(filters):
                await device.subscribe(f"to/{number}/{index}")
            await device.disconnect()

    async def publish(share: int) -> None:
        publisher = Device(f"publisher{share}", TENANT)
        await publisher.connect(port, resumes=False)
        for start in range(share * WINDOW, messages, PUBLISHERS * WINDOW):
            numbers = range(start, min(start + WINDOW, messages))
            await publisher.publish([f"to/{number % sessions}/0" for number in numbers])
        await publisher.disconnect()

    await asyncio.gather(*(subscribe(share) for share in range(CONCURRENT_DEVICES)))
    await asyncio.gather(*(publish(share) for share in range(PUBLISHERS)))


def peak_bytes(pid: int) -> int:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM:")) << 10


async def measure(deployment: Deployment, restore: list[str | Path]) -> Result:
    """Another tenant's client logs in and publishes again and again, until the restore has ended."""
    [pid] = deployment.edges
    # This resets the peak to the current size.
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    running = asyncio.create_task(asyncio.to_thread(command, deployment, restore))
    bystander = Device("bystander", OTHER_TENANT)
    logins = 0
    while not running.done():
        await bystander.connect(deployment.mqtt_port, resumes=False)
        await bystander.publish(["bystander"], retain=True)
        await bystander.disconnect()
        logins += 1
        await asyncio.sleep(PAUSE_S)
    await running
    return Result(peak_bytes(pid), logins, bystander.refusals)


def command(deployment: Deployment, arguments: list[str | Path]) -> None:
    environment = os.environ | {"MAST_ADMIN": deployment.admin_addresses[0], "MAST_TOKEN": deployment.token}
    subprocess.run(arguments, env=environment, timeout=COMMAND_TIMEOUT_S, check=True)


def main() -> int:
    parser = cli.new_parser("restore_memory.py", __doc__)
    parser.add_argument("--sessions", type=cli.positive_integer, default=100_000, help="default: 100000")
    parser.add_argument("--filters", type=cli.positive_integer, default=1, help="of each session; default: 1")
    parser.add_argument("--messages", type=cli.positive_integer, default=1_000_000, help="default: 1000000")
    parser.add_argument("--budget", type=cli.positive_integer, default=256, help="in MiB; default: 256")
    options = parser.parse_args()
    binary = programs.mast()
    results = []
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, f"{TENANT}.backup")
        with running_node(binary, options.port) as source:
            source.call("POST", "/tenants", {"name": TENANT})
            asyncio.run(fill(source.mqtt_port, options.sessions, options.filters, options.messages))
            command(source, [binary, "backup", file, "--tenant", TENANT])
        with running_node(binary, options.port, f'limits.memory_budget = "{options.budget}MiB"') as target:
            target.call("POST", "/tenants", {"name": OTHER_TENANT})
            for label in ("As a new tenant", "Over itself"):
                started = time.monotonic()
                result = asyncio.run(measure(target, [binary, "restore", file, "--online", "--force"]))
                print(
                    f"{label}: {result.peak_bytes / MIB:.0f} MiB at the peak, in {time.monotonic() - started:.0f} s; "
                    f"the other tenant had {result.logins} logins and {result.refusals} refusals",
                    flush=True,
                )
                results.append(result)
    print(f"At most {options.budget} MiB and no refusal are required")
    return int(any(result.peak_bytes > options.budget * MIB or result.refusals for result in results))


if __name__ == "__main__":
    cli.run(main)
