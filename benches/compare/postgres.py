"""Runs a PostgreSQL server on loopback. It syncs each commit, and records its time."""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from waiting import until

USER = "mast"
# PostgreSQL refuses to run as root.
NOBODY = 65_534


def program(name: str) -> str:
    """Debian keeps the server's programs outside the PATH."""
    installed = max(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"), default=None) or shutil.which(name)
    if not installed:
        raise SystemExit(f"{name} is missing: install PostgreSQL")
    return str(installed)


@dataclass(frozen=True)
class Postgres:
    port: int
    directory: str

    @property
    def url(self) -> str:
        return f"postgres://127.0.0.1:{self.port}/postgres"

    def _psql(self, sql: str) -> subprocess.CompletedProcess[str]:
        command = [program("psql"), "-XAtq", "-U", USER, "-d", self.url, "-c", sql]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def is_ready(self) -> bool:
        return self._psql("SELECT").returncode == 0

    def sql(self, sql: str) -> list[float]:
        """Returns the numbers of the only row, if there is one."""
        done = self._psql(sql)
        if done.returncode != 0:
            raise SystemExit(f"{sql}: {done.stderr}")
        return [float(value) for value in done.stdout.strip().split("|") if value]


def server_user() -> int | None:
    return NOBODY if os.geteuid() == 0 else None


@contextlib.contextmanager
def created_postgres(port: int) -> Iterator[Postgres]:
    """A server that is not running yet."""
    user = server_user()
    with tempfile.TemporaryDirectory() as directory:
        if user:
            os.chown(directory, user, user)
        create = [program("initdb"), "-D", "data", "-U", USER, "--no-locale", "--no-sync", "--auth=trust"]
        subprocess.run(create, cwd=directory, user=user, stdout=subprocess.DEVNULL, check=True)
        yield Postgres(port, directory)


@contextlib.contextmanager
def started(database: Postgres) -> Iterator[Postgres]:
    """Ends with an immediate shutdown, which closes all connections."""
    directory = database.directory
    command = [program("postgres"), "-D", "data", "-h", "127.0.0.1", "-p", str(database.port), "-k", directory]
    command += ["-c", "track_commit_timestamp=on", "-c", "autovacuum=off", "-c", "log_min_messages=panic"]
    with subprocess.Popen(command, cwd=directory, user=server_user()) as server:
        try:
            until("PostgreSQL", lambda: server.poll() is not None or database.is_ready())
            if server.poll() is not None:
                raise SystemExit("PostgreSQL did not start")
            yield database
        finally:
            server.send_signal(signal.SIGQUIT)


@contextlib.contextmanager
def running_postgres(port: int) -> Iterator[Postgres]:
    with created_postgres(port) as database, started(database):
        yield database


@contextlib.contextmanager
def running_pooler(database: Postgres, port: int) -> Iterator[Postgres]:
    """PgBouncer in transaction mode, with its default pool."""
    settings = f"""
[databases]
postgres = host=127.0.0.1 port={database.port}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = trust
auth_file = users
pool_mode = transaction
"""
    Path(database.directory, "pgbouncer.ini").write_text(settings)
    Path(database.directory, "users").write_text(f'"{USER}" ""\n')
    command = [program("pgbouncer"), "--quiet", "pgbouncer.ini"]
    with subprocess.Popen(command, cwd=database.directory, user=server_user()) as process:
        try:
            pooler = Postgres(port, database.directory)
            until("PgBouncer", pooler.is_ready)
            yield pooler
        finally:
            process.kill()
