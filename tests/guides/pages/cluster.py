"""The cluster pages, on separate machines with delay between them."""

import json
import re
import socket
import stat
import tomllib
import urllib.request
from pathlib import Path
from typing import Any

import broker
import hosts
from guide import Guide
from markdown import ROOT, steps
from terminal import Process, run, until

CORES = ["core1", "core2", "core3"]
# The pages leave these to the reader.
SETTINGS = """
[admin]
bind = ["0.0.0.0:18083"]
[auth]
allow_anonymous = true
[listener.main]
bind = ["0.0.0.0"]
port = 1883
"""
START = "for node in core1 core2 core3; do ssh $node sudo systemctl start --no-block mast; done"
WAIT = "for node in core1 core2 core3; do ssh $node 'until sudo mast health; do sleep 1; done'; done"


def deploy_without_data(guide: Guide) -> None:
    _install(CORES)
    _deploy(guide)
    broker.store_messages("-h core2")
    broker.expect_messages("-h core3")
    guide.leave_rest_to("cluster")


def deploy_with_data(guide: Guide) -> None:
    _install(CORES)
    token = _put_into_service("core1")
    _deploy(guide)
    broker.expect_messages("-h core3")
    _log_in(token)
    run("mast cluster status")
    guide.leave_rest_to("cluster")


def _deploy(guide: Guide) -> None:
    _run_all(guide, "systemctl stop", "install -m 600", "cluster init", "core2", "core3", "--no-block")
    added = tomllib.loads(guide.take("cluster-token"))["cluster"]
    for node in CORES:
        assert tomllib.loads(hosts.config(node).read_text())["cluster"] == added
        assert stat.S_IMODE(hosts.config(node).with_name("cluster-token").stat().st_mode) == 0o600
    guide.run("mast health")
    _log_in(guide.run("token reset"))
    _wait_until_healthy(CORES)
    shown = [line.split()[:3] for line in guide.run("cluster status").splitlines()]
    expected = [line.split() for line in guide.take("ROLE").splitlines()]
    assert shown[: len(expected)] == expected
    assert all(_requires_certificates(node) for node in CORES)


def set_up(guide: Guide) -> None:
    _install([*CORES, "edge1"])
    _deploy(guide)
    broker.store_messages("-h core2")
    _run_all(guide, "systemctl stop", "--role edge", "systemctl start")
    broker.expect_messages("-h edge1")
    [secret] = _secrets()
    assert not any(secret in hosts.log(node) for node in [*CORES, "edge1"])
    _systemctl("kill", ["edge1", *CORES])

    guide.skip("MQTT clients", reason="a diagram")
    _switch_from_a_plain_secret(guide)
    _try_on_one_machine(guide)


def _switch_from_a_plain_secret(guide: Guide) -> None:
    section = guide.take("cluster-secret")
    secret = run(guide.inline("openssl rand"))
    for node in CORES:
        _erase(node)
        hosts.config(node).write_text(SETTINGS + section)
        run(f"echo {secret} | ssh {node} install -o mast -m 600 /dev/stdin /etc/mast/cluster-secret")
    run(f"{START}; {WAIT}")
    assert not _requires_certificates("core1")
    broker.store_messages("-h core1")
    _systemctl("stop", CORES)

    for node in CORES:
        run(f"ssh {node} sed -i -e /^cores/d -e /^secret_file/d {broker.CONFIG}")
    run("ssh core1 sudo mast cluster init core1 core2 core3 > token")
    run("for node in core2 core3; do ssh $node sudo mast cluster join < token; done")
    run(f"{START}; {WAIT}")
    assert _requires_certificates("core1")
    broker.expect_messages("-h core3")
    _systemctl("kill", CORES)


def _try_on_one_machine(guide: Guide) -> None:
    """One shell runs all steps, because it waits for its own children."""
    Path("docs").symlink_to(ROOT / "docs")
    parts = ["mkdir", "start()", "ready()", "start core1", "ready 18091", "start edge1", "start edge2", "export"]
    parts += ["cluster status", "-E", "mast pub", "-C 1", "kill"]
    assert run("\n".join(map(guide.take, parts))).endswith("overheat")


def operations(guide: Guide) -> None:
    _form_cluster()
    subscriber = Process("stdbuf -oL mosquitto_sub -h core2 -V 5 -d -t news")
    subscriber.expect("SUBACK")
    guide.run("--wait")
    subscriber.expect("DISCONNECT (156)")
    assert _states()["core2", "edge"] == "draining"
    assert _states()["core2", "core"] == "ready"
    guide.run("--undo")
    _wait_until_healthy(CORES)
    rolling_restart = guide.take("systemctl restart")

    _lose("core3")
    _run_all(guide, "install -m 600", "cluster token", "cluster join", "systemctl start")
    _wait_until_healthy(CORES)

    expiry = _certificate_expiry("core1")
    guide.run("node.pem")
    until("a new certificate", lambda: _certificate_expiry("core1") > expiry)

    secrets = [_secrets()]
    rotate = [guide.take("--rotate"), guide.take("cluster join")]
    for _ in range(3):
        for command in [*rotate, rolling_restart]:
            run(command)
        secrets.append(_secrets())
    [old], [new] = secrets[0], secrets[-1]
    assert old != new
    assert secrets == [[old], [old, new], [new, old], [new]]
    _wait_until_healthy(CORES)
    broker.expect_messages("-h core3")


def scaling(guide: Guide) -> None:
    five = [*CORES, "core4", "core5"]
    _install(five)
    _log_in(_put_into_service("core1"))
    _run_all(guide, "systemctl stop", "install -m 600", "cluster init", "core2", "core3", "--no-block", "mast health")
    _wait_until_healthy(CORES)
    broker.expect_messages("-h core3")

    broker.store_messages("-h core2")
    _run_all(guide, "systemctl stop", "--add", "cluster join", "systemctl start", "rebalance")
    _wait_until_healthy(five)
    assert _holders() == set(five)

    _run_all(guide, "cluster remove", "--remove", "cluster join")
    _wait_until_healthy(CORES)
    assert _holders() == set(CORES)

    guide.run("partitions")
    _wait_until_healthy(CORES)
    assert guide.inline("log partitions") in run("mast cluster status")
    broker.expect_messages("-h core1")
    with hosts.config("core1").open("a") as config:
        config.write(guide.take("telemetry").removeprefix("[cluster]\n"))
    run(guide.inline("mast reload"))


def failures(guide: Guide) -> None:
    _form_cluster()
    run("ssh core3 systemctl kill mast")
    until("one alarm for core3", lambda: _alarms() == [("cluster", "core3", False)])
    list_alarms = guide.take("mast alarms")
    until("its listing", lambda: "core3" in run(list_alarms))
    broker.expect_messages("-h core2")
    run("ssh core3 systemctl start mast")
    _wait_until_healthy(CORES)
    guide.run("cluster verify")

    broker.store_messages("-h core1")
    run("mast cluster verify")
    _lose("core2")
    _lose("core3")
    _run_all(guide, "systemctl stop", "cp -a", "install -m 600", "cluster token", "cluster join", "--no-block")
    _run_all(guide, "mast health", "cluster verify")
    _wait_until_healthy(CORES)
    broker.expect_messages("-h core3")


def _run_all(guide: Guide, *parts: str) -> None:
    for part in parts:
        guide.run(part)


def _install(nodes: list[str]) -> None:
    """Follows docs/install.md on each machine, which leaves mast running, and then adds the reader's settings."""
    page = Guide("install")
    page.take("apt install")
    hosts.create(nodes)
    start = page.take("systemctl")
    for node in nodes:
        run(f"ssh {node} {start}")
        hosts.config(node).write_text(f"{broker.CONFIG.read_text()}\n{SETTINGS}")


def _put_into_service(node: str) -> str:
    """Stores messages on a single node, and returns the output with an admin token."""
    _systemctl("restart", [node])
    broker.store_messages(f"-h {node}")
    return run(f"ssh {node} mast token reset")


def _form_cluster() -> None:
    """Follows docs/cluster.md up to its admin token, and stores messages."""
    _install(CORES)
    for step in steps((ROOT / "docs/cluster.md").read_text()):
        output = run(step.text) if step.language == "sh" else ""
        if "token reset" in step.text:
            _log_in(output)
            break
    Path("token").unlink()
    _wait_until_healthy(CORES)
    broker.store_messages("-h core1")


def _log_in(output: str) -> None:
    [token] = re.findall(r"^token: (\S+)$", output, re.MULTILINE)
    run(f"export MAST_TOKEN={token} MAST_ADMIN=core1:18083")


def _systemctl(verb: str, nodes: list[str]) -> None:
    for node in nodes:
        run(f"ssh {node} systemctl {verb} mast")


def _erase(node: str) -> None:
    run(f"ssh {node} 'find /var/lib/mast -mindepth 1 -delete; rm /etc/mast/cluster-token'")
    hosts.config(node).write_text(SETTINGS)


def _lose(node: str) -> None:
    """Leaves a machine as a newly installed replacement."""
    run(f"ssh {node} systemctl kill mast")
    _erase(node)


def _status() -> Any:
    return json.loads(run("mast cluster status --json || true") or "{}")


def _states() -> dict[tuple[str, str], str]:
    return {(node["name"], node["role"]): node["state"] for node in _status().get("nodes", [])}


def _alarms() -> list[tuple[str, str, bool]] | None:
    output = run("mast status --json || true")
    return [(a["kind"], a["subject"], a["critical"]) for a in json.loads(output)["alarms"]] if output else None


def _wait_until_healthy(nodes: list[str]) -> None:
    ready = {(node, role): "ready" for node in nodes for role in ("core", "edge")}
    until(f"exactly {nodes} to be ready, without an alarm", lambda: _states() == ready and _alarms() == [])


def _holders() -> set[str]:
    """The core nodes that have a replica."""
    streams = _status()["streams"]
    return {name for stream in streams for name in [stream["leader"], *(peer["name"] for peer in stream["replicas"])]}


def _secrets() -> list[str]:
    return re.findall("[0-9a-f]{64}", Path("token").read_text())


def _requires_certificates(node: str) -> bool:
    """nats-server's greeting on the port for edges states what it requires."""
    with socket.create_connection((node, 7422), timeout=30) as connection:
        return bool(json.loads(connection.makefile().readline().removeprefix("INFO")).get("tls_verify"))


def _certificate_expiry(node: str) -> float:
    with urllib.request.urlopen(f"http://{node}:18083/metrics", timeout=30) as response:
        metrics = response.read().decode()
    [expiry] = re.findall(r"\nmast_certificate_expiry_timestamp_seconds\{.*cluster.tls_cert.*\} (\S+)", metrics)
    return float(expiry)
