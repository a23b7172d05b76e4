"""Runs and shrinks scripts. A script's first line lists its features, and each other line is a step."""

import shutil
import tempfile
import traceback
from dataclasses import dataclass, field
from pathlib import Path

from steps import perform
from waiting import Violation
from world import World


def closing(world):
    """The steps after which nothing may wait. The last burst shows that no duplicate is still to come."""
    if "erasure_ends" in world.features:
        yield "await_erasures"
    if "locks" in world.features:
        yield "try_locks"
    yield from ["drain_sites", "read_presence", "rules", "repair_topic", "target", "shared_target", "connect_fleet"]
    for name in [name for name in world.tenant.sessions if name not in world.tenant.fleet]:
        client = world.clients[name]
        yield f"acknowledge client={name}" if client.connection else f"connect client={name} edge={client.edge}"
    for group in world.tenant.declared:
        if not world.tenant.members(group):
            yield f"join client={group}1"
    yield from ["publish", "read_retained", "read_history since=created", "try_passwords", "check_space"]


@dataclass
class Result:
    kind: str = ""
    details: str = ""
    # The lines up to the failure, without those that did not apply.
    script: list = field(default_factory=list)


def run(script, topology, keep=False):
    root = Path(tempfile.mkdtemp(prefix="mast-product-"))
    world = World(root, topology, script[0].split()[1:])
    result = Result(script=script[:1])
    line = "the start"
    try:
        world.start()
        for line in script[1:]:
            result.script.append(line)
            if not perform(world, line):
                result.script.pop()
        for step in closing(world):
            line = f"the closing {step}"
            perform(world, step)
        world.check_drops()
        world.check_neighbour()
        world.check_counters()
    except Exception as error:  # noqa: BLE001 (if it left the worker, it would end the reports of all other runs)
        is_known = isinstance(error, Violation | OSError)
        result.kind = getattr(error, "kind", "unreachable") if is_known else type(error).__name__
        text = str(error) if is_known else traceback.format_exc()
        result.details = f"{text}\n  at {line}" + (f"\n  data and logs: {root}" if keep else "")
    finally:
        world.close()
        if not (keep and result.kind):
            shutil.rmtree(root, ignore_errors=True)
    return result


def without_a_word(script):
    for at, line in enumerate(script):
        words = line.split()
        for index in range(1, len(words)):
            yield [*script[:at], " ".join(words[:index] + words[index + 1 :]), *script[at + 1 :]]


def shrink(failure, run_all):
    """Removes steps, and then features and arguments, while the same kind of failure remains."""
    size = len(failure.script) // 2
    while size >= 0:
        script = failure.script
        if size:
            candidates = [script[:at] + script[at + size :] for at in range(1, len(script), size)]
        else:
            candidates = list(without_a_word(script))
        if smaller := next((result for result in run_all(candidates) if result.kind == failure.kind), None):
            failure = smaller
        else:
            size = size // 2 if size else -1
    return failure
