"""A tenant that is managed from files."""

import re
import tempfile
from pathlib import Path

from confirmations import exceeds_limit
from model import GROUP_FILTERS
from operator_steps import LIMITS
from steps import only_if, step

NOT_CONFIRMED = 1
HAS_DRIFT = 3
GROUP_LIMIT = 50


def keep(tenant, text):
    return text


def add_group(tenant, text):
    group = next((name for name in GROUP_FILTERS if name not in tenant.declared), None)
    only_if(group)
    tenant.declared[group] = GROUP_LIMIT
    return f'{text}\n[group.{group}]\nfilter = "{GROUP_FILTERS[group]}"\nmax_messages = {GROUP_LIMIT}\n'


def replace_limits(tenant, text):
    """Sets the queue limit, and leaves the other limits to be pruned."""
    limits = {"offline_messages": LIMITS["offline_messages"]}
    only_if(tenant.limits != limits)
    tenant.limits = limits
    text = re.sub(r"^\[limits\]\n(.+\n)*", "", text, flags=re.MULTILINE)
    return f"{text}\n[limits]\noffline_messages = {limits['offline_messages']}\n"


CHANGES = {"none": keep, "group": add_group, "limits": replace_limits}


@step("files", weight=4, routes=["POST /apply"], change=list(CHANGES), edge=[0, 1])
def apply(world, change, edge):
    """Exports the tenant, edits its file and applies it. All else must stay, including backlogs and revocations."""
    directory = Path(tempfile.mkdtemp(prefix="files-", dir=world.root))
    file = directory / "tenants/acme.toml"
    deployment = world.deployment
    deployment.command(edge, "export", directory, "-t", "acme")
    deletes = change == "limits" and exceeds_limit(world, "offline_messages", LIMITS["offline_messages"])
    with world.lock:
        file.write_text(CHANGES[change](world.tenant, file.read_text()))
        world.tenant.apply_limits()
    command = ["apply", "-f", directory, "-t", "acme", "--prune"]
    deployment.command(edge, *command, "--dry-run", status=0 if change == "none" else HAS_DRIFT)
    if deletes:
        deployment.command(edge, *command, status=NOT_CONFIRMED)
    deployment.command(edge, *command, *(["--yes"] if change == "limits" else []))
    deployment.command(1 - edge, *command, "--dry-run")
