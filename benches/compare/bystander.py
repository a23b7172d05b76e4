"""A client that measures its PUBACK delays. It has its own process, because a fleet blocks its event loop for long."""

import asyncio
import multiprocessing
import time
from multiprocessing.connection import Connection

from device import Device

PAUSE_S = 0.05


async def _publish(port: int, pipe: Connection) -> None:
    device = Device("bystander")
    await device.connect(port, resumes=False)
    pipe.send("connected")
    delays: list[float] = []
    while not delays or not pipe.poll(PAUSE_S):
        started = time.monotonic()
        await device.publish(["bystander"])
        delays.append(time.monotonic() - started)
    await device.disconnect()
    pipe.recv()
    pipe.send(delays)


def _run(port: int, pipe: Connection) -> None:
    asyncio.run(_publish(port, pipe))


class Bystander:
    def __init__(self, port: int) -> None:
        """Returns once the client is connected."""
        self._pipe, other_end = multiprocessing.Pipe()
        multiprocessing.get_context("spawn").Process(target=_run, args=(port, other_end), daemon=True).start()
        other_end.close()
        self._pipe.recv()

    def stop(self) -> list[float]:
        """Returns the delays in seconds."""
        self._pipe.send("stop")
        return list(self._pipe.recv())
