"""Writes the lines for structs, enums and type aliases."""

from .output import Output
from .rustdoc import Item, tagged
from .syntax import Generics, Printer, angled


def write_type(output: Output, printer: Printer, item: Item, path: str) -> None:
    generics = printer.generics(item.inner["generics"])
    own = path + angled(generics.names)
    printer = printer.bind("Self", own)
    _write_defaults(output, printer, item, path)
    if item.kind == "enum":
        # Variants cannot be imported through a type alias, so one cannot replace an enum.
        output.probe(f"use {path}::*;")

    if item.kind == "type_alias":
        output.scoped(
            generics.function(f"x: &{own}", f"of(x).is::<{printer.inferred(item.inner['type'])}>()")
        )
    elif path != printer.names[item]:
        same = printer.names[item] + angled(generics.names)
        output.scoped(generics.function(f"x: &{own}", f"of(x).is::<{same}>()"))
    elif item.kind == "enum":
        _write_enum(output, printer, item, path, generics)

    if item.kind == "struct":
        # Each path of a tuple or unit struct is also a constructor.
        needs_pattern = path == printer.names[item] or "plain" not in item.inner["kind"]
        pattern, checks = _pattern(printer, item, path)
        if needs_pattern and (checks or ".." not in pattern):
            output.scoped(generics.function(f"{pattern}: &{own}", checks))


def fields(item: Item) -> list[Item]:
    """Returns the fields of a struct or variant, including private ones."""
    kind, inner = tagged(item.inner["kind"])
    if inner is None:
        return []
    return [item.crate.items[key] for key in (inner if kind == "tuple" else inner["fields"])]


def _write_defaults(output: Output, printer: Printer, item: Item, path: str) -> None:
    required = []
    defaults = []
    for parameter in item.inner["generics"]["params"]:
        kind, inner = tagged(parameter["kind"])
        if default := inner.get("default"):
            defaults.append(printer.inferred(default) if kind == "type" else default)
        else:
            required.append(parameter["name"])
    if defaults:
        body = f"of(x).is::<{path}{angled(required + defaults)}>()"
        output.scoped(
            printer.generics(item.inner["generics"]).function(f"x: &{path}{angled(required)}", body)
        )


def _write_enum(output: Output, printer: Printer, item: Item, path: str, generics: Generics) -> None:
    parameter = f"x: &Enum{angled(generics.names)}"
    variants = [variant for variant in item.children("variants") if variant.is_stable]
    arms = []
    for variant in variants:
        pattern, checks = _pattern(printer, variant, f"Enum::{variant.name}")
        if checks:
            output.scoped(
                f"use {path} as Enum; " + generics.function(parameter, f"if let {pattern} = x {{ {checks} }}")
            )
            pattern = f"Enum::{variant.name} {{ .. }}"
        arms.append(pattern)
    if not item.is_exhaustive or variants != item.children("variants"):
        arms.append("_")
    body = f"match x {{ {' | '.join(arms)} => () }}" if arms else "match *x {}"
    output.scoped(f"use {path} as Enum; " + generics.function(parameter, body))


def _pattern(printer: Printer, item: Item, path: str) -> tuple[str, str]:
    """Returns the strictest pattern for a struct or variant, and statements that check its fields' types."""
    kind, inner = tagged(item.inner["kind"])
    public = [field for field in fields(item) if field.is_public or item.kind == "variant"]
    visible = [field for field in public if field.is_stable]
    is_exhaustive = item.is_exhaustive and visible == fields(item)
    bindings = {field: f"a{field.name}" if kind == "tuple" else field.name for field in visible}
    function = "crate::of" if "of" in bindings.values() else "of"
    checks = " ".join(
        f"{function}({name}).is::<{printer.inferred(field.inner)}>();" for field, name in bindings.items()
    )
    if is_exhaustive and inner is None:
        return path, checks
    if is_exhaustive and kind == "tuple":
        return f"{path}({', '.join(bindings.values())})", checks
    parts = [name if name == field.name else f"{field.name}: {name}" for field, name in bindings.items()]
    if not is_exhaustive:
        parts.append("..")
    return f"{path} {{ {', '.join(parts)} }}", checks
