"""Runs and administers each broker. Only the listener, the credentials and the data directory are configured."""

import os
import shutil
import subprocess
from abc import ABC, abstractmethod
from pathlib import Path

from network import BROKER_ADDRESS, Network
from waiting import TIMEOUT, Failure, wait_for

MAST = os.path.abspath(os.environ.get("MAST_BIN", "target/debug/mast"))
# Debian installs it outside an ordinary user's PATH.
MOSQUITTO = shutil.which("mosquitto") or "/usr/sbin/mosquitto"


class Broker(ABC):
    name: str
    command: tuple[str, ...]
    ready_line: str

    def __init__(self, parent: Path, network: Network) -> None:
        self.directory = parent / self.name
        self.directory.mkdir()
        self.network = network
        self.log = self.directory / "log"
        self.passwords = self.directory / "passwd"
        self.allows_anonymous = True
        self.process: subprocess.Popen[bytes] | None = None
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(self.directory)}

    @abstractmethod
    def configure(self) -> None:
        """Writes the configuration file."""

    @abstractmethod
    def reload(self) -> None:
        """Returns once the current settings apply. No client may be connected."""

    def start(self) -> None:
        self.configure()
        with self.log.open("ab") as log, self.network.broker_side():
            offset = log.tell()
            self.process = subprocess.Popen(
                self.command, cwd=self.directory, env=self.environment, stdout=log, stderr=log
            )
        wait_for("the start", lambda: self.has_logged(self.ready_line, offset))

    def has_logged(self, line: str, offset: int) -> bool:
        text = self.log.read_bytes()[offset:].decode(errors="replace")
        if self.process and self.process.poll() is not None:
            raise Failure(f"the broker exited: {text[-500:]}")
        return line in text

    def request_stop(self, process: subprocess.Popen[bytes]) -> None:
        process.terminate()

    def restart(self) -> None:
        assert self.process
        self.request_stop(self.process)
        if status := self.process.wait(TIMEOUT):
            raise Failure(f"the broker exited with {status}")
        self.start()

    def close(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def run(self, *command: str, stdin: str = "") -> None:
        with self.network.broker_side():
            result = subprocess.run(
                command,
                cwd=self.directory,
                env=self.environment,
                input=stdin,
                text=True,
                capture_output=True,
                timeout=TIMEOUT,
                check=False,
            )
        if result.returncode:
            raise Failure(f"{' '.join(command)}: {result.stdout}{result.stderr}")

    def set_password(self, user: str, password: str) -> None:
        self.passwords.touch(0o600)
        self.run("mosquitto_passwd", "-b", "passwd", user, password)
        self.reload()

    def delete_user(self, user: str) -> None:
        self.run("mosquitto_passwd", "-D", "passwd", user)
        self.reload()


class Mosquitto(Broker):
    name = "Mosquitto"
    command = (MOSQUITTO, "-c", "mosquitto.conf")
    ready_line = " running"

    def configure(self) -> None:
        # Debian's configuration also turns persistence on.
        text = f"user root\npersistence true\nlistener 1883 {BROKER_ADDRESS}\n"
        text += f"allow_anonymous {str(self.allows_anonymous).lower()}\n"
        if self.passwords.exists():
            text += "password_file passwd\n"
        (self.directory / "mosquitto.conf").write_text(text)

    def request_stop(self, process: subprocess.Popen[bytes]) -> None:
        # Mosquitto 2.0.11 can miss a SIGTERM that arrives just after it logs that it is running.
        def has_stopped() -> bool:
            process.terminate()
            return process.poll() is not None

        wait_for("the stop", has_stopped)

    def reload(self) -> None:
        # After SIGHUP invalidates an offline session's credentials, Mosquitto 2.0.11 can expire an unrelated client.
        self.restart()


class Mast(Broker):
    name = "mast"
    command = (MAST, "-c", "mast.toml", "--data-dir", "data", "--shards", os.environ.get("MAST_SHARDS", "8"))
    ready_line = '"listening"'

    def configure(self) -> None:
        text = f'listener.mqtt.bind = ["{BROKER_ADDRESS}"]\n'
        text += f"auth.allow_anonymous = {str(self.allows_anonymous).lower()}\n"
        if self.passwords.exists():
            text += 'auth.password_file = "passwd"\n'
        (self.directory / "mast.toml").write_text(text)

    def administer(self, *arguments: str, stdin: str = "") -> None:
        self.run(MAST, *arguments, "-c", "mast.toml", "--token-file", "data/bootstrap-token", stdin=stdin)

    def reload(self) -> None:
        self.configure()
        self.administer("reload")


class MastWithApiUsers(Mast):
    def __init__(self, parent: Path, network: Network) -> None:
        super().__init__(parent, network)
        self.users: set[str] = set()

    def set_password(self, user: str, password: str) -> None:
        if user in self.users:
            self.administer("user", "set", user, "--password", stdin=password)
        else:
            self.administer("user", "create", user, stdin=password)
        self.users.add(user)

    def delete_user(self, user: str) -> None:
        self.administer("user", "delete", user)
        self.users.remove(user)
