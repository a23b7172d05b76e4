"""Finds every stable public path, through re-exports, renames and globs."""

import re
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass

from .output import Output
from .rustdoc import Definition, Item, Workspace

NAMESPACES = {"function": "value", "constant": "value", "static": "value", "macro": "macro"}

Exports = dict[Item | Definition, list[str]]


@dataclass(frozen=True)
class Member:
    """A public name in a module. It is stable if both its target and its re-export are."""

    target: Item | Definition
    is_stable: bool


def find_exports(workspace: Workspace, roots: Iterable[str], earlier: list[str], output: Output) -> Exports:
    """Omits a path with an unstable segment, unless the lines of earlier releases use it."""
    exports: Exports = defaultdict(list)
    released = set(re.findall(r"\w+(?:::\w+)+", "\n".join(earlier)))

    def members(module: Item, importers: list[Item]) -> dict[tuple[str, str], Member]:
        """Returns a module's public members by name and namespace."""
        if module.kind == "enum":
            return {(item.name, "type"): Member(item, item.is_stable) for item in module.children("variants")}
        named: dict[tuple[str, str], Member] = {}
        globbed: dict[tuple[str, str], Member] = {}
        for item in module.children("items"):
            if not item.is_public:
                continue
            if item.kind != "use":
                named[item.name, NAMESPACES.get(item.kind, "type")] = Member(item, item.is_stable)
                continue
            target = workspace.resolve(item.crate, item.inner["id"])
            if isinstance(target, Definition) and target.path.partition("::")[0] in workspace.crates:
                output.gap("re-exported workspace item that rustdoc does not describe", target.path)
            if not item.inner["is_glob"]:
                is_stable = item.is_stable and (isinstance(target, Definition) or target.is_stable)
                named[item.inner["name"], NAMESPACES.get(target.kind, "type")] = Member(target, is_stable)
            elif isinstance(target, Definition):
                output.gap("glob re-export of a third-party module", target.path)
            elif target not in importers:
                for key, member in members(target, [*importers, module]).items():
                    globbed[key] = Member(member.target, item.is_stable and member.is_stable)
        return globbed | named

    def visit(module: Item, prefix: str, parents: list[Item], *, is_stable: bool) -> None:
        for (name, _), member in members(module, []).items():
            path = f"{prefix}::{name}"
            target = member.target
            is_stable_path = is_stable and member.is_stable
            if is_stable_path or path in released:
                exports[target].append(path)
            if isinstance(target, Item) and target.kind == "module" and target not in parents:
                visit(target, path, [*parents, module], is_stable=is_stable_path)

    for root in roots:
        visit(workspace.crates[root].root, root, [], is_stable=True)
    return dict(exports)
