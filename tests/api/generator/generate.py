"""Turns a release's public items into lines that compile against that release."""

from collections.abc import Iterable, Iterator

from .auto_traits import write_omitted_auto_traits
from .compiler import Compiler
from .exports import find_exports
from .impls import impls_by_owner, write_impls
from .names import Names, own_names, third_party_names
from .output import Output
from .rustdoc import Definition, Item, Workspace, references
from .shapes import fields, write_type
from .syntax import Generics, Printer
from .traits import write_trait
from .values import write_value


def generate(workspace: Workspace, roots: Iterable[str], compiler: Compiler, earlier: list[str]) -> Output:
    """Returns the lines that `earlier` lacks."""
    output = Output()
    exports = find_exports(workspace, roots, earlier, output)
    own = own_names(workspace, exports, earlier)
    names = own | third_party_names(workspace, compiler)
    impls = impls_by_owner(workspace)
    for item, name in sorted(own.items(), key=lambda entry: entry[1]):
        paths = [name, *sorted(exports.get(item, []))]
        if isinstance(item, Definition):
            for path in paths:
                output.scoped(f"use {path} as _;")
            continue
        printer = Printer(workspace, names, item.crate)
        for path in paths:
            with output.attempt(path):
                _write_item(output, printer, item, path)
        write_impls(output, printer, name, impls.get(item, []))
    write_omitted_auto_traits(output, own, compiler)
    _report_unnamed(output, workspace, names, impls)

    known = set(earlier)
    lines = [line for line in dict.fromkeys(output.lines) if line not in known]
    rejected = compiler.rejected(lines)
    for line, error in rejected.items():
        if line not in output.probes:
            output.gap("does not compile against its own release", f"{line} {error!r}")
    output.lines = [line for line in lines if line not in rejected]
    return output


def _write_item(output: Output, printer: Printer, item: Item, path: str) -> None:
    if item.kind in ("function", "constant", "static"):
        write_value(output, printer, item, path, Generics())
        return
    output.scoped(f"use {path} as _;")
    if item.kind in ("struct", "enum", "type_alias"):
        write_type(output, printer, item, path)
    elif item.kind == "trait":
        write_trait(output, printer, item, path)
    elif item.kind not in ("module", "variant"):
        output.gap(f"contents of a {item.kind}", path)


def _report_unnamed(
    output: Output, workspace: Workspace, names: Names, impls: dict[Item, list[Item]]
) -> None:
    """Reports the types that programs can reach through public signatures, but cannot name."""
    pending = [item for item in names if isinstance(item, Item)]
    seen = set(names)
    while pending:
        item = pending.pop()
        pending.extend(member for member in _public_members(item, impls.get(item, [])) if member.is_stable)
        for key in references(item.inner):
            target = workspace.resolve(item.crate, key)
            if target in seen:
                continue
            seen.add(target)
            if isinstance(target, Definition):
                output.gap("third-party type missing from Cargo.toml or FACADES", target.path)
                continue
            pending.append(target)
            if target.kind != "type_alias":
                output.gap("members of a type without a public path", item.crate.definitions[key].path)


def _public_members(item: Item, impls: list[Item]) -> Iterator[Item]:
    for block in impls:
        yield from (member for member in block.children("items") if member.is_public)
    match item.kind:
        case "struct":
            yield from (field for field in fields(item) if field.is_public)
        case "enum":
            for variant in item.children("variants"):
                if variant.is_stable:
                    yield from fields(variant)
        case "trait":
            yield from item.children("items")
