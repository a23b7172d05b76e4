"""Two network namespaces, joined by a link with Ethernet's segment size.

Linux sizes socket buffers by the segment size, so loopback absorbs megabytes that a broker on a real network must hold.
The namespaces have no names, and therefore disappear with their processes.
"""

import ctypes
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

BROKER_ADDRESS = "192.0.2.1"
CLIENT_ADDRESS = "192.0.2.2"
CLONE_NEWNET = 0x40000000
LIBC = ctypes.CDLL(None, use_errno=True)


def enter_new_namespace() -> int:
    if LIBC.unshare(CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "cannot create a network namespace; run as root")
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


def enter(namespace: int) -> None:
    if LIBC.setns(namespace, CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "cannot enter a network namespace")


def ip(*commands: str) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands) + "\n", text=True, check=True)


class Network:
    """Moves the calling thread to the clients' side."""

    def __init__(self) -> None:
        self.broker = enter_new_namespace()
        self.clients = enter_new_namespace()
        peer = f"name lan1 mtu 1500 netns /proc/{os.getpid()}/fd/{self.broker}"
        ip(
            f"link add name lan0 mtu 1500 type veth peer {peer}",
            f"address add {CLIENT_ADDRESS}/24 dev lan0",
            "link set lan0 up",
        )
        with self.broker_side():
            ip(f"address add {BROKER_ADDRESS}/24 dev lan1", "link set lan1 up", "link set lo up")

    @contextmanager
    def broker_side(self) -> Iterator[None]:
        enter(self.broker)
        try:
            yield
        finally:
            enter(self.clients)

    def close(self) -> None:
        os.close(self.broker)
        os.close(self.clients)
