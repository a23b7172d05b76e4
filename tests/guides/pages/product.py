"""docs/build-a-product.md, on a single node and on a cluster."""

import os
import shutil
from pathlib import Path

from guide import Guide
from machine import TARGET
from markdown import ROOT
from terminal import run, until

from .postgresql import create_database

CLIENTS = TARGET / "real-clients"
NATS_SERVER = Path(os.environ.get("MAST_NATS_SERVER", CLIENTS / "nats/bin/nats-server"))
CUSTOMERS = ("acme", "globex", "initech")
SEED = int(os.environ.get("MAST_GUIDE_SEED", "0"))
CLUSTER_STEPS = ("install-nats-server", "--role=core", "--role=edge")


def on_a_node(guide: Guide) -> None:
    _prepare(guide)
    guide.run("mast -c mast.toml --data-dir")
    guide.skip(*CLUSTER_STEPS, reason="applies only to a cluster")
    _build(guide, SEED)


def on_a_cluster(guide: Guide) -> None:
    _prepare(guide)
    guide.skip("mast -c mast.toml --data-dir", reason="applies only to a single node")
    guide.skip("install-nats-server", reason="needs the internet; the test names the installed server")
    run(f"export MAST__CLUSTER__SERVER='{NATS_SERVER}'")
    guide.run("--role=core")
    guide.run("--role=edge")
    _build(guide, SEED + 1)
    assert "edge" in run("mast cluster status")


def _prepare(guide: Guide) -> None:
    create_database(guide)
    Path("mast.toml").write_text(guide.take("services = true"))


def _build(guide: Guide, seed: int) -> None:
    guide.run("readyz")
    guide.run("export MAST_TOKEN")
    Path("rules.json").write_text(guide.take("readings/%u"))
    for part in ("plan create", "--plan basic", "--plan pro", "export DB", "connector create", "| psql"):
        guide.run(part)
    guide.run("service create")
    for customer in CUSTOMERS:
        guide.run(f"tenant create {customer}")
    enrollment = _enroll(guide)
    _confirm_command(guide)
    _check_isolation(guide, enrollment, seed)
    run(guide.inline("mast tenant set globex"))


def _enroll(guide: Guide) -> list[str]:
    """Returns the commands that have enrolled the fridges."""
    commands = []
    for part in ("export KIT", "export FACTORY", "SN2", "SN3", "export SECRET1", "SN1", "SN2", "SN3"):
        commands.append(guide.take(part))
        run(commands[-1])
    until("three rows", lambda: int(run("psql $DB -Atc 'SELECT count(*) FROM mqtt_messages'")) >= 3)
    assert _cells(guide.run("SELECT")) == _cells(guide.take("tenant"))
    run(guide.inline("mast connector show"))
    return commands


def _confirm_command(guide: Guide) -> None:
    guide.run("-E")
    shutil.copy(ROOT / "docs/examples/backend.py", ".")
    guide.skip("pip install", reason="needs the internet; the test links to the installed library")
    Path("venv").symlink_to(CLIENTS / "venv")
    guide.run("backend.py")
    assert guide.run("-C 1") == "cool"
    show_log = guide.take("cat backend.log")
    expected = sorted(guide.take("command delivered").splitlines())
    until("the backend's output", lambda: len(run(show_log).splitlines()) >= len(expected))
    assert sorted(run(show_log).splitlines()) == expected

    # One customer's device must not stop the backend of all.
    for payload in ("nonsense", '{"celsius": 6}'):
        run(f"""mast pub -i SN2 -u globex:SN2 -P "$SECRET2" -q 1 -t readings/SN2 -m '{payload}'""")
    until("the later reading", lambda: run(show_log).endswith("globex/SN2: invalid reading\nglobex/SN2: 6.0 C"))


def _check_isolation(guide: Guide, enrollment: list[str], seed: int) -> None:
    """Repeats the guide's commands for two more fridges and for each customer's admin, and changes no setting."""
    run("export SECRET4=$(openssl rand -hex 16) SECRET5=$(openssl rand -hex 16) ADMIN_PASSWORD=$(openssl rand -hex 16)")
    for command in enrollment:
        if "SN2" in command:
            run(command.replace("SN2", "SN4").replace("SECRET2", "SECRET4"))
        elif "kit-1" in command:
            second = command.replace("kit-1", "kit-2").replace("KIT", "KIT2")
            run(second.replace("SN1", "SN2").replace("SECRET1", "SECRET5").replace("11.5", "4.0"))
    for customer in CUSTOMERS:
        run(f"echo $ADMIN_PASSWORD | {guide.inline('mast operator create').replace('acme', customer)}")
    run(f"PYTHONPATH='{ROOT}/tests/guides' venv/bin/python -B -m isolation {seed}")


def _cells(table: str) -> list[list[str]]:
    return [[cell.strip() for cell in row.split("|")] for row in table.splitlines() if "|" in row]
