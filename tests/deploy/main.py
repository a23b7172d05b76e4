"""Runs the deployment checks in order. Start it through check.sh, which provides the tools."""

import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import chart
import local_pods
import metrics_reference
import monitoring
import quorum
import rollouts
from chart import ALL_FEATURES, CLUSTER, COMBINED, Manifest
from control_plane import ControlPlane, control_plane
from processes import CheckError

STARTED = time.monotonic()
WRITES_METRICS = "--write-metrics" in sys.argv
# The default values, except for ports that another broker may hold.
OTHER_PORTS = "--set=listeners.mqtt.port=21883,admin.port=28080,cluster.routePort=26222,cluster.leafPort=27422"
RELEASES = {
    "standalone": [ALL_FEATURES],
    "cluster": [ALL_FEATURES, CLUSTER],
    "combined": [ALL_FEATURES, COMBINED, "--set=edge.enabled=false"],
    "default-standalone": [OTHER_PORTS],
    "default-cluster": [OTHER_PORTS, COMBINED],
}


def step(title: str) -> None:
    print(f"[{time.monotonic() - STARTED:3.0f} s] {title}", flush=True)


def check_all_features(directory: Path, releases: dict[str, list[Manifest]], quick: bool) -> None:
    credentials = directory / "credentials"
    with ExitStack() as stack:
        step("both modes as local processes, with TLS and passwords")
        (single,) = local_pods.start_pods(stack, releases["standalone"], directory / "standalone", credentials)
        local_pods.check_delivery(single, single)
        cluster = local_pods.start_pods(stack, releases["cluster"], directory / "cluster", credentials)
        first, second = (pod for pod in cluster if pod.role == "edge")
        local_pods.check_delivery(first, second)
        for pod in cluster:
            pod.check_nats_server()

        step("every metric in the dashboard and the rules exists")
        monitoring.provoke_drop(single)
        monitoring.start_connector(stack, single)
        monitoring.create_service(single)
        monitoring.check_metrics([single, *cluster])
        monitoring.publish_unrouted(single)
        if WRITES_METRICS:
            step("write docs/metrics.md")
            metrics_reference.write([single, *cluster])
        step("docs/metrics.md is current")
        metrics_reference.check([single, *cluster])
        if not quick:
            step("dashboard queries and rules in Prometheus")
            monitoring.provoke_drop(first)
            monitoring.check_prometheus(directory, [single, *cluster], credentials / "ca.crt")

        step("drain on SIGTERM")
        local_pods.check_drain(directory, first, second, local_pods.create_token(second))
        for pod in [single, second, *(pod for pod in cluster if pod.role == "core")]:
            pod.terminate()


def check_defaults(directory: Path, name: str, manifests: list[Manifest]) -> None:
    step(f"{name}: create a token and a user, then deliver a message")
    with ExitStack() as stack:
        pods = local_pods.start_pods(stack, manifests, directory / name, directory / "credentials")
        local_pods.check_first_user(pods[0], pods[-1])
        for pod in pods:
            if pod.role == "core":
                pod.check_mutual_tls()
                pod.check_nats_server()


def check_combined(directory: Path, manifests: list[Manifest]) -> None:
    step("three identical pods with TLS and passwords, and a drain on SIGTERM")
    with ExitStack() as stack:
        first, second, _ = local_pods.start_pods(stack, manifests, directory / "combined", directory / "credentials")
        local_pods.check_delivery(first, second)
        local_pods.check_drain(directory, first, second, local_pods.create_token(second))


def check_rollouts(directory: Path, plane: ControlPlane) -> None:
    step("kube-controller-manager: no update or scaling step stops a second core node")
    rollouts.check_upgrade_with_a_core_down(plane)
    rollouts.check_scaling(plane)
    rollouts.check_failure_during_an_update(plane)
    rollouts.check_without_helm_upgrade(plane)
    rollouts.check_released_chart(plane, directory)
    rollouts.check_released_defaults(plane, directory)


def check(directory: Path, quick: bool) -> None:
    step("chart: lint, invalid values, selectors and restarts")
    chart.check_lint()
    chart.check_bad_values()
    chart.check_restarts()
    chart.check_layout(directory)
    chart.check_readiness_probes()
    chart.check_edge_kind(directory)
    chart.check_extra_volumes()
    chart.check_recovery_layout()
    rendered = {name: chart.render(*RELEASES[name]) for name in RELEASES}
    for name in ("standalone", "cluster", "combined"):
        chart.check_selectors(rendered[name])

    step("chart: memory limits, and upgrades that would stop a second core node")
    chart.check_memory_limits()
    quorum.check_refusals(directory)

    step("promtool: rules, their tests and the dashboard's queries")
    monitoring.check_rules(directory)

    secrets = local_pods.create_secrets(directory / "credentials")
    if quick:
        releases = {name: found + secrets + local_pods.expand_workloads(found) for name, found in rendered.items()}
    else:
        step("kube-apiserver: install under the restricted level, upgrade and uninstall")
        with control_plane(directory / "kubernetes") as plane:
            releases = {name: plane.install(name, secrets, *arguments) for name, arguments in RELEASES.items()}
            plane.check_upgrades("default-cluster")
            check_rollouts(directory, plane)
        check_defaults(directory, "default-standalone", releases["default-standalone"])
        check_combined(directory, releases["combined"])
    check_defaults(directory, "default-cluster", releases["default-cluster"])
    check_all_features(directory, releases, quick)


def main() -> int:
    # Unwind on SIGTERM too, so that the servers are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    directory = Path(tempfile.mkdtemp(prefix="mast-deploy-"))
    try:
        check(directory, quick=WRITES_METRICS or "--quick" in sys.argv)
    except (CheckError, subprocess.TimeoutExpired) as error:
        print(f"deploy check failed: {error}\nLogs are in {directory}", file=sys.stderr)
        return 1
    shutil.rmtree(directory)
    step("passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
