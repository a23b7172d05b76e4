"""Writes the lines that use and implement a public trait."""

from .output import Output
from .rustdoc import Item
from .syntax import Generics, Printer, angled
from .values import write_value

# Method bodies by result type. A diverging body cannot define an `impl Trait`.
OPAQUE_BODIES = {"impl std::future::Future": "async { loop {} }", "impl Iterator": "std::iter::empty()"}


def write_trait(output: Output, printer: Printer, item: Item, path: str) -> None:
    user = printer.bind("Self", "This")
    own = user.generics(item.inner["generics"])
    bound = path + angled(own.names)
    generics = own + Generics((f"This: ?Sized + {bound}",))

    def require(subject: str, bounds: str) -> None:
        output.scoped(generics.function(f"x: Box<{subject}>", "x", f"Box<impl ?Sized + {bounds}>"))

    # Repeated for each path, because a subtrait could replace a re-export in bounds but not in impls.
    with output.attempt(f"impl {path}"):
        _write_implementation(output, printer, item, bound)
    if path != printer.names[item]:
        require("This", printer.names[item] + angled(own.names))
        return

    members = [member for member in item.children("items") if member.is_stable]
    for member in members:
        member_path = f"<This as {bound}>::{member.name}"
        if member.kind != "assoc_type":
            write_value(output, user, member, member_path, own + Generics((f"This: {bound}",)))
        elif member.inner["bounds"]:
            require(member_path, user.bounds(member.inner["bounds"]))
    if item.inner["is_dyn_compatible"]:
        types = tuple(member.name for member in members if member.kind == "assoc_type")
        arguments = angled([*own.names, *(f"{name} = {name}" for name in types)])
        output.scoped((own + Generics(types)).function(f"_: &dyn {path}{arguments}", ""))
    if item.inner["bounds"]:
        require("This", user.bounds(item.inner["bounds"]))


def _write_implementation(output: Output, printer: Printer, item: Item, bound: str) -> None:
    """Implements only the required items, for a type that has only the released supertraits."""
    for implementation in item.children("implementations"):
        if "generic" in implementation.inner["for"]:
            # Any implementation would overlap the blanket one, which has its own line.
            return
    parameters = Generics(("Any",))
    members = []
    for member in item.children("items"):
        if member.kind == "assoc_type":
            parameters += Generics((f"{member.name}: {printer.bounds(member.inner['bounds'])}",))
            members.append(f"type {member.name} = {member.name};")
        elif member.kind == "assoc_const" and member.inner["value"] is None:
            members.append(f"const {member.name}: {printer.type(member.inner['type'])} = any();")
        elif member.kind == "function" and not member.inner["has_body"]:
            members.append(_method(printer, member))
    generics = printer.generics(item.inner["generics"]) + parameters
    if item.inner["bounds"]:
        generics += Generics(predicates=(f"Self: {printer.bounds(item.inner['bounds'])}",))
    implementor = f"Own{angled(parameters.names)}"
    header = f"impl{angled(generics.parameters)} {bound} for {implementor}{generics.where}"
    output.scoped(f"struct {implementor}({', '.join(parameters.names)}); {header} {{ {' '.join(members)} }}")


def _method(printer: Printer, method: Item) -> str:
    signature = method.inner["sig"]
    inputs = [
        f"{name if name == 'self' else '_'}: {printer.type(value)}" for name, value in signature["inputs"]
    ]
    result = printer.type(signature["output"]) if signature["output"] else ""
    body = OPAQUE_BODIES.get(result.partition("<")[0], "loop {}")
    text = printer.generics(method.inner["generics"]).function(", ".join(inputs), body, result, method.name)
    return f"async {text}" if method.inner["header"]["is_async"] else text
