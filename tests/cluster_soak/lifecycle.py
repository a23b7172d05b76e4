"""Takes a cluster through its routine operations while `mast soak` runs, with each node in its own network namespace.

The cluster grows from three nodes to five, shrinks to three, renews its certificates and rotates its token. No message
may be lost, and no alarm may be left after any of these.
"""

import argparse
import json
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from main import common_options, run
from network import Network
from nodes import CORES, LISTENER, TIMEOUT_SECONDS, Node, SoakError

ADDED = ["core4", "core5"]
ROTATION_ROUNDS = 3
STARTED = time.monotonic()


def step(title: str) -> None:
    print(f"{time.monotonic() - STARTED:4.0f} s  {title}", flush=True)


def wait_until_none(problem: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while found := problem():
        if time.monotonic() > deadline:
            raise SoakError(f"after {TIMEOUT_SECONDS} s: {found}")
        time.sleep(1)


def output(node: Node, *arguments: str, stdin: str = "", admin_token: str = "") -> str:
    result = node.run(*arguments, stdin=stdin, admin_token=admin_token)
    if result.returncode:
        raise SoakError(f"mast {' '.join(arguments)} on {node.name} exited with {result.returncode}: {result.stderr}")
    return result.stdout


def certificate_expiry(node: Node) -> bytes:
    """Of the certificate that the node has loaded."""
    found = re.search(rb"\nmast_certificate_expiry_timestamp_seconds\S*tls_cert\S* (\S+)", node.get("/metrics"))
    if not found:
        raise SoakError(f"{node.name} reports no certificate")
    return found[1]


class Checker:
    """A run of `mast soak` that lasts until `finish`."""

    def __init__(self, options: argparse.Namespace, name: str, hosts: list[str], directory: Path) -> None:
        self._name = name
        self._log = directory / f"{name}.log"
        command = [options.mast, "soak", "-h", hosts[0], "--also", ",".join(hosts[1:]), "-t", name, "--churn=15"]
        command += [f"--rate={options.rate}", "--duration=86400", "--progress"]
        with self._log.open("w") as log:
            self._process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True)

    def wait_for_progress(self) -> None:
        wait_until_none(lambda: not self._log.stat().st_size and f"{self._name} reports no progress")

    def finish(self) -> None:
        ended_early = self._process.poll() is not None
        self._process.send_signal(signal.SIGINT)
        print(f"\n{self._name}:\n{self._process.communicate(timeout=TIMEOUT_SECONDS)[0]}", end="")
        if ended_early or self._process.returncode:
            reason = self._log.read_text().strip().rpartition("\n")[2]
            raise SoakError(f"mast soak exited with {self._process.returncode}: {reason}")

    def kill(self) -> None:
        self._process.kill()


class Cluster:
    """Runs the commands of docs/cluster*.md."""

    def __init__(self, nodes: list[Node]) -> None:
        self._members = list(nodes)
        self._first = nodes[0]
        self._distribute(output(self._first, "cluster", "init", *(node.name for node in nodes)))
        self._start(nodes)
        self._admin_token = json.loads(output(self._first, "token", "reset", "--json"))["token"]

    def _admin(self, *arguments: str) -> str:
        return output(self._first, *arguments, admin_token=self._admin_token)

    def _token(self, *flags: str) -> str:
        return output(self._first, "cluster", "token", *flags)

    def _distribute(self, token: str) -> None:
        for node in self._members:
            output(node, "cluster", "join", stdin=token)

    @staticmethod
    def _start(nodes: list[Node]) -> None:
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_ready()

    def _problem(self) -> str | None:
        results = [
            self._first.run(*command, "--json", admin_token=self._admin_token)
            for command in (["cluster", "status"], ["status"])
        ]
        if failed := [result for result in results if result.returncode]:
            return failed[0].stderr + failed[0].stdout
        cluster, status = (json.loads(result.stdout) for result in results)
        states = {(node["name"], node["role"]): node["state"] for node in cluster["nodes"]}
        if states != {(node.name, role): "ready" for node in self._members for role in ("core", "edge")}:
            return f"the nodes are {states}"
        if status["alarms"] or cluster["problems"]:
            return f"the alarms are {status['alarms']}, and the problems {cluster['problems']}"
        holders = {peer["name"] for stream in cluster["streams"] for peer in stream["replicas"]}
        holders |= {stream["leader"] for stream in cluster["streams"]}
        return None if holders == {node.name for node in self._members} else f"the replicas are on {holders}"

    def wait_until_healthy(self) -> None:
        wait_until_none(self._problem)

    def add(self, nodes: list[Node]) -> None:
        self._members += nodes
        self._distribute(self._token(*(f"--add={node.name}" for node in nodes)))
        self._start(nodes)
        self._admin("cluster", "rebalance")

    def remove(self, node: Node) -> None:
        node.stop()
        self._members.remove(node)
        self._admin("cluster", "remove", node.name)
        self._admin("cluster", "rebalance")
        self._distribute(self._token(f"--remove={node.name}"))

    def renew_certificates(self) -> None:
        before = {node: certificate_expiry(node) for node in self._members}
        for node in self._members:
            (node.data / "nats/tls/node.pem").unlink()
        wait_until_none(
            lambda: [f"{node.name} has not renewed" for node, old in before.items() if certificate_expiry(node) == old]
        )

    def rotate_token(self) -> None:
        authority = self._first.data / "nats/tls/ca.pem"
        before = authority.read_text()
        [old_secret] = re.findall("[0-9a-f]{64}", self._token())
        for _ in range(ROTATION_ROUNDS):
            self._distribute(self._token("--rotate"))
            for node in self._members:
                node.stop()
                self._start([node])
        if old_secret in self._token() or before in authority.read_text():
            raise SoakError("the old secret or its CA is still accepted")

    def verify(self) -> None:
        self._admin("cluster", "verify")


def lifecycle(options: argparse.Namespace, directory: Path, stack: ExitStack) -> None:
    network = Network(CORES + ADDED, options.delay / 1000, directory)
    command = [options.mast, *(["--nats-server", options.nats_server] if options.nats_server else [])]
    nodes = {name: Node(name, command, network, directory, LISTENER) for name in CORES + ADDED}
    for node in nodes.values():
        stack.callback(node.kill)

    def check_delivery(name: str, hosts: list[str]) -> Checker:
        checker = Checker(options, name, hosts, directory)
        stack.callback(checker.kill)
        checker.wait_for_progress()
        return checker

    step("form a cluster of three")
    cluster = Cluster([nodes[name] for name in CORES])
    cluster.wait_until_healthy()
    throughout = check_delivery("throughout", CORES)

    step("grow to five")
    cluster.add([nodes[name] for name in ADDED])
    cluster.wait_until_healthy()
    # `mast soak` needs all its addresses at the start, so the new nodes get clients of their own.
    on_added_nodes = check_delivery("on-added-nodes", [*ADDED, CORES[0]])

    step("shrink to three")
    for name in reversed(ADDED):
        cluster.remove(nodes[name])
    cluster.wait_until_healthy()

    step("renew the certificates")
    cluster.renew_certificates()
    cluster.wait_until_healthy()

    step("rotate the token")
    cluster.rotate_token()
    cluster.wait_until_healthy()

    step("count the messages")
    throughout.finish()
    on_added_nodes.finish()
    cluster.verify()
    cluster.wait_until_healthy()
    step("nothing is lost, and no alarm is left")


if __name__ == "__main__":
    sys.exit(run(lifecycle, common_options(__doc__).parse_args()))
