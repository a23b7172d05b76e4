"""A PostgreSQL server on a loopback address of its own."""

import contextlib
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from deployment import loopback_address
from waiting import TIMEOUT, require

USER = "mast"
PASSWORD = "database-password"
# Not the default, which a server of the machine may have on all addresses.
PORT = 15432
# PostgreSQL refuses to run as root.
NOBODY = 65_534


def program(name: str) -> Path | str:
    """Debian keeps the server's programs outside the PATH."""
    return max(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"), default=name)


class Postgres:
    def __init__(self, directory: Path) -> None:
        self.ip = loopback_address()
        self.url = f"postgres://{self.ip}:{PORT}/postgres"
        self.child: subprocess.Popen | None = None
        self.options = {"cwd": directory, "env": os.environ | {"LC_ALL": "C"}}
        (directory / "password").write_text(PASSWORD)
        if os.geteuid() == 0:
            for path in (directory, directory / "password"):
                os.chown(path, NOBODY, NOBODY)
            self.options |= {"user": NOBODY, "group": NOBODY}

    def run(self, name: str, *arguments: str, stdin: str = "") -> None:
        command = [program(name), *arguments]
        result = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False, **self.options)
        require(result.returncode == 0, "PostgreSQL", f"{name}: {result.stderr}")

    def create(self, statement: str) -> None:
        self.run("initdb", "-D", "data", "-U", USER, "--pwfile=password", "--auth=scram-sha-256", "--no-sync")
        self.run("postgres", "--single", "-D", "data", "-c", "exit_on_error=on", "postgres", stdin=statement)
        with (self.options["cwd"] / "data/pg_hba.conf").open("a") as rules:
            rules.write("host all all 127.0.0.0/8 scram-sha-256\n")

    def start(self) -> None:
        """Returns before the server accepts connections."""
        command = [program("postgres"), "-D", "data", "-h", self.ip, "-p", str(PORT), "-k", "", "-F"]
        self.child = subprocess.Popen(command, stderr=subprocess.DEVNULL, **self.options)

    def stop(self) -> None:
        """Closes all connections without a shutdown message or a checkpoint."""
        if self.child:
            self.child.send_signal(signal.SIGQUIT)
            self.child.wait(TIMEOUT)
            self.child = None


@contextlib.contextmanager
def stopped_server(statement: str) -> Iterator[Postgres]:
    """Creates a server that has run `statement`, and deletes it afterwards."""
    with tempfile.TemporaryDirectory(prefix="mast-product-postgres-") as directory:
        server = Postgres(Path(directory))
        try:
            server.create(statement)
            yield server
        finally:
            server.stop()
