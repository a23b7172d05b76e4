"""Writes the lines for inherent members and trait implementations, including auto traits."""

from collections import defaultdict
from dataclasses import replace

from .output import Output
from .rustdoc import Item, Workspace, references
from .syntax import Generics, Printer
from .values import write_value

# The compiler implements these, and stable Rust cannot name them.
UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}


def impls_by_owner(workspace: Workspace) -> dict[Item, list[Item]]:
    """Assigns each impl to the first workspace item in its type or trait, which may be in another crate."""
    impls = defaultdict(list)
    for crate in workspace.crates.values():
        for item in crate.items.values():
            # rustdoc repeats each blanket impl for every type that it covers.
            if item.kind != "impl" or item.inner["blanket_impl"] or item.inner["is_negative"]:
                continue
            if item.inner["trait"] and item.inner["trait"]["path"] in UNSTABLE_TRAITS:
                continue
            keys = references([item.inner["for"], item.inner["trait"]])
            mentioned = [workspace.resolve(crate, key) for key in keys]
            own = [target for target in mentioned if isinstance(target, Item)]
            if item.is_stable and own and all(target.is_public for target in own):
                impls[own[0]].append(item)
    return impls


def write_impls(output: Output, printer: Printer, owner: str, impls: list[Item]) -> None:
    bounds: dict[tuple[Generics, str], set[str]] = defaultdict(set)
    for item in impls:
        with output.attempt(f"an impl of {owner}"):
            local = replace(printer, crate=item.crate)
            subject = local.bind("'_", "'any").type(item.inner["for"])
            local = local.bind("Self", subject)
            bound = _bound(local.bind("'_", "'any"), item) if item.inner["trait"] else ""
            generics = local.generics(item.inner["generics"])
            if "'any" in subject + bound:
                generics += Generics(("'any",))
            if bound:
                bounds[generics, subject].add(bound)
                continue
            for member in item.children("items"):
                if member.is_public and member.is_stable:
                    write_value(output, local, member, f"<{subject}>::{member.name}", generics)
    for (generics, subject), traits in bounds.items():
        joined = " + ".join(sorted(traits))
        if generics.parameters:
            output.scoped(generics.function(f"x: Box<{subject}>", "x", f"Box<impl ?Sized + {joined}>"))
        else:
            # The compiler rejects a bound without generic parameters unless it holds.
            output.scoped(f"fn f() where {subject}: {joined} {{}}")


def _bound(printer: Printer, item: Item) -> str:
    types = [member for member in item.children("items") if member.kind == "assoc_type"]
    constraints = [f"{member.name} = {printer.type(member.inner['type'])}" for member in types]
    return printer.path(item.inner["trait"], constraints)
