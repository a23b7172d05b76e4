"""Finds every public path, through re-exports, renames and globs."""

from collections import defaultdict
from collections.abc import Iterable

from .output import Output
from .rustdoc import Definition, Item, Workspace

NAMESPACES = {"function": "value", "constant": "value", "static": "value", "macro": "macro"}

Exports = dict[Item | Definition, list[str]]


def find_exports(workspace: Workspace, roots: Iterable[str], output: Output) -> Exports:
    exports: Exports = defaultdict(list)

    def members(module: Item, importers: list[Item]) -> dict[tuple[str, str], Item | Definition]:
        """Returns a module's public members by name and namespace."""
        if module.kind == "enum":
            return {(variant.name, "type"): variant for variant in module.children("variants")}
        named: dict[tuple[str, str], Item | Definition] = {}
        globbed: dict[tuple[str, str], Item | Definition] = {}
        for item in module.children("items"):
            if not item.is_public:
                continue
            if item.kind != "use":
                named[item.name, NAMESPACES.get(item.kind, "type")] = item
                continue
            target = workspace.resolve(item.crate, item.inner["id"])
            if not item.inner["is_glob"]:
                named[item.inner["name"], NAMESPACES.get(target.kind, "type")] = target
            elif isinstance(target, Definition):
                output.gap("glob re-export of a third-party module", target.path)
            elif target not in importers:
                globbed |= members(target, [*importers, module])
        return globbed | named

    def visit(module: Item, path: str, parents: list[Item]) -> None:
        for (name, _), member in members(module, []).items():
            exports[member].append(f"{path}::{name}")
            if isinstance(member, Item) and member.kind == "module" and member not in parents:
                visit(member, f"{path}::{name}", [*parents, module])

    for root in roots:
        visit(workspace.crates[root].root, root, [])
    return dict(exports)
