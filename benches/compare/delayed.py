"""Measures the resident memory that each waiting delayed publish adds to a single node."""

import asyncio
import re
import tempfile
from pathlib import Path

import cli
import programs
from brokers import Launcher, Mast
from device import Device
from scenarios import SCENARIOS

SCENARIO = next(scenario for scenario in SCENARIOS if scenario.name == "p2p.q1.persistent")
WINDOW = 500
# Lets the last messages reach the index, and the allocator return its free pages.
SETTLE_S = 15
MAX_BYTES = 100


def resident_bytes(pid: int) -> int:
    match = re.search(r"^RssAnon:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
    if not match:
        raise SystemExit("the broker is not running")
    return int(match[1]) * 1024


async def bytes_per_message(port: int, pid: int, count: int) -> float:
    """The growth during the second `count` messages. The first ones also fill the store's caches."""
    device = Device("planner")
    await device.connect(port, resumes=False)
    sizes = []
    for _ in range(2):
        for start in range(0, count, WINDOW):
            numbers = range(start, min(count, start + WINDOW))
            await device.publish([f"$delayed/{86_400 + number % 3600}/lamp/{number}" for number in numbers])
        await asyncio.sleep(SETTLE_S)
        sizes.append(resident_bytes(pid))
    return (sizes[1] - sizes[0]) / count


def main() -> int:
    parser = cli.new_parser("delayed.py", __doc__)
    parser.add_argument("--count", type=cli.positive_integer, default=1_000_000, help="default: 1000000")
    options = parser.parse_args()
    broker = Mast("mast", programs.mast(), settings=("mqtt.emqx_prefixes = true",))
    with tempfile.TemporaryDirectory() as directory:
        launcher = Launcher(Path(directory), options.port)
        with launcher.start(broker, SCENARIO) as running:
            size = asyncio.run(bytes_per_message(running.port, running.process.pid, options.count))
    print(f"{options.count:,} delayed publishes: {size:.0f} bytes of memory each")
    return int(size > MAX_BYTES)


if __name__ == "__main__":
    cli.run(main)
