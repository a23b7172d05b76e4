"""A fleet logs in together from PostgreSQL: directly and behind PgBouncer, and while either restarts."""

import asyncio
import contextlib
import resource
import socket
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import cli
from postgres import USER, Postgres, created_postgres, running_pooler, started
from slow_service import HOST, packet, string
from waiting import until

ACCEPTED = 0
UNAVAILABLE = 0x88
RETRY_PAUSE_S = 1
OUTAGE_S = 2
RUN_TIMEOUT_S = 300

Server = Callable[[], contextlib.AbstractContextManager[Postgres]]


async def log_in(port: int, name: str, codes: Counter[int]) -> None:
    """Tries again for as long as the broker says that it is unavailable."""
    while True:
        reader, writer = await asyncio.open_connection(HOST, port)
        with contextlib.closing(writer):
            writer.write(packet(0x10, string("MQTT") + b"\x05\xc2\x00\x3c\x00" + string(name) * 3))
            code = (await reader.readexactly(4))[3]
        codes[code] += 1
        if code != UNAVAILABLE:
            return
        await asyncio.sleep(RETRY_PAUSE_S)


async def measure(port: int, devices: int, restart: Callable[[], None] | None) -> Counter[int]:
    codes: Counter[int] = Counter()
    fleet = asyncio.gather(*(log_in(port, f"dev{number}", codes) for number in range(devices)))
    if restart:
        # Lookups are much quicker than hashes, so they would be over if the restart came later.
        while not codes[ACCEPTED] and not fleet.done():
            await asyncio.sleep(0.001)
        await asyncio.to_thread(restart)
    await fleet
    return codes


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


@contextlib.contextmanager
def running_broker(mast: Path, port: int, url: str) -> Iterator[None]:
    configuration = f"""
        admin.bind = []
        listener.main = {{ bind = ["{HOST}"], port = {port} }}
        postgres_auth = {{ url = "{url}", username = "{USER}", query = "SELECT hash FROM devices WHERE name = $1" }}
    """
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "mast.toml").write_text(configuration)
        command = [str(mast), "-c", "mast.toml", "--data-dir", "data", "--log-level", "error"]
        with subprocess.Popen(command, cwd=directory) as broker:
            try:
                until("the broker", lambda: is_listening(port))
                yield
            finally:
                broker.terminate()


def run(label: str, mast: Path, port: int, devices: int, server: Server) -> bool:
    """Runs the fleet without and with a restart of `server`. Returns whether every device was accepted."""
    has_passed = True
    with contextlib.ExitStack() as running:
        url = running.enter_context(server()).url

        def restart() -> None:
            running.close()
            time.sleep(OUTAGE_S)
            running.enter_context(server())

        for name, interruption in [(label, None), (f"{label}, which restarts", restart)]:
            with running_broker(mast, port, url):
                start = time.monotonic()
                codes = asyncio.run(asyncio.wait_for(measure(port, devices, interruption), RUN_TIMEOUT_S))
            counts = ", ".join(f"{count} x {code:#04x}" for code, count in sorted(codes.items()))
            print(f"{name}: {counts}, in {time.monotonic() - start:.1f} s")
            has_passed &= codes[ACCEPTED] == devices and (codes[UNAVAILABLE] > 0) == (interruption is not None)
    return has_passed


def main() -> int:
    parser = cli.new_parser("database_logins.py", __doc__)
    parser.add_argument("mast", type=Path, help="the broker's binary")
    parser.add_argument("--devices", type=cli.positive_integer, default=5000, help="default: 5000")
    options = parser.parse_args()
    mast = options.mast.resolve()
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    with created_postgres(options.port + 1) as database:
        with started(database):
            database.sql(
                "CREATE EXTENSION pgcrypto; CREATE TABLE devices (name text PRIMARY KEY, hash text);"
                "INSERT INTO devices SELECT 'dev' || n, crypt('dev' || n, gen_salt('bf', 4))"
                " FROM generate_series(0, " + str(options.devices - 1) + ") n"
            )
            pooled = run(
                "PgBouncer", mast, options.port, options.devices, lambda: running_pooler(database, options.port + 2)
            )
        direct = run("PostgreSQL", mast, options.port, options.devices, lambda: started(database))
    return int(not (pooled and direct))


if __name__ == "__main__":
    cli.run(main)
