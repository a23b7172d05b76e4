"""Writes the lines for functions, methods, constants and statics."""

from .output import InexpressibleError, Output
from .rustdoc import Item
from .syntax import Generics, Printer, angled


def write_value(output: Output, printer: Printer, item: Item, path: str, outer: Generics) -> None:
    """`outer` holds the generics of the enclosing impl or trait."""
    with output.attempt(path):
        if item.kind == "function":
            try:
                _write_function(output, printer, item, path, outer)
            except InexpressibleError:
                _write_inferred_call(output, printer, item, path, outer)
        else:
            value = path if item.kind == "static" else f"const {{ {path} }}"
            output.scoped(outer.function("", f"of(&{value}).is::<{printer.inferred(item.inner['type'])}>()"))


def _write_function(output: Output, printer: Printer, item: Item, path: str, outer: Generics) -> None:
    signature = item.inner["sig"]
    qualifiers = "".join(
        f"{word} " for word in ("const", "async", "unsafe") if item.inner["header"][f"is_{word}"]
    )
    generics = outer + printer.generics(item.inner["generics"])
    inputs = [printer.type(value) for _, value in signature["inputs"]]
    result = printer.type(signature["output"]) if signature["output"] else ""

    # A method's result borrows from `self`. In a free function, that lifetime needs a name.
    receiver = dict(signature["inputs"]).get("self")
    if receiver and "&" in inputs[0] and ("&" in result or "'_" in result):
        lifetime = receiver.get("borrowed_ref", {}).get("lifetime")
        if lifetime in (None, "'_"):
            lifetime = "'this"
            generics += Generics((lifetime,))
        inputs[0] = printer.bind("'_", lifetime).type(receiver)
        result = printer.bind("'_", lifetime).type(signature["output"])

    pointer = f"fn({', '.join(inputs)})" + (f" -> {result}" if result else "")
    if not qualifiers and "impl " not in pointer and generics.names in ([], ["'this"]):
        binder = "for<'this> " if generics.names else ""
        output.line(f"const _: {binder}{pointer} = {path};")
        return

    parameters = ", ".join(f"a{position}: {text}" for position, text in enumerate(inputs))
    call = _call(printer, item, path, [f"a{position}" for position in range(len(inputs))])
    is_async = item.inner["header"]["is_async"]
    output.scoped(qualifiers + generics.function(parameters, f"{call}.await" if is_async else call, result))
    if is_async:
        output.probe(generics.function(parameters, f"send({call})"))
    elif "impl " in result:
        for auto_trait in ("send", "sync", "unpin"):
            output.probe(generics.function(parameters, f"{auto_trait}({call})"))


def _write_inferred_call(output: Output, printer: Printer, item: Item, path: str, outer: Generics) -> None:
    """Calls a function whose signature has a type without a public path."""
    signature = item.inner["sig"]
    generics = outer + printer.generics(item.inner["generics"])
    parameters = []
    arguments = []
    for position, (_, value) in enumerate(signature["inputs"]):
        try:
            parameters.append(f"a{position}: {printer.type(value)}")
            arguments.append(f"a{position}")
        except InexpressibleError:
            arguments.append(f"any::<{printer.inferred(value)}>()")
    call = _call(printer, item, path, arguments)
    if item.inner["header"]["is_async"]:
        output.probe(generics.function(", ".join(parameters), f"send({call})"))
        call += ".await"
    result = printer.inferred(signature["output"]) if signature["output"] else "()"
    output.scoped("async " + generics.function(", ".join(parameters), f"of(&{call}).is::<{result}>()"))


def _call(printer: Printer, item: Item, path: str, arguments: list[str]) -> str:
    explicit = [name for name in printer.generics(item.inner["generics"]).names if not name.startswith("'")]
    turbofish = f"::{angled(explicit)}" if explicit else ""
    return f"{path}{turbofish}({', '.join(arguments)})"
