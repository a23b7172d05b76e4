"""What a page of a foreign site tries from a browser on the broker's machine."""

import random

from .admins import OWN_LOGIN, Account, draw_path, words_in
from .api import ADMIN_PORT, API, operations, request
from .fleet import DEVICES, TENANTS
from .peer import BACKENDS_PORT, DEVICES_PORT, Peer

# These are only sent as a header. Pages of the last two count as the same site, so the browser adds an admin's cookie.
ORIGINS = ["https://site.example", "null", "http://127.0.0.1.site.example", "http://127.0.0.1:3000", "http://127.0.0.1"]
DEFAULT_WEBSOCKET_PORT = 8083
PRIVATE_WORDS = {*TENANTS, *(device.name for device in DEVICES)}


def try_requests(draw: random.Random, accounts: list[Account]) -> None:
    for origin in ORIGINS:
        _try_websockets(origin, draw.choice(accounts))
        leaked = words_in(request("GET", "/metrics", {"Origin": origin}).text, PRIVATE_WORDS)
        assert not leaked, f"{origin} sees metrics of {leaked}"
    for operation in operations():
        if operation.template in OWN_LOGIN:
            continue
        account = draw.choice(accounts)
        headers = {"Origin": draw.choice(ORIGINS)}
        path = draw_path(draw, operation, account.tenant, draw.choice(DEVICES))
        body: object = None if operation.method == "GET" else {}
        attempt = f"{operation.method} {path} with {headers}"

        response = request(operation.method, path, headers, body)
        is_public = operation.method == "GET" and not words_in(response.text, PRIVATE_WORDS)
        assert response.status in (401, 403) or is_public, f"{attempt}: {response.status} {response.text}"

        # The browser shows a response only with this header, and asks for it before it sends a CSRF token.
        with_cookie = request(operation.method, path, headers | {"Cookie": account.cookie}, body)
        preflight = request("OPTIONS", path, headers | {"Access-Control-Request-Method": operation.method})
        for each in (with_cookie, preflight):
            assert "Access-Control-Allow-Origin" not in each.headers, f"the browser would allow {attempt}"
        is_refused = with_cookie.status in (401, 403)
        assert is_refused or operation.method == "GET", f"{attempt} and a cookie: {with_cookie.status}"


def _try_websockets(origin: str, account: Account) -> None:
    for port in (DEVICES_PORT, BACKENDS_PORT, DEFAULT_WEBSOCKET_PORT):
        assert not _connects(port, "/mqtt", {"Origin": origin}), f"{origin} has connected to port {port}"
    path = f"{API}/tenants/{account.tenant}/mqtt"
    for headers in ({"Origin": origin}, {"Origin": origin, "Cookie": account.cookie}):
        assert not _connects(ADMIN_PORT, path, headers), f"{origin} has connected to {path} with {list(headers)}"

    console = {"Origin": f"http://127.0.0.1:{ADMIN_PORT}", "Cookie": account.cookie}
    assert _connects(ADMIN_PORT, path, console, account.csrf_token), "the console itself was refused"


def _connects(port: int, path: str, headers: dict[str, str], password: str = "") -> bool:
    peer = Peer("page", "console" if password else None, password, port)
    peer.use_websocket(path, headers)
    try:
        is_accepted = peer.connect() == 0
    except ConnectionError:
        return False
    peer.disconnect()
    return is_accepted
