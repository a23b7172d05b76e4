"""What happens to the processes and their data."""

import signal
from collections import Counter
from pathlib import Path

import mqtt
from deployment import Deployment
from enrolled import check_enrolled
from lock_steps import check_locks
from markers import marker
from model import CONNECTOR, Message
from operator_steps import interrupt_connector
from progress import FLUSHES, await_connector_failover, pass_time
from readers import FILE_READERS
from site_changes import write_files
from steps import only_if, step
from waiting import instant, require, wait_while
from world import TENANT, World, password_hash


def interrupt(world, edges, is_abrupt):
    """Prepares the model and the clients for the end of some processes."""
    world.check_drops()
    interrupt_connector(world)
    for client in world.clients.values():
        if client.connection and world.deployment.edge(client.edge) in edges:
            connection = client.detach(is_abrupt)
            if connection and not is_abrupt:
                connection.close()
    with world:
        world.tenant.interrupt(is_abrupt)
    world.cut_links()


def resume(world, has_statistics):
    stopped = sum(not edge.child for edge in world.deployment.edges)
    if stopped > 1:
        # Edges that start together each claim the connector, and one takes it over from the other.
        interrupt_connector(world)
    world.deployment.start()
    if not has_statistics:
        with world:
            for name in world.tenant.ended_groups():
                world.end_group(name)
    world.forget_drops([CONNECTOR] if has_statistics else world.tenant.accounts)
    if world.tenant.route:
        path = f"{TENANT}/connectors/hook"
        wait_while("stalled", lambda: world.api("GET", path)["state"] == "standby" and "no edge runs the connector")
    if stopped < len(world.deployment.edges):
        # A starting edge makes its claim before it is ready, but a surviving one can do so later.
        await_connector_failover(world)
    check_enrolled(world, edge=0)
    if "locks" in world.features:
        check_locks(world, edge=0)


def shut_down(world: World) -> None:
    interrupt(world, world.deployment.edges, is_abrupt=False)
    world.settle_discards()
    for edge in world.deployment.edges:
        edge.stop(signal.SIGTERM)
    with world:
        for name, account in world.tenant.accounts.items():
            if name != CONNECTOR:
                account.confirm(account.unstored)


@step("restarts")
def restart(world):
    shut_down(world)
    resume(world, has_statistics=not world.deployment.partitions)


@step("crashes", weight=3, edge=["all", 0, 1], idle=[0, 1])
def crash(world, edge, idle):
    """After an `idle` time, no acknowledged delivery may repeat, and no count of a drop may be lost."""
    totals = world.drop_statistics()["totals"] if idle else Counter()
    if totals:
        # A drop that no cursor write follows is stored only after this time.
        pass_time(world, FLUSHES)
    if idle:
        pass_time(world, FLUSHES)
    edges = world.deployment.edges if edge == "all" else [world.deployment.edge(edge)]
    interrupt(world, edges, is_abrupt=True)
    for process in edges:
        process.stop(signal.SIGKILL)
    resume(world, has_statistics=False)
    lost = totals - world.drop_statistics()["totals"]
    require(not lost, "not counted", f"the crash has lost the counts {dict(lost)}")


def load_backup(world: World, file: Path, *options: str) -> None:
    world.deployment.restore(file, *options)
    note_restore(world)


def note_restore(world: World) -> None:
    with world:
        world.tenant.note_restore()
    if world.tenant.stream and world.has_had_wrong_clock:
        with world:
            world.tenant.stream.may_hide = True
            world.tenant.apply_limits()


def move_sites(world: World) -> None:
    """Gives a new deployment the readers of the configuration file."""
    if ledger := world.sites.ledger:
        write_files(world, {name: ledger.layout.readers[name] for name in FILE_READERS})
        with world:
            ledger.renumber()


def requested_backup(world):
    status, backup = world.deployment.edge(0).request("POST", "/api/v1/backup", token=world.deployment.token)
    require(status == 200, "API", f"the backup has status {status}")
    return backup


def scheduled_backup(world):
    directory = world.deployment.edge(0).directory
    world.deployment.edge(0).configure({"backup.dir": str(directory)})
    world.api("POST", "/reload")
    wait_while("backup", lambda: not world.api("GET", "/backups", edge=1)["items"] and "none is written")
    return next(directory.glob("*.backup")).read_bytes()


@step(
    "restores",
    weight=3,
    routes=["POST /backup", "POST /reload"],
    into=["same", "node"],
    live=[0, 1],
    scheduled=[0, 0, 0, 0, 0, 1],
)
def restore(world, into, live, scheduled):
    """Moves to a new deployment: one of the run's topology, or a single node. A `live` backup acts like a crash."""
    was_up = world.is_target_up
    world.is_target_up = False
    if live:
        interrupt(world, world.deployment.edges, is_abrupt=True)
    else:
        restart(world)
    source = world.deployment
    backup = scheduled_backup(world) if scheduled else requested_backup(world)
    source.close()
    (world.root / "backup").write_bytes(backup)
    world.deployment = Deployment(world.root, world.topology if into == "same" else into, world.features)
    world.deployment.token = source.token
    if offset := source.edge(0).clock_offset:
        world.deployment.edge(0).set_clock(offset)
    move_sites(world)
    load_backup(world, world.root / "backup")
    resume(world, has_statistics=False)
    world.is_target_up = was_up


def write_after_backup(world: World, name: str) -> Message:
    """Gives both tenants a user and a message. Returns the message that the restore undoes."""
    for tenant in ("acme", "default"):
        world.api("POST", f"/tenants/{tenant}/users", {"name": f"{name}-{tenant}", "hash": password_hash()})
    number = next(world.numbers)
    undone = world.tenant.messages[number] = Message(number, "m/1/v", marker(number), 1, "http", False, instant())
    world.api("POST", f"{TENANT}/publish", {"topic": undone.topic, "payload": undone.payload, "qos": 1})
    if not world.tenant.has_max_age:
        world.api("POST", "/tenants/default/publish", {"topic": "m/1/v", "payload": name, "qos": 1})
        world.neighbour_backlog.append(name)
    return undone


def check_tenant_restore(world: World, name: str, undone: Message, edge: int) -> None:
    undone.forbidden = "not restored"
    if world.position:
        world.position.deployment = None
    resume(world, has_statistics=False)
    world.check_login(mqtt.connect_packet(name, f"{name}-default"), edge, 0)
    status, user = world.deployment.call("GET", f"{TENANT}/users/{name}-acme")
    require(status == 404, "not restored", user)


@step("restores", edge=[0, 1])
def restore_tenant(world, edge):
    """Restores one tenant into the existing data. It loses what followed its backup, and the neighbour does not."""
    deployment = world.deployment
    was_up = world.is_target_up
    world.is_target_up = False
    interrupt(world, deployment.edges, is_abrupt=True)
    name = f"late-{next(world.numbers)}"
    file = world.root / f"{name}.backup"
    deployment.command(edge, "backup", file, "--tenant", "acme")
    undone = write_after_backup(world, name)
    for process in deployment.edges:
        process.stop(signal.SIGTERM)

    load_backup(world, file, "--force")
    check_tenant_restore(world, name, undone, edge)
    world.is_target_up = was_up


@step("restores", routes=["POST /restores", "PUT /restores/{id}"], edge=[0, 1])
def restore_online(world: World, edge: int) -> None:
    """Like `restore_tenant`, but the broker keeps running."""
    deployment = world.deployment
    was_up = world.is_target_up
    world.is_target_up = False
    interrupt(world, deployment.edges, is_abrupt=True)
    name = f"late-{next(world.numbers)}"
    file = world.root / f"{name}.backup"
    deployment.command(edge, "backup", file, "--tenant", "acme")
    undone = write_after_backup(world, name)

    deployment.command(edge, "restore", file, "--online", "--force")
    note_restore(world)
    check_tenant_restore(world, name, undone, edge)
    world.is_target_up = was_up


@step("partitions", weight=1, topologies=["p1", "p4", "c3"], routes=["PUT /cluster/partitions"])
def add_partition(world):
    only_if(world.deployment.partitions)
    world.deployment.partitions += 1
    world.api("PUT", "/cluster/partitions", {"count": world.deployment.partitions})


@step("space", weight=0)
def leave_sleeper(world):
    """A device that never returns has one message waiting."""
    only_if(world.topology == "node" and "limits" not in world.features)
    sleeper = mqtt.Connection((world.deployment.edge(0).ip, 1883))
    sleeper.connect(mqtt.connect_packet("sleeper", "user", clean_start=False, expiry=3600))
    sleeper.subscribe("wake", 1)
    sleeper.close()
    world.api("POST", f"{TENANT}/publish", {"topic": "wake", "payload": "up", "qos": 1})


@step("space", weight=0)
def check_space(world):
    """Once everything is delivered, the log holds only the history, dead letters and the sleeper's message."""
    only_if(world.topology == "node" and "space" in world.features)

    def excess():
        history = sum(stream["messages"] for stream in world.api("GET", f"{TENANT}/streams")["items"])
        logged = world.api("GET", f"{TENANT}/usage")["log_messages"]
        # Nothing waits for a QoS 0 message, so it can become a dead letter after the others were resent.
        letters = world.api("GET", f"{TENANT}/connectors/hook")["dead_letters"] if world.tenant.route else 0
        return logged > history + letters + 1 and f"{logged} messages are stored, with a history of {history}"

    wait_while("space", excess)
