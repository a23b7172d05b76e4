"""Turns seeds into scripts."""

import random
from collections.abc import Collection

import access_steps  # noqa: F401 (registers its steps)
import alarm_steps  # noqa: F401 (registers its steps)
import apply_steps  # noqa: F401 (registers its steps)
import clock_steps  # noqa: F401 (registers its steps)
import core_steps  # noqa: F401 (registers its steps)
import database_steps  # noqa: F401 (registers its steps)
import delay_steps  # noqa: F401 (registers its steps)
import edit_steps  # noqa: F401 (registers its steps)
import enrollment_steps  # noqa: F401 (registers its steps)
import erase_steps  # noqa: F401 (registers its steps)
import fleet_steps  # noqa: F401 (registers its steps)
import history_steps  # noqa: F401 (registers its steps)
import lock_steps  # noqa: F401 (registers its steps)
import machine_steps  # noqa: F401 (registers its steps)
import permission_steps  # noqa: F401 (registers its steps)
import plan_steps  # noqa: F401 (registers its steps)
import receipt_steps  # noqa: F401 (registers its steps)
import republish_steps  # noqa: F401 (registers its steps)
import role_steps  # noqa: F401 (registers its steps)
import service_steps  # noqa: F401 (registers its steps)
import sharing_steps  # noqa: F401 (registers its steps)
import tombstone_steps  # noqa: F401 (registers its steps)
from model import DEVICES, GROUP_FILTERS, READER, WORKERS
from readers import READERS, SITES
from steps import STEPS, format_step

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
    "files": 0.25,
    "fleet": 0.1,
    "core_failures": 0.8,
}
# These cost waiting time, and come with erasures. Each has its own draw, so its share affects no other script.
SLOW_FEATURES = {"wrong_clock": 0.2, "erasure_ends": 0.2}
# Their steps are inserted into the finished script, so its other steps stay the same.
INSERTED_FEATURES = {
    "copies": 0.3,
    "wrong_roles": 0.2,
    "locks": 0.3,
    "plans": 0.3,
    "receipts": 0.2,
    "enrollment": 0.3,
    "sharing": 0.3,
    "services": 0.2,
    "delays": 0.15,
    "database": 0.1,
    "reconnects": 0.3,
    "edits": 0.3,
    "permissions": 0.3,
}
INSERTED_STEPS = 2
# The feature `edits` has many kinds of step, which matter in sequence.
INSERTED_EDITS = 16
# These put an inserted feature to use at the start.
INSERTED_OPENINGS = {"sharing": [["share"], ["limit_plan", "share by=plan"], ["share", "shared_target up=0"]]}
# These change how steps behave, and leave the script as it is.
STEPLESS_FEATURES = {"bursts": 0.4}
# CI runs the seeds before this, and reaches the slow steps with `--every-step`.
FIRST_SLOW_SEED = 10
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
    "fleet": ["add_fleet", "disconnect_fleet", "command_fleet"],
    "erasure_ends": ["publish", "erase_sleeper", "await_erasures"],
    "wrong_clock": ["publish", "erase", "set_clock", "publish", "erase", "outage"],
}
LENGTH = 30
# What a step with its default arguments needs in order to apply, whatever came before.
PREPARATIONS = {
    "acknowledge": ["connect take=0", "publish"],
    "await_erasures": ["retain topic=m/3/v", "erase of=m/1/#"],
    "command_fleet": ["add_fleet"],
    "connect_fleet": ["add_fleet"],
    "delete_authorization": ["authorize"],
    "delete_connector": ["connector"],
    "delete_group": ["declare"],
    "delete_limit": ["limit"],
    "delete_retained": ["retain"],
    "delete_session": ["connect", "disconnect"],
    "delete_stream": ["stream"],
    "denied_will": ["authorize"],
    "disconnect": ["connect"],
    "disconnect_fleet": ["add_fleet", "connect_fleet every=3"],
    "downgrade": ["subscribe"],
    "drain_sites": ["switch_reader"],
    "end_rotation": ["rotate_password"],
    "erase": ["erase of=m/1/#"],
    "fail_topic": ["connector"],
    "kick": ["connect"],
    "leave_plan": ["limit_plan"],
    "limit_service": ["edit_topics to=tele/1/#"],
    "publish_partly_denied": ["authorize"],
    "publish_sparkplug": ["sparkplug"],
    "purge": ["subscribe", "disconnect", "publish"],
    "read_history": ["stream"],
    "read_presence": ["presence"],
    "recover_core": ["fail_core how=stop"],
    "repair_topic": ["connector", "fail_topic", "publish"],
    "replay": ["stream"],
    "revoke": ["connect"],
    "rewind_connector": ["stream", "connector"],
    "rewind_group": ["stream", "declare"],
    "rules": ["rules to=secret", "publish"],
    "shared_target": ["share", "shared_target up=0", "publish"],
    "subscribe_partly_denied": ["authorize"],
    "switch_reader": ["switch_reader to=down"],
    "target": ["target up=0", "publish"],
    "toggle_locks": ["connector"],
    "try_locks": ["connector"],
    "try_plan": ["limit_plan"],
    "unshare": ["share"],
    "unsubscribe": ["subscribe"],
}
CONSUMERS = ["stream", "connector", "subscribe", "subscribe client=d2 qos=2", "declare order=topic", "join"]


def generated_steps(topology):
    return [name for name, step in STEPS.items() if step.weight and topology in (step.topologies or [topology])]


def deal(seeds, topology):
    """Returns a script for each seed, with its share of all steps."""
    names = generated_steps(topology)
    # Only one script pays for each of these.
    costly = ("fleet", "core_failures", "erasure_ends", "edits")
    # A delay does not apply under a wrong clock. Adjacent hands go to different scripts.
    incompatible = ("wrong_clock", "delays")
    hands = [[name for name in names if STEPS[name].feature == feature] for feature in costly + incompatible]
    hands += [[name] for name in names if not any(name in hand for hand in hands)]
    scripts = []
    for at, seed in enumerate(seeds):
        own = [name for hand in hands[at :: len(seeds)] for name in hand]
        random.Random(seed).shuffle(own)
        features = sorted({STEPS[name].feature for name in own} - {None})
        script = [" ".join(["features", *features]), *CONSUMERS]
        for name in own:
            script += ["publish", *PREPARATIONS.get(name, []), name]
            script += CONSUMERS if name == "recreate_tenant" else []
        scripts.append(script)
    return scripts


def insert_steps(steps: list[str], feature: str, draw: random.Random) -> None:
    if feature == "edits":
        insert_edits(steps, draw)
        return
    for name in draw.choices([name for name, step in STEPS.items() if step.feature == feature], k=INSERTED_STEPS):
        arguments = {key: draw.choice(values) for key, values in STEPS[name].choices.items()}
        steps.insert(len(steps) - draw.randrange(LENGTH), format_step(name, arguments))


def insert_edits(steps: list[str], draw: random.Random) -> None:
    """Most edits concern two readers and one tenant, so that they build on each other."""
    names = [name for name, step in STEPS.items() if step.feature == "edits"]
    favourites = [*draw.sample(READERS, 2), draw.choice(SITES)]
    for name in draw.choices(names, [STEPS[name].weight for name in names], k=INSERTED_EDITS):
        arguments = {
            key: draw.choices(values, [5 if value in favourites else 1 for value in values])[0]
            for key, values in STEPS[name].choices.items()
        }
        steps.insert(len(steps) - draw.randrange(LENGTH), format_step(name, arguments))


def generate(seed: int, required: Collection[str] = ()) -> list[str]:
    """The script has the `required` ones of `INSERTED_FEATURES`, whatever their share."""
    draw = random.Random(seed)
    features = [name for name, share in FEATURES.items() if draw.random() < share]
    slow = [name for name, share in SLOW_FEATURES.items() if random.Random(f"{name}-{seed}").random() < share]
    if slow and seed >= FIRST_SLOW_SEED:
        features = list(dict.fromkeys([*features, "erasures", *slow]))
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
    for feature, share in INSERTED_FEATURES.items():
        own_draw = random.Random(f"{feature}-{seed}")
        if (own_draw.random() < share and seed >= FIRST_SLOW_SEED) or feature in required:
            features.append(feature)
            insert_steps(steps, feature, own_draw)
            steps[:0] = own_draw.choice(INSERTED_OPENINGS.get(feature, [[]]))
    features += [name for name, share in STEPLESS_FEATURES.items() if random.Random(f"{name}-{seed}").random() < share]
    return [" ".join(["features", *features]), *steps]
