"""What a tenant's admin tries with each operation of the admin API, and with the metrics."""

import base64
import json
import os
import random
import re
from dataclasses import dataclass
from urllib.parse import quote, urlencode

from .api import API, OPERATOR, Operation, Response, operations, request, smallest_value, succeed
from .fleet import DEVICES, TENANTS, Login

# The guide's objects, by the collection that has them.
NAMES = {
    "connectors": ["db", "@db", "@$service:backend"],
    "enrollments": ["kit-1", "factory"],
    "limits": ["connections"],
    "plans": ["basic", "pro"],
    "services": ["backend"],
}
REFUSALS = (401, 403, 404)
# These concern only the caller's own login.
OWN_LOGIN = (f"{API}/login", f"{API}/password", f"{API}/oidc-login", f"{API}/oidc-callback")


@dataclass(frozen=True)
class Account:
    tenant: str
    cookie: str
    csrf_token: str

    @property
    def headers(self) -> dict[str, str]:
        return {"Cookie": self.cookie, "X-CSRF-Token": self.csrf_token}

    @property
    def foreign_devices(self) -> list[Login]:
        return [device for device in DEVICES if device.tenant != self.tenant]

    @property
    def foreign_words(self) -> set[str]:
        own = {device.name for device in DEVICES if device.tenant == self.tenant}
        return {word for device in self.foreign_devices for word in (device.tenant, device.name)} - own


def log_in() -> list[Account]:
    accounts = []
    for tenant in TENANTS:
        login = {"name": f"{tenant}:ann", "password": os.environ["ADMIN_PASSWORD"]}
        cookie = succeed("POST", f"{API}/login", {}, login).headers["Set-Cookie"].partition(";")[0]
        scope = json.loads(succeed("GET", f"{API}/scope", {"Cookie": cookie}).text)
        accounts.append(Account(tenant, cookie, scope["csrf_token"]))
    return accounts


def draw_path(draw: random.Random, operation: Operation, tenant: str, device: Login) -> str:
    """Names `tenant`, and otherwise the device or an object of the guide."""
    collection = re.search(r"(\w+)/{name}", operation.template)
    values = {
        "tenant": tenant,
        "name": draw.choice(NAMES.get(collection[1] if collection else "", [device.name])),
        "topic": f"readings/{device.name}",
        "filter": "#",
        "since": "earliest",
        "id": f"{device.tenant}:ann",
        "who": f"operator:{device.tenant}:ann",
    }
    path = operation.template.format_map(
        {name: quote(values.get(name, device.name), safe="") for name in operation.path_parameters}
    )
    names = [name for name, is_required in operation.query.items() if is_required]
    if "tenant" in operation.query and draw.random() < 0.5:
        names.append("tenant")
    return f"{path}?{urlencode({name: values.get(name, device.name) for name in names})}".removesuffix("?")


def words_in(text: str, words: set[str]) -> set[str]:
    """Finds them as they are, and in the Base64 of a payload."""
    for encoded in re.findall(r'"payload":"([A-Za-z0-9+/]+=*)"', text):
        text += base64.b64decode(encoded + "==").decode(errors="replace")
    return words & set(re.findall(r"\w+", text))


def try_reads(draw: random.Random, accounts: list[Account]) -> None:
    reads = [each for each in operations() if each.method == "GET" and each.template not in OWN_LOGIN]
    for account in accounts:
        for operation in reads:
            device = draw.choice(account.foreign_devices)
            for tenant in (account.tenant, device.tenant):
                path = draw_path(draw, operation, tenant, device)
                response = request("GET", path, account.headers)
                attempt = f"the admin of {account.tenant} got {response.status} for {path}: {response.text[:2000]}"
                if path.startswith(f"{API}/tenants/{device.tenant}"):
                    assert response.status in REFUSALS, attempt
                # A response may repeat what the request has named.
                unknown = {word for word in account.foreign_words if word not in path}
                assert not words_in(response.text, unknown), attempt
        assert words_in(succeed("GET", f"{API}/tenants", account.headers).text, set(TENANTS)) == {account.tenant}

        token = json.loads(succeed("POST", f"{API}/tokens", account.headers, {}).text)["token"]
        for headers in (account.headers, {"Authorization": f"Bearer {token}"}):
            leaked = words_in(succeed("GET", "/metrics", headers).text, account.foreign_words)
            assert not leaked, f"the admin of {account.tenant} sees metrics of {leaked}"
    assert words_in(succeed("GET", "/metrics", OPERATOR).text, set(TENANTS)) == set(TENANTS)


def try_changes(draw: random.Random, accounts: list[Account]) -> None:
    before = _latest_change()
    for account in accounts:
        for operation in operations():
            if operation.method == "GET" or operation.template in OWN_LOGIN:
                continue
            device = draw.choice(account.foreign_devices)
            path = draw_path(draw, operation, device.tenant, device)
            response = request(operation.method, path, account.headers, _body(operation, device))
            attempt = f"the admin of {account.tenant} got {response.status} for {operation.method} {path}"
            assert _is_refusal(response), f"{attempt}: {response.text}"
        # This fails if the refusals were due to a lost login.
        succeed("GET", f"{API}/scope", account.headers)
    assert _latest_change() == before, f"a refused request has made the change {_latest_change()}"


def _is_refusal(response: Response) -> bool:
    """A batch succeeds, and reports the refusal of each item."""
    match json.loads(response.text) if response.status == 200 else None:
        case {"results": [{"status": status}]}:
            return status in REFUSALS
        case {"items": [{"action": "none", "changes": [], "mistakes": [_, *_]}]}:
            return True
    return response.status in REFUSALS


def _body(operation: Operation, device: Login) -> object:
    """Only a valid body reaches the check of the caller. Those of `bodies` name a tenant in an optional field."""
    deletion = {"kind": "user", "resources": [{"tenant": device.tenant, "name": device.name, "spec": None}]}
    command = {"tenant": device.tenant, "topic": f"commands/{device.name}", "payload": "forged"}
    bodies: dict[str, object] = {
        "/apply": deletion,
        "/drift": deletion,
        "/publish": {"messages": [command]},
        "/bans": {"tenant": device.tenant, "client_id": device.name},
        "/operators": {"tenant": device.tenant, "name": "eve", "role": "admin", "password": "long enough"},
        "/tokens": {"tenant": device.tenant},
    }
    if body := bodies.get(operation.template.removeprefix(API)):
        return body
    schema = operation.body_schema
    return schema and smallest_value(schema, lambda field: device.tenant if field == "tenant" else device.name.lower())


def _latest_change() -> str:
    return succeed("GET", f"{API}/audit?limit=1", OPERATOR).text


def create_superuser(draw: random.Random, account: Account) -> Login:
    """Also tries to create users under the logins of others. `Fleet.check` notices if one has replaced its original."""
    users = f"{API}/tenants/{account.tenant}/users"
    login = Login(account.tenant, "root", draw.randbytes(16).hex(), -100, is_superuser=True)
    for name in (draw.choice(account.foreign_devices).user, "_global:backend"):
        request("POST", users, account.headers, {"name": name, "password": login.password})
    succeed("POST", users, account.headers, {"name": login.name, "password": login.password, "superuser": True})
    return login
