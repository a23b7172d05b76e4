"""Publishes numbers for an offline device, and finds those that it does not get."""

import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from processes import attempt, run, server, wait_for

LOGIN = ["-h", "127.0.0.1", "-V", "5", "-u", "ann", "-P", "secret", "-q", "1", "-t", "commands"]
DEVICE = ["mosquitto_sub", *LOGIN, "-c", "-i", "device"]
# Fewer than an offline queue holds.
MAX_MESSAGES = 9000


class Queue:
    def __init__(self, directory: Path, port: int) -> None:
        self._log = directory / f"client-{port}.log"
        self._port = ["-p", str(port)]
        self._round = 0
        self.acknowledged: set[str] = set()
        wait_for("the subscription", lambda: attempt(*DEVICE, *self._port, "-E").returncode == 0)

    def _acknowledgements(self) -> list[str]:
        return re.findall(r"PUBACK \(Mid: (\d+), RC:(?:0|16)\)", self._log.read_text())

    @contextmanager
    def publishing(self) -> Iterator[None]:
        """Publishes five messages a second during the block, which starts after 100 acknowledgements."""
        self._round += 1
        script = f"for n in $(seq {MAX_MESSAGES}); do echo {self._round}.$n; sleep 0.2; done"
        command = ["stdbuf", "-oL", "mosquitto_pub", *LOGIN, *self._port, "-l", "-d"]
        with self._log.open("wb") as log, subprocess.Popen(["sh", "-c", script], stdout=subprocess.PIPE) as numbers:
            publisher = subprocess.Popen(command, stdin=numbers.stdout, stdout=log, stderr=log)
            try:
                wait_for("acknowledgements", lambda: len(self._acknowledgements()) >= 100)
                yield
            finally:
                publisher.kill()
                publisher.wait()
        # Packet IDs count the lines.
        self.acknowledged = {f"{self._round}.{number}" for number in self._acknowledgements()}

    def lost(self) -> int:
        """Empties the queue, and returns how many of the latest acknowledged messages it lacked."""
        self._wait_for_broker()
        marker = f"end.{self._round}"
        with server(self._log, "stdbuf", "-oL", *DEVICE, *self._port, "-d"):
            wait_for("the subscription", lambda: "SUBACK" in self._log.read_text())
            run("mosquitto_pub", *LOGIN, *self._port, "-m", marker)
            wait_for("the end of the queue", lambda: marker in self._log.read_text())
        lost = len(self.acknowledged - set(self._log.read_text().splitlines()))
        print(f"  port {self._port[1]}: lost {lost} of {len(self.acknowledged)} acknowledged messages", flush=True)
        return lost

    def _wait_for_broker(self) -> None:
        command = ["mosquitto_pub", *LOGIN, *self._port, "-m", "probe", "-d"]
        wait_for("an acknowledgement", lambda: re.search(r"RC:(0|16)\)", attempt(*command).stdout))
