"""Edits of services, connectors and plans, and restores of their tenants, while devices publish."""

from dataclasses import replace

from machine_steps import resume, shut_down
from readers import (
    FILE_READERS,
    OWN_CONNECTORS,
    PLANS,
    READERS,
    SERVICES,
    SHORT_PLAN,
    SITES,
    Definition,
    Layout,
    Ledger,
)
from site_changes import SITE_OF, Refusal, reload, through_api, through_apply, through_file, write_files
from sites import BURST, USER
from steps import only_if, step
from waiting import require
from world import World, password_hash

SELECTORS = {
    "typo": {"tenants": ("sight-*",), "plans": ()},
    "gold": {"tenants": (), "plans": ("gold",)},
    "paying": {"tenants": (), "plans": ("gold", "silver")},
    "all": {"tenants": ("site-*",), "plans": ()},
    "a": {"tenants": ("site-a",), "plans": ()},
    "b_and_trial": {"tenants": ("site-b",), "plans": ("trial",)},
}
FILTERS = ["tele/#", "tele/+", "tele/1/#", "logs/#", "tele/+,logs/#", "#", "tel/#"]
SELECTING_READERS = [name for name in READERS if name not in SITE_OF]
# For a reader of the configuration file, `api` changes the files of all edges, and `apply` only that of one.
INTERFACES = ["api", "apply"]
FIRST_LAYOUT = Layout(
    dict.fromkeys(SITES, "gold"),
    {
        name: Definition(tenants=(SITE_OF[name],)) if name in SITE_OF else Definition(plans=("gold",))
        for name in READERS
    },
)


def open_sites(world: World) -> Ledger:
    """The first step creates the tenants and their readers, which are all down."""
    only_if("edits" in world.features and "max_age" not in world.features)
    sites = world.sites
    if not sites.ledger:
        sites.ledger = Ledger(FIRST_LAYOUT)
        require(not through_apply(world, FIRST_LAYOUT, edge=0), "consequences", "creating the tenants has some")
        for site in SITES:
            world.api("POST", f"/tenants/{site}/users", {"name": USER, "hash": password_hash()})
        write_files(world, {name: FIRST_LAYOUT.readers[name] for name in FILE_READERS})
        reload(world, edge=0)
        sites.publish(edge=0)
    return sites.ledger


def request_change(world: World, layout: Layout, via: str, edge: int) -> Refusal | None:
    former = world.sites.ledger.layout
    if any(layout.readers[name] != former.readers[name] for name in FILE_READERS):
        return through_file(world, layout, edge, only_there=via == "apply")
    if via == "apply" or layout.readers.keys() - former.readers.keys():
        return through_apply(world, layout, edge)
    return through_api(world, layout, edge)


def change(world: World, layout: Layout, via: str, edge: int) -> None:
    """Makes a change that must need no confirmation."""
    sites = world.sites
    only_if(layout != sites.ledger.layout)
    with sites.traffic(layout, edge):
        refusal = request_change(world, layout, via, edge)
    require(not refusal, "consequences", refusal)
    sites.ledger.layout = layout
    sites.publish(edge)


def edit_reader(world: World, name: str, via: str, edge: int, **settings: object) -> None:
    """Creates it again if it was deleted."""
    layout = open_sites(world).layout
    definition = layout.readers.get(name, FIRST_LAYOUT.readers[name])
    change(world, layout.with_reader(name, replace(definition, **settings)), via, edge)


@step("edits", weight=4, reader=SELECTING_READERS, to=list(SELECTORS), via=INTERFACES, edge=[0, 1])
def edit_selector(world: World, reader: str, to: str, via: str, edge: int) -> None:
    edit_reader(world, reader, via, edge, **SELECTORS[to])


@step("edits", weight=6, reader=READERS, to=FILTERS, via=INTERFACES, edge=[0, 1])
def edit_topics(world: World, reader: str, to: str, via: str, edge: int) -> None:
    """Changes a service's filters, or a connector's routes."""
    edit_reader(world, reader, via, edge, topics=tuple(to.split(",")))


@step("edits", weight=1, reader=[name for name in READERS if name not in FILE_READERS], edge=[0, 1])
def delete_reader(world: World, reader: str, edge: int) -> None:
    ledger = open_sites(world)
    only_if(reader in ledger.layout.readers)
    world.sites.set_state(reader, "down")
    change(world, ledger.layout.with_reader(reader, None), "api", edge)
    with world:
        ledger.delete(reader)


@step(
    "edits", weight=4, site=SITES, to=["silver", "gold", SHORT_PLAN], via=[*INTERFACES, "both"], yes=[1, 0], edge=[0, 1]
)
def move_site(world: World, site: str, to: str, via: str, yes: int, edge: int) -> None:
    """With `both`, the same `mast apply` makes the readers of its former plan select the new one instead."""
    ledger = open_sites(world)
    former = ledger.layout.plans[site]
    only_if(to != former)
    layout = ledger.layout.with_plan(site, to)
    if via == "both":
        via = "apply"
        for name, definition in layout.readers.items():
            if name not in FILE_READERS and former in definition.plans:
                plans = tuple(plan for plan in PLANS if plan == to or plan in definition.plans and plan != former)
                layout = layout.with_reader(name, replace(definition, plans=plans))
    if to != SHORT_PLAN:
        change(world, layout, via, edge)
        return
    world.sites.publish(edge)
    with world.sites.traffic(layout, edge):
        refusal = request_change(world, layout, via, edge)
        require(refusal and refusal.consequences == {(site, "stream")}, "consequences", f"a shorter history: {refusal}")
        if yes:
            refusal.confirm()
    if yes:
        with world:
            ledger.confirm(site, "stream")
            ledger.layout = layout
    world.sites.publish(edge)
    world.sites.check_history(1 - edge)


@step("edits", reader=SERVICES, via=INTERFACES, yes=[1, 0], edge=[0, 1])
def limit_service(world: World, reader: str, via: str, yes: int, edge: int) -> None:
    """Lowers `max_messages` to one burst for a moment. Only the tenants that a confirmation names lose older ones."""
    ledger = open_sites(world)
    former = ledger.layout
    only_if(reader in former.readers)
    layout = former.with_reader(reader, replace(former.readers[reader], max_messages=len(BURST)))
    newest = world.sites.publish(edge)
    with world:
        world.sites.interrupt()
    if refusal := request_change(world, layout, via, edge):
        require(refusal.consequences <= {(site, reader) for site in SITES}, "consequences", refusal)
        if not yes:
            refusal.withdraw()
            return
        with world:
            for site, _ in refusal.consequences:
                ledger.confirm(site, reader, kept=newest)
        refusal.confirm()
    ledger.layout = layout
    require(not request_change(world, former, via, edge), "consequences", "a higher limit has some")
    ledger.layout = former


@step("edits", site=SITES, edge=[0, 1])
def back_up_site(world: World, site: str, edge: int) -> None:
    ledger = open_sites(world)
    with world:
        backup = ledger.begin_backup(site)
    with world.sites.traffic(ledger.layout, edge):
        world.deployment.command(edge, "backup", world.root / f"{site}.backup", "--tenant", site, "--force")
    with world:
        ledger.end_backup(backup)
    world.sites.backups[site] = backup
    world.sites.publish(edge)


@step("edits", weight=3, site=SITES, online=[1, 1, 1, 0], edge=[0, 1])
def restore_site(world: World, site: str, online: int, edge: int) -> None:
    """The tenant returns to its latest backup, with the plan, connector and backlogs that it had then."""
    ledger = open_sites(world)
    sites = world.sites
    if site not in sites.backups:
        back_up_site(world, site, edge)
    backup = sites.backups[site]
    file = world.root / f"{site}.backup"
    with world:
        layout = ledger.begin_restore(backup)
    if online:
        with sites.traffic(layout, edge, restored=backup):
            world.deployment.command(edge, "restore", file, "--online", "--force")
    else:
        shut_down(world)
        world.deployment.restore(file, "--force")
        with world:
            ledger.change(layout)
            ledger.layout = layout
            ledger.restore(backup, len(ledger.readings))
        resume(world, has_statistics=False)
    if OWN_CONNECTORS[site] not in layout.readers:
        with world:
            ledger.delete(OWN_CONNECTORS[site])
    sites.publish(edge)
    sites.check_history(1 - edge)


@step("edits", weight=3, reader=READERS, to=["up", "up", "down", "rejecting"], edge=[0, 1])
def switch_reader(world: World, reader: str, to: str, edge: int) -> None:
    """Starts or stops a service's backend or a connector's target. Rejected readings become dead letters."""
    open_sites(world)
    only_if(world.sites.states[reader] != to and not (to == "rejecting" and reader in SERVICES))
    world.sites.backend_edge = edge
    world.sites.set_state(reader, to)


@step("edits", weight=1, edge=[0, 1])
def drain_sites(world: World, edge: int) -> None:
    """All readers deliver their backlogs and one more burst, and then go down."""
    only_if(world.sites.ledger)
    world.sites.backend_edge = edge
    for name in READERS:
        world.sites.set_state(name, "up")
    world.sites.settle()
    world.sites.publish(edge)
    world.sites.settle()
    world.sites.check_history(edge)
    for name in READERS:
        world.sites.set_state(name, "down")
