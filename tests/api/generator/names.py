"""Chooses the path by which generated lines name each type and trait."""

import re
from collections.abc import Iterator
from itertools import combinations

from .compiler import Compiler
from .exports import Exports
from .rustdoc import Definition, Item, Workspace, references

# Prefixes of definition paths, and the paths under which programs reach them.
FACADES = {
    "alloc::": "std::",
    "axum_core::": "axum::",
    "clap_builder::": "clap::",
    "core::": "std::",
    "futures_core::": "futures_util::",
    "http::": "axum::http::",
    "rustls_pki_types::": "rustls::pki_types::",
    "serde_core::": "serde::",
}
# Items of the standard library that are in scope, through its prelude or src/support.rs.
IN_SCOPE = re.compile(
    r"std::(boxed::Box|clone::Clone|cmp::(Partial)?(Eq|Ord)|convert::(From|Into)|default::Default|fmt::Debug"
    r"|iter::Iterator|marker::(Copy|Send|Sized|Sync|Unpin)|ops::Fn(Mut|Once)?|option::Option"
    r"|panic::(Ref)?UnwindSafe|result::Result|string::String|sync::Arc|vec::Vec)"
)

Names = dict[Item | Definition, str]


def own_names(workspace: Workspace, exports: Exports, earlier: list[str]) -> Names:
    """Prefers the paths that earlier releases used first, so that unchanged items repeat their lines."""
    imported = re.findall(r"\{ use ([\w:]+) as _;", "\n".join(earlier))
    rank = {path: position for position, path in enumerate(imported)}
    names: Names = {
        item: min(paths, key=lambda path: (rank.get(path, len(rank)), len(path), path))
        for item, paths in exports.items()
    }
    # A type alias may be a type's only public path.
    for alias in exports:
        if isinstance(alias, Item) and alias.kind == "type_alias":
            path = alias.inner["type"].get("resolved_path")
            if path and not path["args"]:
                names.setdefault(workspace.resolve(alias.crate, path["id"]), names[alias])
    return names


def third_party_names(workspace: Workspace, compiler: Compiler) -> Names:
    """Asks the compiler for public paths, because rustdoc gives only the module that defines an item."""
    mentioned = {
        workspace.resolve(crate, key)
        for crate in workspace.crates.values()
        for item in crate.items.values()
        if item.is_local and not (item.kind == "impl" and item.inner["blanket_impl"])
        for key in references(item.inner)
        if key in crate.definitions
    }
    imports = [
        (definition, path, f"const _: () = {{ use {path}; }};")
        for definition in mentioned
        if isinstance(definition, Definition)
        for path in _candidates(definition.path)
        if path.partition("::")[0] in ("std", *compiler.libraries)
    ]
    rejected = compiler.rejected(sorted({line for _, _, line in imports}))
    names: Names = {}
    for definition, path, line in imports:
        if line not in rejected:
            names.setdefault(definition, path.split("::")[-1] if IN_SCOPE.fullmatch(path) else path)
    return names


def _candidates(path: str) -> Iterator[str]:
    """Yields the path with ever more modules left out: `std::io::error::Error`, `std::io::Error`, ..."""
    for prefix, facade in FACADES.items():
        if path.startswith(prefix):
            path = facade + path.removeprefix(prefix)
    crate, *modules, name = path.split("::")
    for length in range(len(modules), -1, -1):
        for kept in combinations(modules, length):
            yield "::".join([crate, *kept, name])
