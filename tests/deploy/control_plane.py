"""Installs the chart into a real Kubernetes control plane. There is no kubelet, so pods stay pending."""

import json
import secrets
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from chart import CHART, CLUSTER, COMBINED, IMAGE, Manifest, of_kind
from processes import NETWORK, attempt, create_certificate, expect, expect_failure, get, run, server, wait_for

# Accepts any fields: it stands in for the Prometheus Operator's definition.
SERVICE_MONITOR_DEFINITION = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
    "spec": {
        "group": "monitoring.coreos.com",
        "scope": "Namespaced",
        "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}},
            }
        ],
    },
}


class ControlPlane:
    def __init__(self, kubeconfig: Path) -> None:
        self._access = f"--kubeconfig={kubeconfig}"
        self._cache = f"--cache-dir={kubeconfig.parent / 'cache'}"

    def kubectl(self, *arguments: str) -> list[str]:
        return ["kubectl", self._access, self._cache, *arguments]

    def helm(self, *arguments: str) -> list[str]:
        return ["helm", self._access, *arguments]

    def create(self, manifest: Manifest, namespace: str = "default") -> None:
        run(*self.kubectl("create", "-n", namespace, "-f", "-"), stdin=json.dumps(manifest))

    def objects(self, namespace: str) -> list[Manifest]:
        kinds = "pods,services,configmaps,secrets"
        return list(json.loads(run(*self.kubectl("get", kinds, "-n", namespace, "-o", "json")))["items"])

    def upgrade(self, namespace: str, *arguments: str) -> list[str]:
        return self.helm("upgrade", "--install", "-n", namespace, "mast", str(CHART), IMAGE, *arguments)

    def install(self, namespace: str, existing: list[Manifest], *arguments: str) -> list[Manifest]:
        """Installs into a new namespace that enforces the restricted level; returns the objects, including pods."""
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace, "labels": labels}})
        for manifest in existing:
            self.create(manifest, namespace)
        run(*self.upgrade(namespace, *arguments))
        count = 5 if CLUSTER in arguments else 3 if COMBINED in arguments else 1
        wait_for(f"{count} pods in {namespace}", lambda: len(of_kind(self.objects(namespace), "Pod")) == count)
        expect_failure(attempt(*self.kubectl("run", "-n", namespace, "root", "--image=none")), "violates PodSecurity")
        return self.objects(namespace)

    def check_upgrades(self, namespace: str) -> None:
        """Upgrades a default cluster release."""

        def secret() -> object:
            return of_kind(self.objects(namespace), "Secret")["mast-cluster"]["data"]

        before = secret()
        expect_failure(attempt(*self.upgrade(namespace)), "cannot change mode")
        expect_failure(attempt(*self.upgrade(namespace, COMBINED, "--set=core.replicas=7")), "cannot raise")
        expect_failure(attempt(*self.upgrade(namespace, CLUSTER)), "set edge.enabled=true")
        run(*self.upgrade(namespace, CLUSTER, "--set=core.replicas=5,edge.enabled=true,edge.replicas=null"))
        expect_failure(attempt(*self.upgrade(namespace, CLUSTER)), "cannot lower")
        expect(secret() == before, "an upgrade changed the generated cluster secret")
        run(*self.helm("uninstall", "-n", namespace, "mast"))
        claims = run(*self.kubectl("get", "pvc", "-n", namespace, "-o", "name"))
        expect("data-mast-core-0" in claims, "uninstalling deleted the volumes")


@contextmanager
def control_plane(
    directory: Path, controllers: str = "statefulset,deployment,replicaset,serviceaccount,pvc-protection"
) -> Iterator[ControlPlane]:
    address, token = f"{NETWORK}.1", secrets.token_hex(16)
    etcd, peer, api = f"http://{address}:22379", f"http://{address}:22380", f"https://{address}:26443"
    create_certificate(directory, [address])
    ca, cert, key = (directory / name for name in ("ca.crt", "tls.crt", "tls.key"))
    (directory / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    kubeconfig = directory / "kubeconfig"
    kubeconfig.touch(0o600)
    access = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": {"server": api, "certificate-authority": str(ca)}}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    kubeconfig.write_text(json.dumps(access))

    with ExitStack() as stack:

        def start(program: str, *flags: str) -> None:
            stack.enter_context(server(directory / f"{program}.log", program, *flags))

        start(
            "etcd",
            f"--data-dir={directory / 'etcd'}",
            f"--listen-client-urls={etcd}",
            f"--advertise-client-urls={etcd}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster=default={peer}",
        )
        start(
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            f"--bind-address={address}",
            f"--advertise-address={address}",
            "--secure-port=26443",
            "--endpoint-reconciler-type=none",
            f"--tls-cert-file={cert}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={directory / 'tokens.csv'}",
            "--authorization-mode=RBAC",
            f"--service-account-issuer={api}",
            f"--service-account-key-file={cert}",
            f"--service-account-signing-key-file={key}",
            "--service-cluster-ip-range=10.0.0.0/24",
        )
        wait_for("kube-apiserver", lambda: get(f"{api}/readyz", ca, token)[0] == 200)
        start(
            "kube-controller-manager",
            f"--kubeconfig={kubeconfig}",
            f"--controllers={controllers}",
            "--leader-elect=false",
            "--secure-port=0",
        )
        plane = ControlPlane(kubeconfig)
        plane.create(SERVICE_MONITOR_DEFINITION)
        run(*plane.kubectl("wait", "--for=condition=Established", "crd/servicemonitors.monitoring.coreos.com"))
        yield plane
