"""Runs the chart's pods as local processes.

Arguments, environment, files and probes come from the manifests. Mount paths move into a scratch directory, and each
pod gets a loopback address, which replaces 0.0.0.0, localhost and the pod's DNS name.
"""

import base64
import json
import os
import re
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path

from chart import Manifest, of_kind
from processes import (
    NETWORK,
    attempt,
    create_certificate,
    create_crl,
    expect,
    expect_failure,
    get,
    run,
    server,
    wait_for,
)

MAST = os.environ["MAST_BIN"]
METRICS_TOKEN = "metrics-token-for-tests"
ADDRESSES = [f"{NETWORK}.{host}" for host in range(10, 40)]
UNUSED_ADDRESSES = iter(ADDRESSES)
LOGIN = ["-u", "ann", "-P", "secret"]


def create_secrets(directory: Path) -> list[Manifest]:
    """The Secrets that all-features.yaml refers to. Their files stay in `directory`."""
    create_certificate(directory, ADDRESSES)
    create_crl(directory)
    run(MAST, "passwd", "-c", "-b", directory / "passwd", "ann", "secret")
    run(MAST, "passwd", "-c", "-b", directory / "acme", "bob", "secret")
    (directory / "token").write_text(METRICS_TOKEN)
    return [
        {
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": name},
            "data": {key: base64.b64encode((directory / key).read_bytes()).decode() for key in keys},
        }
        for name, keys in {
            "test-tls": ["tls.crt", "tls.key", "ca.crt"],
            "test-files": ["passwd", "acme", "token", "ca.crl"],
        }.items()
    ]


def expand_workloads(manifests: list[Manifest]) -> list[Manifest]:
    """The pods that Kubernetes' controllers would create."""
    pods = []
    for name, workload in of_kind(manifests, "StatefulSet", "Deployment").items():
        spec = workload["spec"]
        for index in range(spec["replicas"]):
            dns = {"hostname": f"{name}-{index}", "subdomain": spec["serviceName"]} if "serviceName" in spec else {}
            identity = {"name": f"{name}-{index}", "namespace": workload["metadata"]["namespace"]}
            template = spec["template"]
            pods.append({"kind": "Pod", "metadata": template["metadata"] | identity, "spec": template["spec"] | dns})
    return pods


class LocalPod:
    def __init__(self, pod: Manifest, address: str, directory: Path, credentials: Path) -> None:
        self.name: str = pod["metadata"]["name"]
        self.role: str = pod["metadata"]["labels"]["app.kubernetes.io/component"]
        self.address = address
        self._spec = pod["spec"]
        self._container = self._spec["containers"][0]
        self._ports = {port["name"]: port["containerPort"] for port in self._container["ports"]}
        self._root = directory / self.name
        self._credentials = credentials
        self._env = {"MAST__CLUSTER__CLIENT_BIND": address, "MAST__CLUSTER__CLIENT_PORT": "24222"}
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def admin_address(self) -> str:
        return f"{self.address}:{self._ports['admin']}"

    @property
    def scheme(self) -> str:
        return str(self._container["readinessProbe"]["httpGet"]["scheme"]).lower()

    def _relocate(self, text: str) -> str:
        mounts = "|".join(re.escape(mount["mountPath"]) for mount in self._container["volumeMounts"])
        return re.sub(f"(?:{mounts})(?![\\w-])", lambda path: f"{self._root}{path[0]}", text)

    def start(self, stack: ExitStack, manifests: list[Manifest], dns: dict[str, str]) -> None:
        secrets = {
            name: {key: base64.b64decode(value).decode() for key, value in secret["data"].items()}
            for name, secret in of_kind(manifests, "Secret").items()
        }
        volumes = {volume["name"]: volume for volume in self._spec["volumes"]}
        for mount in self._container["volumeMounts"]:
            directory = Path(self._relocate(mount["mountPath"]))
            directory.mkdir(parents=True)
            volume = volumes.get(mount["name"], {})
            if "configMap" in volume:
                for key, text in of_kind(manifests, "ConfigMap")[volume["configMap"]["name"]]["data"].items():
                    for name, address in (dns | {"0.0.0.0": self.address}).items():
                        text = text.replace(name, address)
                    expect(".svc." not in text, f"{self.name} refers to a name that would not resolve:\n{text}")
                    (directory / key).write_text(self._relocate(text))
            elif "secret" in volume:
                for key, text in secrets[volume["secret"]["secretName"]].items():
                    (directory / key).write_text(text)
                    (directory / key).chmod(volume["secret"]["defaultMode"])
            elif "emptyDir" not in volume:
                # As on a new ext4 volume.
                (directory / "lost+found").mkdir()
        for variable in self._container["env"]:
            match variable:
                case {"value": value}:
                    self._env[variable["name"]] = self._relocate(value).replace("localhost", self.address)
                case {"valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}:
                    self._env[variable["name"]] = self.name
                case _:
                    reference = variable["valueFrom"]["secretKeyRef"]
                    self._env[variable["name"]] = secrets[reference["name"]][reference["key"]]
        arguments = map(self._relocate, self._container["args"])
        self._process = stack.enter_context(server(self._root / "mast.log", MAST, *arguments, env=self._env))

    def get(self, path: str, token: str = "") -> tuple[int, str]:
        return get(f"{self.scheme}://{self.admin_address}{path}", self._credentials / "ca.crt", token)

    def probe(self, name: str) -> bool:
        running = self._process and self._process.poll() is None
        expect(running, f"{self.name} exited:\n{(self._root / 'mast.log').read_text()[-2000:]}")
        request = self._container[name]["httpGet"]
        url = f"{request['scheme'].lower()}://{self.address}:{self._ports[request['port']]}{request['path']}"
        return get(url, self._credentials / "ca.crt")[0] == 200

    def wait_for_probe(self, name: str) -> None:
        wait_for(f"the {name} of {self.name}", lambda: self.probe(name))

    def exec(self, *arguments: str, token: str = "", stdin: str = "") -> str:
        """Runs an admin command as `kubectl exec` would."""
        config = self._relocate("/etc/mast/mast.toml")
        return run(MAST, *arguments, "-c", config, env=self._env | {"MAST_TOKEN": token}, stdin=stdin)

    def client(self, command: str, *arguments: str, qos: int = 1) -> list[str]:
        """A `mast pub` or `mast sub` command, over TLS if the pod offers it."""
        words = [MAST, command, "-V", "mqttv5", "-q", str(qos), "-h", self.address, *arguments]
        if "mqtts" not in self._ports:
            return [*words, "-p", str(self._ports["mqtt"])]
        for flag, name in {"--cafile": "ca.crt", "--cert": "tls.crt", "--key": "tls.key"}.items():
            words += [flag, str(self._credentials / name)]
        return [*words, "-p", str(self._ports["mqtts"])]

    def check_mutual_tls(self) -> None:
        """nats-server's greeting on the port for edges states what it requires."""
        with socket.create_connection((self.address, self._ports["leaf"]), timeout=10) as connection:
            greeting = json.loads(connection.makefile().readline().removeprefix("INFO"))
        expect(greeting.get("tls_required") and greeting.get("tls_verify"), f"{self.name} lacks mutual TLS: {greeting}")

    def check_nats_server(self) -> None:
        """A core pod's server has a memory limit, and an edge has no child process."""
        assert self._process
        threads = Path(f"/proc/{self._process.pid}/task")
        children = [pid for file in threads.glob("*/children") for pid in file.read_text().split()]
        if self.role == "edge":
            expect(not children, f"{self.name} has the child processes {children}")
            return
        (child,) = children
        variables = Path(f"/proc/{child}/environ").read_text().split("\0")
        expect(f"GOMEMLIMIT={self._env.get('GOMEMLIMIT')}" in variables, f"nats-server of {self.name} lacks GOMEMLIMIT")

    def terminate(self) -> None:
        """Sends SIGTERM and expects a clean exit within what preStop leaves of the grace period."""
        assert self._process
        delay = self._container.get("lifecycle", {}).get("preStop", {}).get("sleep", {}).get("seconds", 0)
        self._process.terminate()
        code = self._process.wait(self._spec["terminationGracePeriodSeconds"] - delay)
        expect(code == 0, f"{self.name} exited with {code} after SIGTERM")


def start_pods(stack: ExitStack, manifests: list[Manifest], directory: Path, credentials: Path) -> list[LocalPod]:
    """Starts the pods in `manifests` and waits until all are ready. They run until `stack` closes."""
    services = of_kind(manifests, "Service")
    pods, dns = [], {}
    for pod, address in zip(of_kind(manifests, "Pod").values(), UNUSED_ADDRESSES, strict=False):
        pods.append(LocalPod(pod, address, directory, credentials))
        spec = pod["spec"]
        service = services.get(spec.get("subdomain"), {}).get("spec", {})
        # Only such a Service gives a pod a DNS name before it is ready.
        if service.get("clusterIP") == "None" and service.get("publishNotReadyAddresses"):
            dns[f"{spec['hostname']}.{spec['subdomain']}.{pod['metadata']['namespace']}.svc.cluster.local"] = address
    # Edges first: a pod that is waiting for the others must pass its startup probe, or it would be restarted.
    for local in sorted(pods, key=lambda local: local.role != "edge"):
        local.start(stack, manifests, dns)
        local.wait_for_probe("startupProbe")
    for local in pods:
        local.wait_for_probe("readinessProbe")
        expect(local.probe("livenessProbe"), f"{local.name} fails its liveness probe")
    return pods


def check_delivery(publisher: LocalPod, subscriber: LocalPod) -> None:
    expect_failure(attempt(*publisher.client("pub", "-t", "alarm", "-m", "anonymous")), "uthorized")
    session = [*LOGIN, "-c", "-i", "panel", "-t", "alarm"]
    run(*subscriber.client("sub", *session, "-E"))
    run(*publisher.client("pub", *LOGIN, "-t", "alarm", "-m", "overheat"))
    received = run(*subscriber.client("sub", *session, "-C", "1"))
    expect(received == "overheat\n", f"{subscriber.name} delivered {received!r}")


def create_token(pod: LocalPod) -> str:
    return str(json.loads(pod.exec("token", "reset", "--json"))["token"])


def check_first_user(first: LocalPod, second: LocalPod) -> None:
    """The steps of docs/kubernetes.md after a default installation."""
    # Without users, mast ignores credentials and treats every client as anonymous.
    expect_failure(attempt(*first.client("pub", *LOGIN, "-t", "alarm", "-m", "early")), "uthorized")
    first.exec("user", "create", "ann", token=create_token(first), stdin="secret\n")
    login = second.client("pub", *LOGIN, "-t", "hello", "-m", "hello")
    wait_for(f"the user to reach {second.name}", lambda: attempt(*login).returncode == 0)
    check_delivery(first, second)


def check_drain(directory: Path, leaving: LocalPod, staying: LocalPod, token: str) -> None:
    """A terminating edge redirects its client, whose session resumes on the other edge."""
    session = [*LOGIN, "-c", "-i", "pump", "-t", "command"]
    log = directory / "drained-client.log"
    run(*staying.client("pub", *LOGIN, "-t", "marker", "-m", "subscribed", "-r"))
    with server(log, *leaving.client("sub", *session, "-t", "marker")):
        wait_for("the client to subscribe", lambda: "subscribed" in log.read_text())
        leaving.terminate()
        wait_for("DISCONNECT 0x9C", lambda: "another server" in log.read_text().lower())
    run(*staying.client("pub", *LOGIN, "-t", "command", "-m", "stop"))
    # The marker may be redelivered first.
    with server(log, *staying.client("sub", *LOGIN, "-c", "-i", "pump", "-t", "unused")):
        wait_for("the session to resume", lambda: "stop" in log.read_text().split())
    nodes = json.loads(staying.exec("cluster", "status", "--json", token=token))["nodes"]
    states = {node["name"]: node["state"] for node in nodes}
    expect(states.get(leaving.name) == "stopped", f"{leaving.name} did not leave the cluster: {states}")
