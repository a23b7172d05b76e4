"""Starts with a configuration that contradicts the node's data directory."""

import signal
from pathlib import Path

from core_steps import SIGNALS, fail_core, recover_core
from deployment import NATS_SERVER, Process
from machine_steps import interrupt, resume, shut_down
from steps import only_if, step
from waiting import require, wait_while
from world import World

CONFIGURATION_ERROR = 78
# Each refusal names this command, and an invalid configuration, which has the same status, does not.
OVERRIDE = "mast cluster forget"
IDENTITIES = ["kept", "kept", "removed", "damaged"]


def wrong_settings(process: Process) -> dict[str, dict]:
    """The configurations that a node must refuse, by their mistake."""
    own = process.settings
    single = {key: value for key, value in own.items() if not key.startswith("cluster.")}
    single["listener.main.bind"] = ["{ip}"]
    single["listener.main.port"] = 1883
    member = single | {"cluster.server": str(NATS_SERVER), "cluster.client_bind": "{ip}"}
    edge = member | {"cluster.role": "edge", "cluster.join": ["{ip}"]}
    role = own.get("cluster.role")
    if role is None:
        return {"as an edge": edge, "as core,edge": member | {"cluster.role": "core,edge", "cluster.bind": "{ip}"}}
    mistakes = {"without [cluster]": single}
    if role == "core":
        mistakes["as an edge"] = edge
    if "cluster.cores" in own:
        mistakes["without cluster.cores"] = {key: value for key, value in own.items() if key != "cluster.cores"}
    return mistakes


def listing(directory: Path) -> set[tuple]:
    statuses = {path: path.stat() for path in [directory, *directory.rglob("*")]}
    return {(str(path), status.st_ino, status.st_size, status.st_mtime_ns) for path, status in statuses.items()}


def check_refusal(process: Process, mistake: str, settings: dict) -> None:
    subject = f"{process.name} {mistake}"
    log = process.directory / "log"
    logged = log.stat().st_size
    before = listing(process.directory / "data")
    process.spawn(process.write_settings("wrong.toml", settings))

    def running():
        require(not process.is_listening(), "wrong role", f"{subject} has started")
        return process.child.poll() is None and f"{subject} neither starts nor exits"

    wait_while("wrong role", running)
    status = process.child.returncode
    process.child = None
    output = log.read_bytes()[logged:].decode()
    require(status == CONFIGURATION_ERROR and OVERRIDE in output, "wrong role", f"{subject}: status {status}: {output}")
    changed = sorted({entry[0] for entry in before ^ listing(process.directory / "data")})
    require(not changed, "wrong role", f"{subject} has changed {changed[:5]}")


def check_refusals(process: Process, identity: str) -> None:
    file = process.directory / "data/identity"
    if identity == "removed":
        file.unlink(missing_ok=True)
    elif identity == "damaged":
        file.write_text('{"format": 1, "no')
    for mistake, settings in wrong_settings(process).items():
        check_refusal(process, mistake, settings)


@step("wrong_roles", edge=[0, 1], how=list(SIGNALS), identity=IDENTITIES)
def misconfigure(world: World, edge: int, how: str, identity: str) -> None:
    """Tries each wrong role of a single node or an edge, and then starts it properly."""
    process = world.deployment.edge(edge)
    if how == "kill":
        interrupt(world, [process], is_abrupt=True)
        process.stop(signal.SIGKILL)
    else:
        shut_down(world)
    check_refusals(process, identity)
    resume(world, has_statistics=how == "stop" and not world.deployment.partitions)


@step("wrong_roles", topologies=["p1", "p4", "c3"], core=[0, 1, 2], how=list(SIGNALS), identity=IDENTITIES)
def misconfigure_core(world: World, core: int, how: str, identity: str) -> None:
    """The edges keep serving if the node has peers. Otherwise they stop first."""
    cores = world.deployment.cores
    only_if(cores)
    if len(cores) > 1:
        fail_core(world, core, how, edge=0)
        check_refusals(cores[core], identity)
        recover_core(world)
    else:
        shut_down(world)
        cores[0].stop(SIGNALS[how])
        check_refusals(cores[0], identity)
        resume(world, has_statistics=False)
