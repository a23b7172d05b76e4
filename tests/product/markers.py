"""Each payload starts with a marker that has its message's number. This finds them in files and API responses."""

import base64
import contextlib
import itertools
import json
import re
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote, urlencode

from deployment import Deployment
from waiting import require

MARKER = re.compile(rb"#(\d+)#mark")
BASE64 = re.compile(rb"[A-Za-z0-9+/]{10,}")
MAX_PAGES = 1000
ZEROS = bytes(1 << 16)


def marker(number: int) -> str:
    return f"#{number}#mark"


def number_of(payload: str) -> int | None:
    found = MARKER.match(payload.encode())
    return int(found[1]) if found else None


def numbers_in(data: bytes) -> set[int]:
    """Finds markers as they are, and in Base64."""
    decoded = (base64.b64decode(text + b"A" * (-len(text) % 4)) for text in BASE64.findall(data))
    return {int(number) for each in [data, *decoded] for number in MARKER.findall(each)}


def contents(path: Path) -> bytes:
    """Shortens each block of zeros to one, because most of a preallocated segment consists of them."""
    with path.open("rb", buffering=0) as file:
        return b"".join(b"\0" if block == ZEROS else block for block in iter(lambda: file.read(len(ZEROS)), b""))


def files(deployment: Deployment) -> Iterator[tuple[str, bytes]]:
    """The name and contents of each file in the data directories."""
    for process in [*deployment.edges, *deployment.cores]:
        for path in (process.directory / "data").rglob("*"):
            # The broker deletes files meanwhile.
            with contextlib.suppress(FileNotFoundError):
                if path.is_file():
                    yield str(path.relative_to(process.directory)), contents(path)


def pages(deployment: Deployment, path: str, query: dict[str, str]) -> Iterator[tuple[str, bytes]]:
    for _ in range(MAX_PAGES):
        target = f"{path}?{urlencode(query)}".removesuffix("?")
        _, body = deployment.edge(0).request("GET", target, token=deployment.token)
        yield target, body
        after = body.startswith(b"{") and json.loads(body).get("next")
        if not after:
            return
        query = query | {"after": after}
    require(False, "stalled", f"the pages of {path} do not end")


def responses(deployment: Deployment, values: dict[str, list[str]]) -> Iterator[tuple[str, bytes]]:
    """A new backup, and each page of each GET operation, for all `values` of its required parameters."""
    yield "a new backup", deployment.edge(0).request("POST", "/api/v1/backup", token=deployment.token)[1]
    _, api = deployment.call("GET", "/openapi.json")
    for template, methods in api["paths"].items():
        if "get" not in methods:
            continue
        parameters = methods["get"].get("parameters", [])
        in_path = re.findall(r"{(\w+)}", template)
        names = in_path + [each["name"] for each in parameters if each["in"] == "query" and each.get("required")]
        require(values.keys() >= set(names), "search", f"{template} needs values for {names}")
        for choice in itertools.product(*(values[name] for name in names)):
            query = dict(zip(names, choice, strict=True))
            path = template.format_map({name: quote(query.pop(name), safe="") for name in in_path})
            if path.endswith("/history"):
                query["since"] = "earliest"
            yield from pages(deployment, path, query)
