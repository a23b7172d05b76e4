"""Starts, stops and measures the nodes of the cluster."""

import json
import os
import re
import shutil
import signal
import subprocess
import time
from contextlib import suppress
from pathlib import Path

from network import Network

CORES = ["core1", "core2", "core3"]
EDGES = ["edge1", "edge2"]
ADMIN_PORT = 18083
NATS_PORT = 4222
TIMEOUT_SECONDS = 180
MIB = 1 << 20
LISTENER = '[auth]\nallow_anonymous = true\n[listener.main]\nbind = ["0.0.0.0"]\nport = 1883\n'


class SoakError(Exception):
    pass


class Node:
    def __init__(self, name: str, command: list[str], network: Network, directory: Path, settings: str) -> None:
        """Writes the node's configuration, which ends with `settings` in the section [cluster]."""
        self.name = name
        self.data = directory / name / "data"
        self.config = directory / name / "mast.toml"
        self._network = network
        self._log = directory / f"{name}.log"
        self._command = [*command, "-c", str(self.config)]
        self._process: subprocess.Popen[bytes] | None = None
        self.config.parent.mkdir()
        self.config.write_text(
            f'[node]\ndata_dir = "{self.data}"\nshards = 2\n'
            f'[admin]\nbind = ["127.0.0.1:{ADMIN_PORT}"]\n'
            f'[cluster]\nclient_port = {NATS_PORT}\nmax_bytes = "1GiB"\n{settings}'
        )

    def start(self) -> None:
        with self._log.open("ab") as log, self._network.inside(self.name):
            self._process = subprocess.Popen(self._command, stdout=log, stderr=log, start_new_session=True)

    def stop(self) -> None:
        assert self._process
        self._process.terminate()
        if self._process.wait(TIMEOUT_SECONDS):
            raise SoakError(f"{self.name} exited with {self._process.returncode} after SIGTERM")

    def run(self, *arguments: str, stdin: str = "", admin_token: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a command of mast on the node's host."""
        with self._network.inside(self.name):
            return subprocess.run(
                [self.program, *arguments, "-c", self.config],
                input=stdin,
                env=os.environ | {"MAST_TOKEN": admin_token},
                capture_output=True,
                text=True,
                timeout=2 * TIMEOUT_SECONDS,
                check=False,
            )

    def get(self, path: str) -> bytes:
        """The admin port's whole response."""
        with self._network.connect(self.name, ADMIN_PORT) as admin:
            admin.sendall(f"GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode())
            return admin.makefile("rb").read()

    def check_running(self) -> None:
        assert self._process
        if self._process.poll() is not None:
            raise SoakError(f"{self.name} exited with {self._process.returncode}")

    def wait_ready(self) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            self.check_running()
            with suppress(OSError):
                if self.get("/readyz").startswith(b"HTTP/1.1 200 "):
                    return
            time.sleep(0.5)
        raise SoakError(f"{self.name} was not ready within {TIMEOUT_SECONDS} s")

    def replace(self) -> None:
        """Restarts the node as Kubernetes would: at a new address, and an edge without its files."""
        self.stop()
        if self.name in EDGES:
            shutil.rmtree(self.data)
        self._network.assign_new_address(self.name)
        self.start()
        self.wait_ready()

    @property
    def program(self) -> str:
        """The binary of the node's next start."""
        return self._command[0]

    @program.setter
    def program(self, path: str) -> None:
        self._command[0] = path

    def kill(self) -> None:
        if self._process and self._process.poll() is None:
            for pid in self._pids():
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            self._process.wait()

    def _pids(self) -> list[int]:
        """mast, and a core node's nats-server."""
        assert self._process
        pids = [self._process.pid]
        for entry in filter(str.isdigit, os.listdir("/proc")):
            with suppress(OSError):
                if f"\nPPid:\t{self._process.pid}\n".encode() in Path(f"/proc/{entry}/status").read_bytes():
                    pids.append(int(entry))
        return pids

    def usage(self) -> dict[str, float]:
        descriptors = memory = disk = 0
        for pid in self._pids():
            with suppress(OSError):
                descriptors += len(os.listdir(f"/proc/{pid}/fd"))
                memory += int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
        for directory, _, files in os.walk(self.data):
            for file in files:
                with suppress(FileNotFoundError):
                    disk += Path(directory, file).stat().st_blocks * 512
        return {
            f"descriptors {self.name}": descriptors,
            f"memory MiB {self.name}": memory / MIB,
            f"disk MiB {self.name}": disk / MIB,
        }

    def keys(self) -> dict[str, float]:
        """Asks a core node for the number of subjects in each JetStream stream."""
        config = next(self.data.glob("*/nats-server.conf")).read_text()
        login = re.search(r'MAST \{.*?user: (\S+), password: "(.*?)"', config)
        if not login:
            raise SoakError(f"nats-server.conf of {self.name} has no user in the account MAST")
        connect = json.dumps({"user": login[1], "pass": login[2], "verbose": False})
        request = f"CONNECT {connect}\r\nSUB _INBOX.soak 1\r\nPUB $JS.API.STREAM.LIST _INBOX.soak 0\r\n\r\n"
        with self._network.connect(self.name, NATS_PORT) as server, server.makefile("rb") as lines:
            server.sendall(request.encode())
            for line in lines:
                if line.startswith(b"MSG") and (streams := json.loads(lines.readline()).get("streams")):
                    return {f"keys {s['config']['name']}": s["state"].get("num_subjects", 0) for s in streams}
        raise ConnectionError("JetStream listed no streams")
