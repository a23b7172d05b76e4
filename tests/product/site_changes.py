"""Makes one change through the API, `mast apply` or the configuration file, and reports its consequences."""

import re
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from deployment import toml
from readers import FILE_READERS, OWN_CONNECTORS, PLANS, SERVICES, SITES, STREAM_FILTER, Definition, Layout
from sites import SECRET
from waiting import require
from world import World

SITE_OF = {name: site for site, name in OWN_CONNECTORS.items()}
CONSEQUENCE = re.compile(r"^! tenant (\S+): \w+ of the (stream|service) (\w+) falls", re.MULTILINE)


@dataclass
class Refusal:
    """A change that waits for its confirmation."""

    # Pairs of a tenant and either "stream" or the name of a service.
    consequences: set[tuple[str, str]]
    confirm: Callable[[], object]
    withdraw: Callable[[], object] = lambda: None


def subjects(items: list[dict]) -> set[tuple[str, str]]:
    require(all(item["effect"] == "deletes" for item in items), "consequences", items)
    objects = ((item["tenant"], *item["object"].split("/")) for item in items)
    return {(tenant, name if kind == "service" else kind) for tenant, kind, name in objects}


def settings_of(world: World, name: str, definition: Definition) -> dict:
    settings = {"topics": definition.topics}
    if name not in SITE_OF:
        settings |= {"tenants": definition.tenants, "plans": definition.plans}
    if name in SERVICES:
        return settings | {"max_messages": definition.max_messages}
    url = f"http://{world.sites.target.address}/{name}"
    return settings | {"url": [url], "batch": 100, "retry_min": "100ms", "retry_max": "500ms"}


def table_of(world: World, name: str, definition: Definition, secret: dict) -> dict:
    kind, extra = ("service", secret) if name in SERVICES else ("connector", {})
    return {f"{kind}.{name}.{key}": value for key, value in (settings_of(world, name, definition) | extra).items()}


def path_of(name: str) -> str:
    if name in SITE_OF:
        return f"/tenants/{SITE_OF[name]}/connectors/{name}"
    return f"/services/{name}" if name in SERVICES else f"/connectors/{name}"


def request(world: World, method: str, path: str, body: dict | None, edge: int) -> Refusal | None:
    status, response = world.deployment.send(method, path, body, edge)
    if response.get("code") != "needs_confirmation":
        require(status < 300, "API", f"{method} {path}: {status} {response}")
        return None
    consequences = response["consequences"]

    def confirm() -> None:
        status, response = world.deployment.send(method, path, body, edge, confirmation=consequences["confirmation"])
        require(status < 300, "API", f"{method} {path}, confirmed: {status} {response}")

    return Refusal(subjects(consequences["items"]), confirm)


def through_api(world: World, layout: Layout, edge: int) -> Refusal | None:
    """For a layout that differs in one tenant's plan or in one existing reader."""
    former = world.sites.ledger.layout
    for site in SITES:
        if layout.plans[site] != former.plans[site]:
            return request(world, "PATCH", f"/tenants/{site}", {"plan": layout.plans[site]}, edge)
    [name] = [name for name, definition in former.readers.items() if layout.readers.get(name) != definition]
    if name not in layout.readers:
        return request(world, "DELETE", path_of(name), None, edge)
    settings = settings_of(world, name, layout.readers[name])
    return request(world, "PATCH", path_of(name), settings if name in SERVICES else {"settings": settings}, edge)


def write_directory(world: World, layout: Layout) -> Path:
    files = {"broker.toml": {}}
    for plan, keep in PLANS.items():
        files[f"plans/{plan}.toml"] = {"stream.recent.filter": STREAM_FILTER, "stream.recent.keep": keep}
    for site in SITES:
        files[f"tenants/{site}.toml"] = {"plan": layout.plans[site]}
    for name, definition in layout.readers.items():
        if name not in FILE_READERS:
            file = f"tenants/{SITE_OF[name]}.toml" if name in SITE_OF else "broker.toml"
            files[file] |= table_of(world, name, definition, {"secret.file": "secrets/service"})
    directory = Path(tempfile.mkdtemp(prefix="sites-", dir=world.root))
    for file, text in ({file: toml(own) for file, own in files.items()} | {"secrets/service": SECRET}).items():
        (directory / file).parent.mkdir(exist_ok=True)
        (directory / file).write_text(text)
    return directory


def through_apply(world: World, layout: Layout, edge: int) -> Refusal | None:
    command = ["apply", "-f", write_directory(world, layout)]
    result = world.deployment.command(edge, *command, status=None)
    if result.returncode == 0:
        return None
    output = result.stdout + result.stderr
    listed = CONSEQUENCE.findall(output)
    require(listed and len(listed) == len(re.findall("^! ", output, re.MULTILINE)), "apply", output)
    consequences = {(tenant, name if kind == "service" else kind) for tenant, kind, name in listed}
    return Refusal(consequences, lambda: world.deployment.command(edge, *command, "--yes"))


def write_files(world: World, readers: dict[str, Definition], edges: list[int] | None = None) -> None:
    """Replaces the tables of these readers in the configuration files of some edges, by default all."""
    for edge in edges or range(len(world.deployment.edges)):
        settings = {}
        for name, definition in readers.items():
            settings |= table_of(world, name, definition, {"secret": SECRET})
        world.deployment.edge(edge).configure(settings)
        world.sites.files.setdefault(edge, {}).update(readers)


def reload(world: World, edge: int, confirmation: str | None = None) -> list[dict]:
    """Returns the lists of consequences that are not confirmed."""
    status, response = world.deployment.send("POST", "/reload", None, edge, confirmation=confirmation)
    require(status == 200 and not any(item.get("error") for item in response["items"]), "reload", response)
    return response.get("unconfirmed") or []


def through_file(world: World, layout: Layout, edge: int, only_there: bool = False) -> Refusal | None:
    """The file that has changed last decides, so a change may reach only the edge `edge`."""
    former = world.sites.ledger.layout.readers
    changed = {name: layout.readers[name] for name in FILE_READERS if layout.readers[name] != former[name]}
    edges = list(range(len(world.deployment.edges)))
    own = edge % len(edges)
    if only_there and all(world.sites.files[own][name] != definition for name, definition in changed.items()):
        edges = [own]
    write_files(world, changed, edges)
    unconfirmed = reload(world, edge)
    if not unconfirmed:
        return None

    def confirm() -> None:
        left = reload(world, edge, ",".join(each["confirmation"] for each in unconfirmed))
        require(not left, "reload", f"these remain after their confirmation: {left}")

    def withdraw() -> None:
        write_files(world, {name: former[name] for name in changed}, edges)
        left = reload(world, edge)
        require(not left, "reload", f"these remain after the edit was undone: {left}")

    return Refusal(subjects([item for each in unconfirmed for item in each["items"]]), confirm, withdraw)
