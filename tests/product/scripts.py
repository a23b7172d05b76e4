"""Generates, runs and shrinks scripts. A script's first line lists its features, and each other line is a step."""

import random
import shutil
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

import access_steps  # noqa: F401 (registers its steps)
import alarm_steps  # noqa: F401 (registers its steps)
import erase_steps  # noqa: F401 (registers its steps)
import history_steps  # noqa: F401 (registers its steps)
import machine_steps  # noqa: F401 (registers its steps)
from model import DEVICES, GROUP_FILTERS, READER, WORKERS
from steps import STEPS, format_step, perform
from waiting import Violation
from world import World

# The share of the seeds that have each feature.
FEATURES = {
    "devices": 0.5,
    "groups": 0.6,
    "stream": 0.6,
    "connector": 0.35,
    "retained": 0.4,
    "wills": 0.2,
    "presence": 0.3,
    "rules": 0.3,
    "limits": 0.4,
    "purges": 0.3,
    "tenants": 0.25,
    "restarts": 0.3,
    "crashes": 0.4,
    "restores": 0.4,
    "partitions": 0.3,
    "pauses": 0.3,
    "trimming": 0.5,
    "max_age": 0.1,
    "telemetry": 0.5,
    "slow_link": 0.25,
    "clock_steps": 0.1,
    "space": 0.3,
    "one_shard": 0.15,
    "erasures": 0.4,
    "bans": 0.25,
    "rotations": 0.15,
    "sparkplug": 0.2,
    "authorization": 0.25,
    "alarms": 0.04,
}
# The steps that put a feature to use at the start.
OPENINGS = {
    "space": ["leave_sleeper"],
    "authorization": ["authorize"],
    "sparkplug": ["sparkplug", "publish_sparkplug"],
    "stream": ["stream"],
    "presence": ["presence"],
    "limits": ["limit", "limit"],
    "retained": ["retain", "retain"],
    "rules": ["rules"],
    "connector": ["connector", "target"],
    "devices": ["subscribe", "subscribe"],
    "groups": ["declare", "connect", "join", "join", "acknowledge"],
}
LENGTH = 30


def generate(seed):
    draw = random.Random(seed)
    features = [name for name, share in FEATURES.items() if draw.random() < share]
    # Few actors meet more often.
    groups = draw.sample(list(GROUP_FILTERS), draw.choice([1, 1, 2])) if "groups" in features else []
    absent = {*GROUP_FILTERS, *WORKERS} - {*groups, *(name for name, group in WORKERS.items() if group in groups)}
    absent |= set() if "devices" in features else set(DEVICES)
    absent |= set() if "stream" in features else {READER}
    enabled = [name for name, step in STEPS.items() if step.feature in (None, *features)]
    names = [name for feature, opening in OPENINGS.items() if feature in features for name in opening]
    # Each seed favours a few kinds of step, so that rare ones follow each other too.
    names += draw.choices(enabled, [STEPS[name].weight * draw.choice([1, 1, 1, 5]) for name in enabled], k=LENGTH)
    latest = {}

    def choose(key, values):
        if key != "client" or latest.get(key) not in values or draw.random() < 0.4:
            latest[key] = draw.choice([value for value in values if value not in absent] or values)
        return latest[key]

    steps = [format_step(name, {key: choose(key, own) for key, own in STEPS[name].choices.items()}) for name in names]
    return [" ".join(["features", *features]), *steps]


def closing(world):
    """The steps after which nothing may wait. The last burst shows that no duplicate is still to come."""
    yield from ["read_presence", "rules", "repair_topic", "target"]
    for name in list(world.tenant.sessions):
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
    except (Violation, OSError) as error:
        result.kind = getattr(error, "kind", "unreachable")
        result.details = f"{error}\n  at {line}" + (f"\n  data and logs: {root}" if keep else "")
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
