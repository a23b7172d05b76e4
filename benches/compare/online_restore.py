"""Measures another tenant's PUBACK delays while one tenant's queued messages are restored, and without a restore."""

import asyncio
import math
import os
import subprocess
import tempfile
import time
from pathlib import Path

import cli
import programs
from deployment import TOPOLOGIES, Deployment, running
from device import Device

TENANT = "acme"
OTHER_TENANT = "other"
# Each queue stays below the default of `offline.max_messages`.
QUEUE_LENGTH = 5000
WINDOW = 500
PUBLISHERS = 4
PAUSE_S = 0.002
REQUIRED_RATIO = 3.0
COMMAND_TIMEOUT_S = 1800


async def leave_subscribed(port: int, tenant: str, name: str, topic: str) -> None:
    device = Device(name, tenant)
    await device.connect(port, resumes=False)
    await device.subscribe(topic)
    await device.disconnect()


async def fill(port: int, messages: int) -> None:
    """Queues the messages for offline devices."""
    devices = math.ceil(messages / QUEUE_LENGTH)
    for number in range(devices):
        await leave_subscribed(port, TENANT, f"device{number}", f"to/{number}")

    async def publish(share: int) -> None:
        publisher = Device(f"publisher{share}", TENANT)
        await publisher.connect(port, resumes=False)
        for start in range(share * WINDOW, messages, PUBLISHERS * WINDOW):
            numbers = range(start, min(start + WINDOW, messages))
            await publisher.publish([f"to/{number % devices}" for number in numbers])
        await publisher.disconnect()

    await asyncio.gather(*(publish(share) for share in range(PUBLISHERS)))


async def delays_until(port: int, end: asyncio.Task[int]) -> list[float]:
    """Publishes one message at a time. It is retained, so that its PUBACK waits for the disk on a single node too."""
    device = Device("bystander", OTHER_TENANT)
    await device.connect(port, resumes=False)
    delays: list[float] = []
    while not delays or not end.done():
        started = time.monotonic()
        await device.publish(["bystander"], retain=True)
        delays.append(time.monotonic() - started)
        await asyncio.sleep(PAUSE_S)
    await device.disconnect()
    return delays


def report(label: str, delays: list[float]) -> float:
    """Returns the 99th percentile."""
    ordered = sorted(delays)
    median, p99 = (ordered[int(share * len(ordered))] for share in (0.5, 0.99))
    print(
        f"PUBACK {label}: median {median * 1000:.2f} ms, p99 {p99 * 1000:.2f} ms, "
        f"longest {ordered[-1] * 1000:.0f} ms, of {len(ordered)}",
        flush=True,
    )
    return p99


async def measure(deployment: Deployment, binary: Path, file: Path, messages: int, quiet_s: int) -> float:
    """Returns the ratio of the two percentiles."""
    # In a cluster, the edge that has the clients also loads the backup.
    address = deployment.admin_addresses[min(1, len(deployment.edges) - 1)]
    environment = os.environ | {"MAST_ADMIN": address, "MAST_TOKEN": deployment.token}

    def command(*arguments: str | Path) -> int:
        return subprocess.run([binary, *arguments], env=environment, timeout=COMMAND_TIMEOUT_S, check=True).returncode

    port = deployment.mqtt_port
    for tenant in (TENANT, OTHER_TENANT):
        deployment.call("POST", "/tenants", {"name": tenant})
    await fill(port, messages)
    command("backup", file, "--tenant", TENANT)
    without = report("without a restore", await delays_until(port, asyncio.create_task(asyncio.sleep(quiet_s, 0))))
    started = time.monotonic()
    restore = asyncio.create_task(asyncio.to_thread(command, "restore", file, "--online", "--force"))
    during = report("during the restore", await delays_until(port, restore))
    await restore
    print(f"Restored {messages} messages in {time.monotonic() - started:.1f} s")
    return during / without


def main() -> int:
    parser = cli.new_parser("online_restore.py", __doc__)
    parser.add_argument("--on", choices=TOPOLOGIES, default="node", help="default: node")
    parser.add_argument("--messages", type=cli.positive_integer, default=1_000_000, help="default: 1000000")
    parser.add_argument("--quiet", type=cli.positive_integer, default=15, help="seconds without a restore; default: 15")
    options = parser.parse_args()
    binary = programs.mast()
    with running(options.on, binary, options.port) as deployment, tempfile.TemporaryDirectory() as directory:
        file = Path(directory, f"{TENANT}.backup")
        ratio = asyncio.run(measure(deployment, binary, file, options.messages, options.quiet))
    print(f"The p99 during the restore is {ratio:.2f} times that without; at most {REQUIRED_RATIO:.0f} is required")
    return int(ratio > REQUIRED_RATIO)


if __name__ == "__main__":
    cli.run(main)
