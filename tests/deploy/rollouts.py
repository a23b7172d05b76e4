"""Updates and scales core nodes under the real StatefulSet controller, setting pod status in place of a kubelet."""

import json
import time
import tomllib
from pathlib import Path

from chart import CHART, COMBINED, IMAGE, ROOT, Manifest, of_kind
from control_plane import ControlPlane
from processes import attempt, expect, expect_failure, run, wait_for
from quorum import NOT_READY, NOT_REMOVED, RESTARTING

# The first release with a chart. Its chart has none of the checks.
RELEASED = "97677fd"
# The released chart must accept these too.
VALUES = ["--set=mode=cluster,core.minReadySeconds=1,edge.replicas=0"]
# Time for the controller to delete a pod that it should not.
SETTLE_SECONDS = 1


class Release:
    """A cluster release in its own namespace."""

    def __init__(self, plane: ControlPlane, namespace: str) -> None:
        self._plane = plane
        self.namespace = namespace
        plane.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}})

    def kubectl(self, *arguments: str) -> list[str]:
        return self._plane.kubectl("-n", self.namespace, *arguments)

    def helm(self, *arguments: str) -> list[str]:
        return self._plane.helm("-n", self.namespace, *arguments)

    def upgrade(self, values: str, *arguments: str, chart: Path = CHART) -> list[str]:
        return self.helm("upgrade", "--install", "mast", str(chart), IMAGE, *VALUES, f"--set={values}", *arguments)

    def pods(self) -> dict[int, Manifest]:
        items = json.loads(run(*self.kubectl("get", "pods", "-o", "json")))["items"]
        return {int(pod["metadata"]["name"].rsplit("-", 1)[1]): pod for pod in items}

    def uids(self) -> dict[int, str]:
        return {ordinal: pod["metadata"]["uid"] for ordinal, pod in self.pods().items()}

    def set_ready(self, *ordinals: int, ready: bool = True) -> None:
        condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": "2020-01-01T00:00:00Z"}
        patch = json.dumps({"status": {"phase": "Running", "conditions": [condition]}})
        names = [f"mast-core-{ordinal}" for ordinal in ordinals]
        run(*self.kubectl("patch", "pod", *names, "--subresource=status", "-p", patch))

    def start(self, count: int) -> None:
        """Expects all pods to be created without waiting for each other, then makes them ready."""
        wait_for(f"{count} pods in {self.namespace}", lambda: len(self.pods()) == count)
        self.set_ready(*range(count))

    def expect_replaced(self, before: dict[int, str], *ordinals: int) -> None:
        """Since `before`, these pods and no others were deleted."""

        def replaced() -> set[int]:
            now = self.uids()
            return {ordinal for ordinal, uid in before.items() if now.get(ordinal) != uid}

        wait_for(f"core pods {ordinals} in {self.namespace} to be deleted", lambda: replaced() >= set(ordinals))
        time.sleep(SETTLE_SECONDS)
        found = replaced()
        expect(found == set(ordinals), f"{self.namespace}: deleted core pods {sorted(found)}, expected {ordinals}")

    def roll(self, before: dict[int, str], *ordinals: int) -> None:
        """The controller replaces these pods in turn, each after the previous one is ready."""
        for done, ordinal in enumerate(ordinals, start=1):
            self.expect_replaced(before, *ordinals[:done])
            self.set_ready(ordinal)

    def wait_for_policies(self) -> None:
        """The API server takes a moment to load them. Needs at least three ready pods."""
        patch = self.kubectl("patch", "statefulset", "mast-core", "--dry-run=server", "-p", '{"spec":{"replicas":1}}')
        wait_for("the admission policies", lambda: "by more than one" in attempt(*patch).stderr)

    def install(self, count: int) -> None:
        run(*self.upgrade(f"core.replicas={count}"))
        self.start(count)


def check_upgrade_with_a_core_down(plane: ControlPlane) -> None:
    release = Release(plane, "core-down")
    release.install(3)
    release.set_ready(0, ready=False)
    before = release.uids()
    refused = attempt(*release.upgrade("image.tag=next"))
    release.expect_replaced(before)
    expect_failure(refused, NOT_READY)

    # The way to repair the pod that is down.
    run(*release.upgrade("image.tag=next,core.updateStrategy=OnDelete"))
    run(*release.kubectl("delete", "pod", "mast-core-0"))
    release.expect_replaced(before, 0)
    expect(release.pods()[0]["spec"]["containers"][0]["image"].endswith(":next"), "the new pod lacks the change")
    expect_failure(attempt(*release.upgrade("image.tag=next")), NOT_READY)
    release.set_ready(0)
    before = release.uids()
    run(*release.upgrade("image.tag=next"))
    release.roll(before, 2, 1)

    before = release.uids()
    run(*release.kubectl("delete", "pods", "--all"))
    release.expect_replaced(before, 0, 1, 2)
    release.start(3)


def check_scaling(plane: ControlPlane) -> None:
    release = Release(plane, "scaling")
    release.install(4)
    before = release.uids()
    run(*release.upgrade("core.replicas=3"))
    release.expect_replaced(before, 3)
    expect_failure(attempt(*release.upgrade("image.tag=next")), NOT_REMOVED)
    run(*release.kubectl("delete", "pvc", "data-mast-core-3"))

    release.set_ready(0, ready=False)
    before = release.uids()
    run(*release.upgrade("core.replicas=5"))
    wait_for("five pods", lambda: len(release.pods()) == 5)
    release.set_ready(3, 4)
    release.expect_replaced(before)

    before = release.uids()
    expect_failure(attempt(*release.upgrade("core.replicas=4")), NOT_READY)
    release.set_ready(0)
    expect_failure(attempt(*release.upgrade("core.replicas=4,image.tag=next")), RESTARTING)
    release.set_ready(4, ready=False)
    run(*release.upgrade("core.replicas=4"))
    release.expect_replaced(before, 4)


def check_failure_during_an_update(plane: ControlPlane) -> None:
    release = Release(plane, "mid-update")
    release.install(3)
    release.wait_for_policies()
    before = release.uids()
    run(*release.upgrade("image.tag=broken"))
    release.expect_replaced(before, 2)
    # The pod that a broken update left unready can be replaced.
    before = release.uids()
    run(*release.upgrade("image.tag=next"))
    release.expect_replaced(before, 2)
    release.set_ready(0, ready=False)
    release.set_ready(2)
    release.expect_replaced(before, 2)

    # The controller creates the missing pod and tries to delete the next one in the same pass.
    for _ in range(10):
        run(*release.kubectl("delete", "pod", "mast-core-0"))
        wait_for("a new pod", lambda: 0 in release.pods())
    release.expect_replaced(before, 2, 0)
    release.set_ready(0)
    release.expect_replaced(before, 2, 0, 1)
    release.set_ready(1)

    release.set_ready(0, ready=False)
    before = release.uids()
    run(*release.helm("rollback", "mast", "1"))
    release.expect_replaced(before)
    # The policy holds back only the controller.
    run(*release.kubectl("delete", "pod", "mast-core-2", "mast-core-1", "mast-core-0"))
    release.start(3)


def check_without_helm_upgrade(plane: ControlPlane) -> None:
    """Manifests from `helm template`, which cannot see the installed release."""
    release = Release(plane, "template")

    def manifests(values: str) -> str:
        return run(*release.helm("template", "mast", str(CHART), IMAGE, *VALUES, f"--set={values}"))

    apply = release.kubectl("apply", "-f", "-")
    run(*apply, stdin=manifests("core.replicas=5"))
    release.start(5)
    release.wait_for_policies()
    before = release.uids()
    expect_failure(attempt(*apply, stdin=manifests("core.replicas=3")), "by more than one")
    expect_failure(attempt(*apply, stdin=manifests("core.replicas=4,image.tag=next")), RESTARTING)
    release.set_ready(0, ready=False)
    run(*apply, stdin=manifests("core.replicas=4"))
    release.expect_replaced(before)
    release.set_ready(0)
    release.expect_replaced(before, 4)


def released_chart(directory: Path) -> Path:
    archive = directory / "released.tgz"
    run("git", "-C", ROOT, "archive", "--prefix=mast/", "-o", archive, f"{RELEASED}:{CHART.relative_to(ROOT)}")
    return archive


def check_released_defaults(plane: ControlPlane, directory: Path) -> None:
    """The values that now give three identical pods leave an earlier release its edges, roles and plain secret."""
    release = Release(plane, "released-defaults")

    def state() -> tuple[object, ...]:
        objects = plane.objects(release.namespace)
        return (
            of_kind(objects, "Secret")["mast-cluster"]["data"],
            of_kind(objects, "Service")["mast"]["spec"]["selector"],
            tomllib.loads(of_kind(objects, "ConfigMap")["mast-core"]["data"]["mast.toml"])["cluster"],
            run(*release.kubectl("get", "deployment/mast-edge", "-o", "jsonpath={.metadata.uid} {.spec.replicas}")),
        )

    run(*release.helm("install", "mast", str(released_chart(directory)), IMAGE, COMBINED))
    before = state()
    # The second upgrade reads what the first has recorded.
    for _ in range(2):
        run(*plane.upgrade(release.namespace, COMBINED))
        expect(state() == before, "an upgrade changed the secret, the roles or the edges of an earlier release")


def check_released_chart(plane: ControlPlane, directory: Path) -> None:
    """A deployer with rights only in the namespace upgrades a release of the earlier chart with its values."""
    archive = released_chart(directory)
    release = Release(plane, "released")
    resources = "pods,pvc,services,configmaps,secrets,statefulsets,deployments,poddisruptionbudgets"
    run(*release.kubectl("create", "role", "deployer", "--verb=*", f"--resource={resources}"))
    run(*release.kubectl("create", "rolebinding", "deployer", "--role=deployer", "--user=deployer"))
    deployer = "--kube-as-user=deployer"
    run(*release.upgrade("core.replicas=3", deployer, chart=archive))
    release.start(3)
    before = release.uids()
    upgrade = release.helm("upgrade", "mast", str(CHART), "--reuse-values")
    run(*upgrade, deployer, "--dry-run=server")
    release.set_ready(0, ready=False)
    expect_failure(attempt(*upgrade, deployer), NOT_READY)
    run(*upgrade, deployer, "--set=core.updateStrategy=OnDelete", "--server-side=false")
    release.expect_replaced(before)
    release.set_ready(0)
    run(*upgrade, deployer, "--set=core.updateStrategy=RollingUpdate")
    release.roll(before, 2, 1, 0)

    before = release.uids()
    run(*release.upgrade("core.replicas=3", deployer))
    run(*release.upgrade("core.admissionPolicy=true"))
    release.wait_for_policies()
    run(*release.upgrade("core.admissionPolicy=auto"))
    release.expect_replaced(before)
    release.wait_for_policies()
