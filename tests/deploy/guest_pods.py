"""Runs the Helm chart's pods in the emulated machine. The control plane runs outside it."""

import json
from pathlib import Path

from chart import CLUSTER
from control_plane import ControlPlane, control_plane
from guest import ADDRESS, Guest
from guest_queue import Queue
from processes import expect, run, server, wait_for

KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "clusterDNS": [ADDRESS],
    "clusterDomain": "cluster.local",
    "runtimeRequestTimeout": "10m",
}
POD_NETWORK = {
    "cniVersion": "0.4.0",
    "name": "pods",
    "type": "bridge",
    "isDefaultGateway": True,
    "ipam": {"type": "host-local", "subnet": "10.88.0.0/24"},
}
# Releases up to 0.1.4 have no cluster tokens.
SECRET = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "plain"}, "stringData": {"secret": "5e" * 32}}
# One small machine holds all pods.
VALUES = [
    CLUSTER,
    "--set=cluster.secretName=plain",
    "--set=core.antiAffinity=preferred,core.minReadySeconds=5",
    "--set=core.resources.requests.cpu=100m,core.resources.requests.memory=256Mi",
    "--set=edge.resources.requests.cpu=100m,edge.resources.requests.memory=256Mi",
]


def join_node(guest: Guest, credentials: Path) -> None:
    """Starts a node named localhost, which is where the API server finds its forwarded port."""
    kubeconfig = credentials / "kubeconfig"
    guest.run(f"mkdir -p {credentials} /etc/cni/net.d /volumes/{{0,1,2}}")
    for file in (kubeconfig, credentials / "ca.crt"):
        guest.copy(file, str(file))
    guest.run("cat >/etc/cni/net.d/pods.conf", json.dumps(POD_NETWORK))
    guest.run("cat >/etc/kubelet.json", json.dumps(KUBELET))
    guest.run("cat >/etc/Corefile", f". {{\nkubernetes cluster.local {{\nkubeconfig {kubeconfig} test\n}}\n}}\n")
    access = f"--kubeconfig={kubeconfig} --hostname-override=localhost"
    guest.run(f"""
        pause=$(containerd config dump | awk -F '"' '/sandbox_image/ {{ print $2 }}')
        tar -C /usr/bin -c busybox | docker import -c 'CMD ["/busybox", "sleep", "1000d"]' - "$pause"
        docker save "$pause" | ctr -n k8s.io images import -
        iptables -P FORWARD ACCEPT
        systemd-run -u kubelet kubelet {access} --config=/etc/kubelet.json --node-ip={ADDRESS}
        systemd-run -u kube-proxy kube-proxy {access}
        systemd-run -u coredns coredns -conf /etc/Corefile""")


def create_volumes(plane: ControlPlane) -> None:
    anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    for index in range(3):
        spec = {
            "capacity": {"storage": "20Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": f"/volumes/{index}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
        }
        plane.create({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"v{index}"}, "spec": spec})


def check_chart(guest: Guest, plane: ControlPlane) -> None:
    def kubectl(*arguments: str, stdin: str = "") -> str:
        return run(*plane.kubectl("-n", "iot", *arguments), stdin=stdin)

    def wait_for_pods() -> None:
        for workload in ("statefulset/mast-core", "statefulset/mast-edge"):
            kubectl("rollout", "status", workload)
        wait_for("old pods to end", lambda: len(kubectl("get", "pods", "-o", "name").split()) == 5)

    def mast(*arguments: str, stdin: str = "") -> str:
        return kubectl("exec", "-i", "statefulset/mast-edge", "--", "/usr/bin/mast", *arguments, stdin=stdin)

    print("  install the previous release", flush=True)
    plane.install("iot", [SECRET], *VALUES, "--set=image.tag=previous")
    wait_for_pods()
    kubectl("patch", "service/mast", "-p", json.dumps({"spec": {"externalIPs": [ADDRESS]}}))
    token = json.loads(mast("token", "reset", "--json"))["token"]
    admin = kubectl("get", "service/mast-admin", "-o", "jsonpath={.spec.clusterIP}")
    guest.run(
        f"curl -sS --fail-with-body --oauth2-bearer {token} --json @- {admin}:18083/api/v1/tenants/default/users",
        json.dumps({"name": "ann", "password": "secret"}),
    )
    queue = Queue(guest.directory, 1883)

    print("  upgrade", flush=True)
    with queue.publishing():
        run(*plane.upgrade("iot", *VALUES, "--set=image.tag=current"))
        wait_for_pods()
    expect(queue.lost() == 0, "the upgrade lost messages")

    print("  delete a core pod", flush=True)
    with queue.publishing():
        kubectl("delete", "pod", "mast-core-0")
        wait_for_pods()
    expect(queue.lost() == 0, "deleting a core pod lost messages")
    mast("cluster", "verify", "--token-file", "/dev/stdin", stdin=token)


def check_pods(guest: Guest, images: dict[str, Path]) -> None:
    guest.run("systemctl start docker")
    for tag, image in images.items():
        guest.copy(image, "image.tar")
        guest.run(f"""
            name=$(ctr -n k8s.io images import image.tar | awk '/^unpacking/ {{ print $2 }}')
            ctr -n k8s.io images tag "$name" registry.example/mast:{tag}""")
    credentials = guest.directory / "kubernetes"
    scheduler = ["kube-scheduler", f"--kubeconfig={credentials}/kubeconfig", "--leader-elect=false", "--secure-port=0"]
    with (
        control_plane(credentials, controllers="*") as plane,
        server(credentials / "scheduler.log", *scheduler),
        guest.reaching(26443),
    ):
        join_node(guest, credentials)
        create_volumes(plane)
        check_chart(guest, plane)
