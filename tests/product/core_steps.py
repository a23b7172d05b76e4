"""Failures of one core node out of three."""

import signal

import mqtt
from model import TOPICS
from operator_steps import interrupt_connector
from progress import await_connector_failover
from steps import only_if, step
from waiting import require, wait_while

SIGNALS = {"kill": signal.SIGKILL, "stop": signal.SIGTERM}
STORE_UNAVAILABLE = 0x80
PARTITION_PREFIX = "MAST_LOG_"


def open_streams(world):
    """The names of the buckets and the current partitions. A closed partition can be deleted at any time."""
    view = world.api("GET", "/cluster")
    names = {stream["name"] for stream in view["streams"]}
    partitions = [name for name in names if name.startswith(PARTITION_PREFIX)]
    partitions.sort(key=lambda name: int(name.removeprefix(PARTITION_PREFIX)))
    return names - set(partitions[: -view["partitions"]])


def await_leaders(world, required):
    """Waits until each edge sees a running leader of each stream, and current replicas on the other running nodes."""
    deployment = world.deployment
    running = {core.name for core in deployment.cores if core.child}

    def problem(edge):
        _, view = deployment.call("GET", "/cluster", edge=edge)
        if required - {stream["name"] for stream in view.get("streams", [])}:
            return view
        for stream in view["streams"]:
            leader = stream.get("leader")
            current = {replica["name"] for replica in stream["replicas"] if replica["current"]}
            if leader not in running or running - current - {leader}:
                return stream
        return deployment.edge(edge).why_not_ready()

    wait_while("no leader", lambda: problem(0) or problem(1))


def publish_during_election(world, connection):
    """A message that is refused may or may not be stored."""
    messages = world.new_messages("p", TOPICS * 5, 1)
    # An edge that switches core nodes can be silent for so long that the other one takes its connector over.
    interrupt_connector(world)
    packets = [mqtt.publish_packet(each.topic, each.payload, 1, at) for at, each in enumerate(messages, 1)]
    for message, reason in zip(messages, connection.publish(packets, 1), strict=True):
        require(reason in (0, STORE_UNAVAILABLE), "refused", f"the publish of {message} got {reason:#x}")
        if reason:
            with world:
                world.tenant.refuse(message)
    connection.close()


@step("core_failures", weight=4, topologies=["c3"], core=["leader", 0, 1, 2], how=["kill", "kill", "stop"], edge=[0, 1])
def fail_core(world, core, how, edge):
    """Clients stay connected, and lose and repeat nothing. The node stays down until it or another process starts."""
    cores = world.deployment.cores
    only_if(len(cores) == 3)
    if not all(each.child for each in cores):
        recover_core(world)
    streams = open_streams(world)
    await_leaders(world, streams)
    if core == "leader":
        core = [each.name for each in cores].index(world.api("GET", "/cluster")["stream"]["leader"])
    publisher = world.connect("p", edge)
    world.cut_links()
    cores[core].stop(SIGNALS[how])
    publish_during_election(world, publisher)
    await_leaders(world, streams)
    await_connector_failover(world)


@step("core_failures", topologies=["c3"])
def recover_core(world):
    only_if(not all(core.child for core in world.deployment.cores))
    streams = open_streams(world)
    world.deployment.start()
    await_leaders(world, streams)
