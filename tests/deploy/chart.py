"""Renders the chart, and checks what needs no server."""

import json
import re
import shutil
import tomllib
from pathlib import Path
from typing import Any

from processes import attempt, expect, expect_failure, run

Manifest = dict[str, Any]

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
CHART = ROOT / "shell/deploy/helm/mast"
IMAGE = "--set=image.repository=registry.example/mast"
ALL_FEATURES = f"--values={HERE / 'all-features.yaml'}"
# Three core pods and two separate edges.
CLUSTER = "--set=mode=cluster,edge.kind=StatefulSet"
# The default cluster: three identical pods.
COMBINED = "--set=mode=cluster"

# An argument of --set, and what the error must mention.
BAD_VALUES = {
    "image.repository=": "image.repository is required",
    "mode=ha": "'standalone', 'cluster'",
    "egde.replicas=2": "'egde' not allowed",
    "core.replicas=2": "/core/replicas",
    "core.updateStrategy=Never": "/core/updateStrategy",
    "core.admissionPolicy=sometimes": "/core/admissionPolicy",
    "edge.enabled=sometimes": "/edge/enabled",
    "edge.replicas=many": "/edge/replicas",
    "edge.kind=DaemonSet": "/edge/kind",
    "standalone.extraVolumes[0].name=data": "the name data is already in use",
    "standalone.extraVolumeMounts[0].name=x,standalone.extraVolumeMounts[0].mountPath=/x": "add the volume x",
    "mode=cluster,core.extraVolumeMounts[0].name=data,core.extraVolumeMounts[0].mountPath=/etc/mast/": "already mount",
    "core.storage.size=big": "/core/storage/size",
    "listeners.mqtt.port=443": "/listeners/mqtt/port",
    "listeners.mqtt.port=18083": "listeners.mqtt.port and admin.port are both 18083",
    "listeners.mqtt.enabled=false": "all listeners are disabled",
    "listeners.wss.enabled=true": "set tls.secretName",
    "tls.secretName=tls": "no listener uses it",
    "tls.clientCASecretName=ca": "needs tls.secretName",
    "admin.tlsSecretName=tls,metrics.serviceMonitor.enabled=true": "tlsConfig",
    "config.auth.allow_anonymous=true": "config.auth.allow_anonymous is set by the chart",
    "config.cluster.secret=0123456789abcdef": "use cluster.secretName",
    f"fullnameOverride={'m' * 48}": "at most 47",
}


def render(*arguments: str) -> list[Manifest]:
    text = run("helm", "template", "mast", CHART, "--namespace=iot", IMAGE, *arguments)
    lines = run("yq", "--output-format=json", "--indent=0", stdin=text).splitlines()
    return [manifest for manifest in map(json.loads, lines) if manifest]


def of_kind(manifests: list[Manifest], *kinds: str) -> dict[str, Manifest]:
    return {manifest["metadata"]["name"]: manifest for manifest in manifests if manifest["kind"] in kinds}


def check_lint() -> None:
    for arguments in ([], [COMBINED], [CLUSTER], [ALL_FEATURES], [ALL_FEATURES, CLUSTER]):
        run("helm", "lint", "--strict", CHART, IMAGE, *arguments)
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    app_version = run("yq", ".appVersion", CHART / "Chart.yaml").strip()
    expect(app_version == version, f"appVersion in Chart.yaml is {app_version}, but mast is {version}")


def check_bad_values() -> None:
    for value, message in BAD_VALUES.items():
        expect_failure(attempt("helm", "template", "mast", CHART, IMAGE, "--set", value), message)


def check_restarts() -> None:
    """A configuration change replaces the pods that it applies to, and no others."""

    def templates(*arguments: str) -> dict[str, Manifest]:
        workloads = of_kind(render(CLUSTER, *arguments), "StatefulSet", "Deployment")
        return {name: workload["spec"]["template"] for name, workload in workloads.items()}

    before = templates()
    for value, expected in {
        "config.mqtt.max_qos=1": {"mast-edge"},
        "config.cluster.max_bytes=4GiB": {"mast-core", "mast-edge"},
        "edge.replicas=5": set(),
        "core.replicas=4": set(),
    }.items():
        replaced = {name for name, template in templates("--set", value).items() if template != before[name]}
        expect(replaced == expected, f"{value} replaces the pods of {replaced}, expected {expected}")


def check_layout(directory: Path) -> None:
    """A new cluster has three identical pods, but neither an installed release nor earlier values lose their edges."""
    chart = shutil.copytree(CHART, directory / "layout")
    lookup = 'lookup "apps/v1" "StatefulSet" .Release.Namespace (include "mast.workload" (dict "root" . "role" "core"))'
    lookups = (CHART / "templates/_installed.tpl").read_text().replace(lookup, '.Files.Get "installed" | fromJson')
    (chart / "templates/_installed.tpl").write_text(lookups)
    combined, separate = (of_kind(render(mode), "StatefulSet")["mast-core"]["metadata"] for mode in (COMBINED, CLUSTER))
    earlier = {"name": "mast-core"}
    for installed, value, expected in [
        (None, "core.replicas=3", ["core,edge"]),
        (None, "edge.enabled=true", ["core", "edge"]),
        (None, "edge.replicas=2", ["core", "edge"]),
        (None, "edge.replicas=null", ["core", "edge"]),
        (None, "edge.podLabels.team=iot", ["core", "edge"]),
        (None, "cluster.secretName=own", ["core", "edge"]),
        (None, "cluster.secretName=own,edge.enabled=false", ["core,edge"]),
        (earlier, "core.replicas=3", ["core", "edge"]),
        (earlier, "edge.enabled=null", ["core", "edge"]),
        (separate, "core.replicas=3", ["core", "edge"]),
        (separate, "edge.enabled=false", ["core,edge"]),
        (combined, "cluster.secretName=own", ["core,edge"]),
        (combined, "edge.enabled=true", ["core", "edge"]),
        (combined, "edge.replicas=2", []),
    ]:
        (chart / "installed").write_text(json.dumps({"metadata": installed} if installed else {}))
        result = attempt("helm", "template", "mast", chart, IMAGE, COMBINED, "--set", value)
        roles = re.findall(r'^ +role = "(.*)"$', result.stdout, re.MULTILINE)
        expect(roles == expected, f"{value} over {installed} gives {roles}, expected {expected}: {result.stderr}")
        if not expected:
            expect_failure(result, "set edge.enabled=true")


def check_readiness_probes() -> None:
    """Only a pod without a core node may be ready without a quorum, because updates rely on readiness."""
    for mode, expected in {
        COMBINED: {"mast-core": "/readyz"},
        CLUSTER: {"mast-core": "/readyz", "mast-edge": "/readyz?clients"},
    }.items():
        found = {
            name: workload["spec"]["template"]["spec"]["containers"][0]["readinessProbe"]["httpGet"]["path"]
            for name, workload in of_kind(render(mode), "StatefulSet").items()
        }
        expect(found == expected, f"{mode} gives the probes {found}, expected {expected}")


def check_edge_kind(directory: Path) -> None:
    """The edges' kind changes only on request, even if Helm cannot see the installed one."""
    chart = shutil.copytree(CHART, directory / "edge-kind")
    lookups = (CHART / "templates/_installed.tpl").read_text()
    for installed, value, expected in [
        ("", "edge.kind=StatefulSet", "StatefulSet"),
        ("", "edge.replicas=2", "Deployment"),
        ("", "edge.replicas=1", "Deployment"),
        ("", "edge.replicas=null", "Deployment"),
        ("", "edge.enabled=true", "Deployment"),
        ("Deployment", "edge.kind=null", "Deployment"),
        ("Deployment", "edge.kind=StatefulSet", "StatefulSet"),
        ("StatefulSet", "edge.replicas=null", "StatefulSet"),
    ]:
        found = f'eq .kind "{installed}" | ternary (dict "kind" .kind) dict'
        replaced = lookups.replace('lookup "apps/v1" .kind .root.Release.Namespace .name', found)
        (chart / "templates/_installed.tpl").write_text(replaced)
        text = run("helm", "template", "mast", chart, IMAGE, f"--set=mode=cluster,{value}", "-s", "templates/edges.yaml")
        expect(f"\nkind: {expected}\n" in text, f"{value} over {installed or 'nothing'} does not give a {expected}")


def check_extra_volumes() -> None:
    """A volume reaches the pods of its role, and no others."""
    volume = {"name": "backups", "persistentVolumeClaim": {"claimName": "backups"}}
    mount = {"name": "backups", "mountPath": "/backups"}
    for role, mode in {"standalone": "--set=mode=standalone", "core": CLUSTER, "edge": CLUSTER}.items():
        values = f"{role}.extraVolumes={json.dumps([volume])},{role}.extraVolumeMounts={json.dumps([mount])}"
        manifests = render(mode, "--set-json", values)
        for name, workload in of_kind(manifests, "StatefulSet", "Deployment").items():
            pod = workload["spec"]["template"]["spec"]
            wanted = workload["metadata"]["labels"]["app.kubernetes.io/component"] == role
            expect((volume in pod["volumes"]) == wanted, f"{name} has the wrong volumes with {values}")
            expect((mount in pod["containers"][0]["volumeMounts"]) == wanted, f"{name} has the wrong mounts")


def check_recovery_layout() -> None:
    """While no edge runs, a core pod can restore from S3. It gets no other setting of the edges."""
    key = {"name": "AWS_SECRET_ACCESS_KEY", "valueFrom": {"secretKeyRef": {"name": "s3", "key": "secret"}}}
    authority = {"name": "AWS_CA_BUNDLE", "value": "/etc/mast-secrets/s3-ca/ca.crt"}
    other = {"name": "MAST__JWT__KEY_FILE", "value": "/etc/mast-secrets/jwt/public.pem"}
    values = f'extraEnv={json.dumps([key, authority, other])},extraSecrets=["s3-ca","jwt"]'
    workloads = of_kind(render(COMBINED, "--set=edge.enabled=true,edge.replicas=0", "--set-json", values), "StatefulSet")
    container = workloads["mast-core"]["spec"]["template"]["spec"]["containers"][0]
    given = [variable for variable in (key, authority, other) if variable in container["env"]]
    expect(given == [key, authority], f"a core pod of the recovery layout has the variables {given}")
    mounts = {mount["mountPath"].removeprefix("/etc/mast-secrets/") for mount in container["volumeMounts"]}
    expect(mounts & {"s3-ca", "jwt"} == {"s3-ca"}, f"a core pod of the recovery layout mounts {mounts}")


def check_memory_limits() -> None:
    """nats-server's share of a core pod's limit, in any notation. An edge has no nats-server."""

    def limit(core: str) -> str:
        return f"--set-json=core.resources.limits.memory={core}"

    for argument, expected in {
        limit('"2Gi"'): (["1638MiB"], []),
        limit('"1.5G"'): (["1144MiB"], []),
        limit("1073741824"): (["819MiB"], []),
        limit('"1e9"'): (["762MiB"], []),
        limit('"1048576Ki"'): (["819MiB"], []),
        limit('"1073741824000m"'): (["819MiB"], []),
        "--set=core.resources=null,edge.resources.limits=null": ([], []),
        "--set=extraEnv[0].name=GOMEMLIMIT,extraEnv[0].value=1GiB": (["1638MiB"], ["1GiB"]),
    }.items():
        workloads = of_kind(render(CLUSTER, argument), "StatefulSet", "Deployment")
        pods = (workloads[name]["spec"]["template"]["spec"] for name in ("mast-core", "mast-edge"))
        found = tuple([v["value"] for v in pod["containers"][0]["env"] if v["name"] == "GOMEMLIMIT"] for pod in pods)
        expect(found == expected, f"{argument} gives GOMEMLIMIT {found}, expected {expected}")


def check_selectors(manifests: list[Manifest]) -> None:
    """Services and budgets select the intended pods, and the ServiceMonitor finds each pod once."""
    pods = {name: w["spec"]["template"] for name, w in of_kind(manifests, "StatefulSet", "Deployment").items()}
    services = of_kind(manifests, "Service")

    def select(selector: dict[str, str], objects: dict[str, Manifest]) -> set[str]:
        return {name for name, item in objects.items() if selector.items() <= item["metadata"]["labels"].items()}

    brokers = (set(pods) - {"mast-core"}) or {"mast-core"}
    intended = {"mast": brokers, "mast-admin": brokers, "mast-metrics": set(pods), "mast-core": {"mast-core"}}
    intended["mast-edge"] = brokers
    for name, service in services.items():
        expect(select(service["spec"]["selector"], pods) == intended[name], f"Service {name} selects the wrong pods")
        for pod in intended[name]:
            offered = {port["name"] for port in pods[pod]["spec"]["containers"][0]["ports"]}
            wanted = {port["targetPort"] for port in service["spec"]["ports"]}
            expect(wanted <= offered, f"Service {name} targets ports that {pod} lacks: {wanted - offered}")
    for name, budget in of_kind(manifests, "PodDisruptionBudget").items():
        expect(select(budget["spec"]["selector"]["matchLabels"], pods) == {name}, f"budget {name} selects other pods")
    selector = of_kind(manifests, "ServiceMonitor")["mast"]["spec"]["selector"]["matchLabels"]
    expect(select(selector, services) == {"mast-metrics"}, "the ServiceMonitor selects the wrong Services")
