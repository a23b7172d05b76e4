"""Hosts with their own names and network namespaces, joined by a router that delays packets.

The router uses TUN devices, because not every kernel has netem. The namespaces have no names and no link to the
machine's network, so they vanish with their processes.
"""

import ctypes
import fcntl
import os
import select
import socket
import struct
import subprocess
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

LIBC = ctypes.CDLL(None, use_errno=True)
CLONE_NEWNS = 0x00020000
CLONE_NEWUTS = 0x04000000
CLONE_NEWNET = 0x40000000
# What each host has to itself, by the name in /proc/PID/ns.
NAMESPACES = {"net": CLONE_NEWNET, "uts": CLONE_NEWUTS}
TUNSETIFF = 0x400454CA
IFF_TUN_NO_PI = 0x1001
MTU = 9000
MAX_QUEUED_PACKETS = 10_000
CLIENTS = "clients"


def check_call(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), "cannot create or enter a namespace; run as root")


def ip(*commands: str) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands) + "\n", text=True, check=True)


class Network:
    """Moves the caller to the clients' namespace. Host number n has an address in 10.74.n.0/24."""

    def __init__(self, nodes: list[str], delay: float, directory: Path) -> None:
        self._names = [*nodes, CLIENTS]
        self._delay = delay
        self._moves = dict.fromkeys(self._names, 0)
        self._namespaces: dict[str, dict[str, int]] = {}
        self._devices: list[int] = []
        self._hosts = directory / "hosts"
        self._hosts.touch()
        check_call(LIBC.unshare(CLONE_NEWNS))
        subprocess.run(["mount", "--make-rprivate", "/"], check=True)
        subprocess.run(["mount", "--bind", self._hosts, "/etc/hosts"], check=True)
        for name in self._names:
            check_call(LIBC.unshare(CLONE_NEWNET | CLONE_NEWUTS))
            socket.sethostname(name)
            self._namespaces[name] = {kind: os.open(f"/proc/thread-self/ns/{kind}", os.O_RDONLY) for kind in NAMESPACES}
            device = os.open("/dev/net/tun", os.O_RDWR)
            fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"lan", IFF_TUN_NO_PI))
            self._devices.append(device)
            ip("link set lo up", f"link set lan mtu {MTU} up")
        for name in self._names:
            self.assign_new_address(name)
        threading.Thread(target=self._route, daemon=True).start()

    def _enter(self, name: str) -> None:
        for kind, descriptor in self._namespaces[name].items():
            check_call(LIBC.setns(descriptor, NAMESPACES[kind]))

    @contextmanager
    def inside(self, name: str) -> Iterator[None]:
        self._enter(name)
        try:
            yield
        finally:
            self._enter(CLIENTS)

    def connect(self, name: str, port: int) -> socket.socket:
        """Connects to a port on a node's loopback address."""
        with self.inside(name):
            return socket.create_connection(("127.0.0.1", port), timeout=10)

    def address(self, name: str) -> str:
        return f"10.74.{self._names.index(name)}.{100 + self._moves[name] % 150}"

    def assign_new_address(self, name: str) -> None:
        self._moves[name] += 1
        with self.inside(name):
            ip("address flush dev lan", f"address add {self.address(name)}/16 dev lan")
        # All addresses are equally long, so the file needs no truncation, which a resolver could see.
        with self._hosts.open("r+") as hosts:
            hosts.write("127.0.0.1 localhost\n" + "".join(f"{self.address(host)} {host}\n" for host in self._names))

    def _route(self) -> None:
        queue: deque[tuple[float, bytes]] = deque(maxlen=MAX_QUEUED_PACKETS)
        while True:
            wait = max(0.0, queue[0][0] - time.monotonic()) if queue else None
            for device in select.select(self._devices, [], [], wait)[0]:
                packet = os.read(device, MTU)
                if packet[0] >> 4 == 4:
                    queue.append((time.monotonic() + self._delay, packet))
            while queue and queue[0][0] <= time.monotonic():
                packet = queue.popleft()[1]
                # Byte 18 is the third of the destination address. An undeliverable packet is dropped.
                with suppress(OSError, IndexError):
                    os.write(self._devices[packet[18]], packet)
