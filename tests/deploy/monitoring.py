"""Checks the dashboard and the alert rules against running nodes."""

import json
import re
import socket
import urllib.parse
from contextlib import ExitStack
from pathlib import Path

from chart import ROOT
from local_pods import LOGIN, METRICS_TOKEN, LocalPod, create_token
from processes import NETWORK, CheckError, expect, get, run, server, wait_for

MONITORING = ROOT / "shell/deploy/monitoring"
RULES = MONITORING / "alerts.yml"
VARIABLES = {"$job": "mast", "$instance": ".*", "$tenant": ".*", "$__rate_interval": "1m"}


def dashboard_queries() -> list[str]:
    """The PromQL of all panels and variables, with the variables filled in."""
    dashboard = json.loads((MONITORING / "dashboard.json").read_text())
    queries = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", [])]
    for variable in dashboard["templating"]["list"]:
        if variable["type"] == "query":
            queries.append(re.sub(r"label_values\((.*), \w+\)", r"\1", variable["query"]))
    return [re.sub(r"\$\w+", lambda name: VARIABLES[name[0]], query) for query in queries]


def rule_fields(field: str) -> list[str]:
    return list(json.loads(run("yq", "--output-format=json", f"[.groups[].rules[].{field}]", RULES)))


def check_rules(directory: Path) -> None:
    run("promtool", "check", "rules", RULES)
    tests = MONITORING / "alerts.test.yml"
    run("promtool", "test", "rules", tests)
    untested = [name for name in rule_fields("alert") if f'alertname="{name}"' not in tests.read_text()]
    expect(not untested, f"alerts without a test: {untested}")
    # promtool parses the dashboard's queries if they are given as recording rules.
    rules = [{"record": f"query_{index}", "expr": query} for index, query in enumerate(dashboard_queries())]
    queries = directory / "dashboard-queries.json"
    queries.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    run("promtool", "check", "rules", queries)


def provoke_drop(broker: LocalPod) -> None:
    """mast_dropped_total has no series until a message is dropped."""
    run(*broker.client("pub", *LOGIN, "-t", "forbidden/topic", "-m", "dropped", qos=0))
    wait_for("mast_dropped_total", lambda: "mast_dropped_total{" in scrape(broker))


def publish_unrouted(broker: LocalPod) -> None:
    """mast_unrouted_total has no series until a message has no subscriber."""
    run(*broker.client("pub", *LOGIN, "-t", "unrouted", "-m", "unrouted"))


def start_connector(stack: ExitStack, broker: LocalPod) -> None:
    """The connector metrics have no series until a connector runs. This one is idle, so its target only listens."""
    host, port = stack.enter_context(socket.create_server((f"{NETWORK}.2", 0))).getsockname()
    token = create_token(broker)
    settings = [f"url=http://{host}:{port}/", "topics=idle"]
    broker.exec("connector", "create", "idle", *settings, token=token)
    broker.exec("connector", "create", "--shared", "idle", "tenants=*", *settings, token=token)
    wait_for("the pool to connect", lambda: re.search(r"mast_shared_connector_connected\{.*\} 1", scrape(broker)))
    wait_for("the connector to connect", lambda: re.search(r"mast_connector_connected\{.*\} 1", scrape(broker)))


def create_service(broker: LocalPod) -> None:
    """The service metrics have no series until a service exists."""
    broker.exec("service", "create", "idle", "--tenants", "*", "--topics", "idle", token=create_token(broker))


def scrape(pod: LocalPod) -> str:
    status, text = pod.get("/metrics", METRICS_TOKEN)
    expect(status == 200, f"/metrics of {pod.name} returned {status}: {text}")
    return text


def missing_series(exposition: str) -> list[str]:
    """The metrics, and their `label="value"` matchers, that a query uses and no sample has."""
    samples = re.findall(r"^(\w+)(\{.*\})? ", exposition, re.MULTILINE)
    missing = set()
    for query in dashboard_queries() + rule_fields("expr"):
        selectors = re.sub(r" (by|without|on) \(.*?\)|\[.*?\]|\boffset \w+", "", query)
        for name, matchers in re.findall(r"\b([a-z_]\w*)\b(?! ?\()(\{.*?\})?", selectors):
            # Operators, and the series that Prometheus adds.
            if name in ("and", "or", "unless", "up"):
                continue
            wanted = [
                f'{label}="{value}"' if operator == "=" else f'{label}="'
                for label, operator, value in re.findall(r'(\w+)(=~|!~|!=|=)"(.*?)"', matchers)
                if label not in ("job", "instance")
            ]
            if not any(name == found and all(part in labels for part in wanted) for found, labels in samples):
                missing.add(name + matchers)
    return sorted(missing)


def check_metrics(pods: list[LocalPod]) -> None:
    for pod in pods:
        expect(pod.get("/metrics")[0] == 401, f"/metrics of {pod.name} does not require the token")
    missing: list[str] = []

    def complete() -> bool:
        missing[:] = missing_series("".join(map(scrape, pods)))
        return not missing

    # Some series are sampled every 10 seconds.
    try:
        wait_for("all metrics", complete)
    except CheckError as error:
        raise CheckError(f"{error}; no node exports {missing}") from error


def check_prometheus(directory: Path, pods: list[LocalPod], ca: Path) -> None:
    """In a real Prometheus, every panel has data and healthy nodes raise no alert."""
    job = {
        "job_name": "mast",
        "scheme": "https",
        "tls_config": {"ca_file": str(ca)},
        "authorization": {"credentials": METRICS_TOKEN},
        "static_configs": [{"targets": [pod.admin_address for pod in pods]}],
    }
    intervals = {"scrape_interval": "2s", "evaluation_interval": "2s"}
    config = directory / "prometheus.json"
    config.write_text(json.dumps({"global": intervals, "rule_files": [str(RULES)], "scrape_configs": [job]}))
    address = f"{NETWORK}.2:29090"

    def query(expression: str) -> list[object]:
        status, text = get(f"http://{address}/api/v1/query?{urllib.parse.urlencode({'query': expression})}")
        expect(status == 200, f"{expression}: {text}")
        return list(json.loads(text)["data"]["result"])

    flags = [f"--config.file={config}", f"--storage.tsdb.path={directory / 'tsdb'}", f"--web.listen-address={address}"]
    with server(directory / "prometheus.log", "prometheus", *flags):
        wait_for("Prometheus", lambda: get(f"http://{address}/-/ready")[0] == 200)
        wait_for("three scrapes of each node", lambda: len(query("sum_over_time(up[1m]) >= 3")) == len(pods))
        empty = [expression for expression in dashboard_queries() if not query(expression.removesuffix(" > 0"))]
        expect(not empty, f"dashboard queries without data: {empty}")
        groups = json.loads(get(f"http://{address}/api/v1/rules")[1])["data"]["groups"]
        unhealthy = [rule["name"] for group in groups for rule in group["rules"] if rule["health"] != "ok"]
        expect(not unhealthy, f"rules that were not evaluated: {unhealthy}")
        firing = query('ALERTS{alertstate="firing"}')
        expect(not firing, f"healthy nodes raise alerts: {firing}")
