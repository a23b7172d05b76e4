"""Decides from the Rust sources which test binaries can have a test whose name contains a filter.

The answer may include a binary too many, but must never omit one. Each full run checks this against the built binaries.
"""

import re
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

COMMENT_LINE = re.compile(r"^[ \t]*//.*", re.MULTILINE)
MODULE = re.compile(r"mod\s+(?:r#)?(\w+)\s*([;{])")
MODULE_WITH_PATH = re.compile(r'#\[path\s*=\s*"([^"]+)"\][^;{]*?\bmod\s+(\w+)\s*;')
TEST_ATTRIBUTE = r"#\[[\w:]*test\b"
TEST_FUNCTION = re.compile(TEST_ATTRIBUTE + r".*?\bfn\s+(\$?\w+)", re.DOTALL)
MACRO = re.compile(r"^([ \t]*)macro_rules! (\w+) \{$.*?^\1\}", re.MULTILINE | re.DOTALL)
INCLUDE = re.compile(r"^[ \t]*include!", re.MULTILINE)
WORD = re.compile(r"\w+")


@dataclass
class Outline:
    """The names that can follow each other in the test names of one binary."""

    children: defaultdict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    # False if some of the sources were not found.
    is_complete: bool = True

    def can_match(self, text: str) -> bool:
        if not self.is_complete:
            return True
        first, *rest = (part.strip(":") for part in text.split("::"))
        if not rest:
            return any(first in name for parent, names in self.children.items() for name in (parent, *names))
        following = set().union(*(names for parent, names in self.children.items() if parent.endswith(first)))
        for module in rest[:-1]:
            if module not in following:
                return False
            following = self.children.get(module, set())
        return any(name.startswith(rest[-1]) for name in following)


@dataclass(frozen=True)
class Module:
    name: str
    # None if the file was not found.
    text: str | None


def read_modules(name: str, file: Path, directory: Path) -> list[Module]:
    """Reads a module's file and those of its descendants. Its children are in `directory`."""
    if not file.is_file():
        return [Module(name, None)]
    text = COMMENT_LINE.sub("", file.read_text(errors="replace"))
    modules = [Module(name, text)]
    paths = {child: file.parent / path for path, child in MODULE_WITH_PATH.findall(text)}
    for declaration in MODULE.finditer(text):
        child, delimiter = declaration.groups()
        line_start = text.rfind("\n", 0, declaration.start()) + 1
        is_in_string = text.count('"', line_start, declaration.start()) % 2 == 1
        if delimiter == "{" or is_in_string:
            continue
        if child in paths:
            modules += read_modules(child, paths[child], paths[child].parent)
        elif (directory / f"{child}.rs").is_file():
            modules += read_modules(child, directory / f"{child}.rs", directory / child)
        else:
            modules += read_modules(child, directory / child / "mod.rs", directory / child)
    return modules


def find_test_macros(modules: list[Module]) -> dict[str, str]:
    """Returns the definitions of the macros that declare tests or modules, by name."""
    macros: dict[str, str] = defaultdict(str)
    for module in modules:
        if module.text and "macro_rules!" in module.text:
            for macro in MACRO.finditer(module.text):
                if re.search(TEST_ATTRIBUTE + r"|\bmod\s", macro[0]):
                    macros[macro[2]] += macro[0]
    return macros


def outline(modules: list[Module], macros: dict[str, str]) -> Outline:
    result = Outline()
    for module in modules:
        if module.text is None or ("include!" in module.text and INCLUDE.search(module.text)):
            result.is_complete = False
            break
        declared = MODULE.findall(module.text)
        inline = {name for name, delimiter in declared if delimiter == "{"}
        names = {name for name, _ in declared} | set(TEST_FUNCTION.findall(module.text))
        for macro, definition in macros.items():
            if f"{macro}!" in module.text and f"{macro}!" in module.text.replace(definition, ""):
                # Any word of the macro or of its caller can become a module or a test.
                words = set(WORD.findall(module.text + definition))
                inline |= words
                names |= words
        # The nesting within a file is ignored.
        for parent in (module.name, *inline):
            result.children[parent] |= names
    return result


def outlines(roots: dict[str, Path]) -> dict[str, Outline]:
    """Takes the root source file of each binary. All are needed, because one may use the macros of another."""
    modules = {binary: read_modules(binary, root, root.parent) for binary, root in roots.items()}
    macros = find_test_macros([module for found in modules.values() for module in found])
    return {binary: outline(found, macros) for binary, found in modules.items()}
