"""Requests to the admin port."""

import contextlib
import http.client
import json
import os
import re
from collections.abc import Callable
from dataclasses import dataclass
from email.message import Message
from functools import cache
from typing import Any

from .peer import TIMEOUT_SECONDS

ADMIN_PORT = 18083
API = "/api/v1"
OPERATOR = {"Authorization": f"Bearer {os.environ['MAST_TOKEN']}"}


@dataclass(frozen=True)
class Response:
    status: int
    headers: Message
    text: str


def request(method: str, path: str, headers: dict[str, str], body: object = None, port: int = ADMIN_PORT) -> Response:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)) as connection:
        text = None if body is None else json.dumps(body)
        connection.request(method, path, text, {"Content-Type": "application/json"} | headers)
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read().decode(errors="replace"))


def succeed(method: str, path: str, headers: dict[str, str], body: object = None) -> Response:
    response = request(method, path, headers, body)
    assert response.status < 300, f"{method} {path}: {response.status} {response.text}"
    return response


@dataclass(frozen=True)
class Operation:
    method: str
    template: str
    # The names of its query parameters, and whether each is required.
    query: dict[str, bool]
    body_schema: dict[str, Any] | None

    @property
    def path_parameters(self) -> list[str]:
        return re.findall(r"{(\w+)}", self.template)


@cache
def _document() -> Any:
    return json.loads(succeed("GET", f"{API}/openapi.json", OPERATOR).text)


def operations() -> list[Operation]:
    """All that the broker's OpenAPI document has, so a new one is tried without a change here."""
    found = []
    for template, methods in _document()["paths"].items():
        for method, operation in methods.items():
            parameters = [each for each in operation.get("parameters", []) if each["in"] == "query"]
            query = {each["name"]: each.get("required", False) for each in parameters}
            schema = operation.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema")
            found.append(Operation(method.upper(), template, query, schema))
    return found


def smallest_value(schema: dict[str, Any], text: Callable[[str], str], field: str = "") -> object:
    """A value with only the required fields. `text` fills in the string field of that name."""
    match schema:
        case {"$ref": reference}:
            return smallest_value(_document()["components"]["schemas"][reference.rpartition("/")[2]], text, field)
        case {"oneOf": [*_, last]}:
            return smallest_value(last, text, field)
        case {"enum": [first, *_]}:
            return first
        case {"type": "string" | ["string", "null"]}:
            return text(field)
        case {"type": "integer"}:
            return 1
        case {"type": "boolean"}:
            return True
        case {"type": "array"}:
            return []
    return {name: smallest_value(schema["properties"][name], text, name) for name in schema.get("required", [])}
