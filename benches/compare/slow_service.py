"""A fleet connects and subscribes against a slow authorization service, while another tenant's clients log in."""

import asyncio
import contextlib
import re
import resource
import subprocess
import tempfile
import time
from pathlib import Path

import cli

HOST = "127.0.0.1"
SERVICE_DELAY_S = 0.2
MAX_LOGIN_P99_S = 0.25
START_TIMEOUT_S = 30
RUN_TIMEOUT_S = 330
CONNACK = b"\x20\x02\x00\x00"
SUBACK = b"\x90\x03\x00\x01\x01"


def packet(first: int, body: bytes) -> bytes:
    return bytes([first, len(body)]) + body


def string(text: str) -> bytes:
    return len(text).to_bytes(2, "big") + text.encode()


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Allows every request. Only authorization is slow."""
    with contextlib.closing(writer), contextlib.suppress(OSError, EOFError, asyncio.CancelledError):
        while head := await reader.readuntil(b"\r\n\r\n"):
            length = re.search(rb"content-length: (\d+)", head.lower())
            await reader.readexactly(int(length[1]) if length else 0)
            if head.startswith(b"POST /authorization"):
                await asyncio.sleep(SERVICE_DELAY_S)
            writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")


async def is_served(port: int, name: str, *, subscribes: bool) -> bool:
    try:
        reader, writer = await asyncio.open_connection(HOST, port)
        with contextlib.closing(writer):
            writer.write(packet(0x10, string("MQTT") + b"\x04\xc2\x00\x3c" + string(name) * 3))
            if await reader.readexactly(len(CONNACK)) != CONNACK:
                return False
            if not subscribes:
                return True
            writer.write(packet(0x82, b"\x00\x01" + string(name) + b"\x01"))
            return await reader.readexactly(len(SUBACK)) == SUBACK
    except (OSError, EOFError):
        return False


async def measure(port: int, devices: int) -> int:
    async with await asyncio.start_server(serve, HOST, port + 3, backlog=1024):
        started = time.monotonic()
        clients = []
        logins: list[float] = []

        async def run_fleet() -> list[bool]:
            for number in range(devices):
                clients.append(asyncio.create_task(is_served(port, f"device-{number}", subscribes=True)))
                # One long turn of this event loop would count as the broker's delay.
                await asyncio.sleep(0)
            return await asyncio.gather(*clients)

        fleet = asyncio.create_task(run_fleet())
        while not fleet.done():
            before = time.monotonic()
            if not await is_served(port + 1, f"other-{len(logins)}", subscribes=False):
                raise SystemExit("the other tenant's login was refused")
            logins.append(time.monotonic() - before)
            await asyncio.sleep(0.02)
        refused = fleet.result().count(False)
        p99 = sorted(logins)[len(logins) * 99 // 100]
        print(f"{refused} of {devices} devices refused, in {time.monotonic() - started:.1f} s")
        print(f"the other tenant's login p99: {p99 * 1000:.0f} ms, of {len(logins)} logins")
        return int(refused > 0 or p99 >= MAX_LOGIN_P99_S)


def configuration(port: int) -> str:
    return f"""
        admin.bind = ["{HOST}:{port + 2}"]
        limits = {{ login_rate_per_source = 0 }}
        tenant = {{ fleet = {{}}, other = {{}} }}
        listener.fleet = {{ bind = ["{HOST}"], port = {port}, tenant = "fleet" }}
        listener.other = {{ bind = ["{HOST}"], port = {port + 1}, tenant = "other" }}
    """


def set_services(mast: Path, directory: str, port: int) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    for tenant, part in [("fleet", "http"), ("fleet", "authorization"), ("other", "http")]:
        command = [str(mast), "identity", "set", "-t", tenant, part, f"url=http://{HOST}:{port + 3}/{part}"]
        command += ["wire=emqx", "--address", f"{HOST}:{port + 2}", "--token-file", "data/bootstrap-token"]
        while (result := subprocess.run(command, cwd=directory, capture_output=True, check=False)).returncode:
            if time.monotonic() > deadline:
                raise SystemExit(result.stderr.decode())
            time.sleep(0.2)


def main() -> int:
    parser = cli.new_parser("slow_service.py", __doc__)
    parser.add_argument("mast", type=Path, help="the broker's binary")
    parser.add_argument("--devices", type=cli.positive_integer, default=5000, help="default: 5000")
    options = parser.parse_args()
    mast = options.mast.resolve()
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "mast.toml").write_text(configuration(options.port))
        command = [mast, "-c", "mast.toml", "--data-dir", "data", "--log-level", "error"]
        with subprocess.Popen(command, cwd=directory) as broker:
            try:
                set_services(mast, directory, options.port)
                return asyncio.run(asyncio.wait_for(measure(options.port, options.devices), RUN_TIMEOUT_S))
            finally:
                broker.terminate()


if __name__ == "__main__":
    cli.run(main)
