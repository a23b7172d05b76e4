"""Asks the compiler for the auto traits of `#[doc(hidden)]` types, which rustdoc omits."""

from .compiler import Compiler
from .names import Names
from .output import Output
from .rustdoc import Item
from .syntax import angled

AUTO_TRAITS = ("RefUnwindSafe", "Send", "Sync", "Unpin", "UnwindSafe")


def write_omitted_auto_traits(output: Output, names: Names, compiler: Compiler) -> None:
    subjects = []
    for item, name in names.items():
        if not isinstance(item, Item) or item.kind not in ("struct", "enum"):
            continue
        if any(block.inner["is_synthetic"] for block in item.children("impls")):
            continue
        parameters = item.inner["generics"]["params"]
        if all("lifetime" in parameter["kind"] for parameter in parameters):
            subjects.append(name + angled("'static" for _ in parameters))
        else:
            output.gap("auto traits of a hidden generic type", name)
    rejected = compiler.rejected(_line(subject, trait) for subject in subjects for trait in AUTO_TRAITS)
    for subject in sorted(subjects):
        if traits := [trait for trait in AUTO_TRAITS if _line(subject, trait) not in rejected]:
            output.line(_line(subject, " + ".join(traits)))


def _line(subject: str, bounds: str) -> str:
    return f"const _: () = {{ fn f() where {subject}: {bounds} {{}} }};"
