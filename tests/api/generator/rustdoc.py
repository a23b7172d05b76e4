"""Reads the rustdoc JSON of several crates, and resolves references between them."""

import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

FORMAT_VERSION = 61
HIDDEN = {"other": "#[doc(hidden)]"}

type Json = Any


def tagged(value: Json) -> tuple[str, Json]:
    """Splits a serialised Rust enum into its variant's name and content."""
    if isinstance(value, str):
        return value, None
    [(tag, content)] = value.items()
    return tag, content


def references(value: Json) -> Iterator[int]:
    """Yields the id of every type and trait that a declaration mentions."""
    if isinstance(value, dict):
        if "path" in value and "id" in value:
            yield value["id"]
        value = list(value.values())
    if isinstance(value, list):
        for child in value:
            yield from references(child)


@dataclass(frozen=True)
class Definition:
    """Identifies an item across crates. The path may lead through private modules."""

    path: str
    kind: str


class Crate:
    def __init__(self, file: Path, *, hidden_is_stable: bool) -> None:
        self.hidden_is_stable = hidden_is_stable
        data = json.loads(file.read_bytes())
        if (version := data["format_version"]) != FORMAT_VERSION:
            raise SystemExit(f"api: {file} has format {version}, not {FORMAT_VERSION}; use Rust 1.100")
        self.items = {int(key): Item(self, item) for key, item in data["index"].items()}
        self.definitions = {
            int(key): Definition("::".join(summary["path"]), summary["kind"])
            for key, summary in data["paths"].items()
        }
        self.root = self.items[data["root"]]


class Item:
    def __init__(self, crate: Crate, data: Json) -> None:
        self.crate = crate
        self.name: str = data["name"] or ""
        self.kind, self.inner = tagged(data["inner"])
        self.is_local: bool = data["crate_id"] == 0
        self.is_public: bool = data["visibility"] == "public"
        self.is_exhaustive = "non_exhaustive" not in data["attrs"]
        # Whether the release promises to keep this item. An enclosing module can still be unstable.
        self.is_stable = crate.hidden_is_stable or HIDDEN not in data["attrs"]

    def children(self, key: str) -> list[Item]:
        return [self.crate.items[child] for child in self.inner[key]]


class Workspace:
    def __init__(self, files: Iterable[Path], *, hidden_is_stable: bool) -> None:
        crates = [Crate(file, hidden_is_stable=hidden_is_stable) for file in files]
        self.crates = {crate.root.name: crate for crate in crates}
        self._items = {
            crate.definitions[key]: item
            for crate in self.crates.values()
            for key, item in crate.items.items()
            if item.is_local and key in crate.definitions
        }

    def resolve(self, crate: Crate, key: int) -> Item | Definition:
        """Returns the item that an id refers to, or only its definition if it is outside the workspace."""
        item = crate.items.get(key)
        if item and item.is_local:
            return item
        definition = crate.definitions[key]
        return self._items.get(definition, definition)
