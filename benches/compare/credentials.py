"""Creates the certificate, password file and ACL file that brokers and clients share."""

import base64
import hashlib
import os
import subprocess
from functools import cached_property
from pathlib import Path

from scenarios import LOGIN_USERS, Listener

USER = "bench"
PASSWORD = "bench-password"
# The default of mosquitto_passwd 2.0.
PBKDF2_ITERATIONS = 101


def password_line(user: str) -> str:
    salt = os.urandom(12)
    digest = hashlib.pbkdf2_hmac("sha512", PASSWORD.encode(), salt, PBKDF2_ITERATIONS)
    return f"{user}:$7${PBKDF2_ITERATIONS}${base64.b64encode(salt).decode()}${base64.b64encode(digest).decode()}\n"


class Credentials:
    """Each file is created in `directory` on first use."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    @cached_property
    def tls(self) -> tuple[Path, Path]:
        """A self-signed ECDSA P-256 certificate for localhost, and its key."""
        certificate, key = self.directory / "server.pem", self.directory / "server.key"
        command = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=localhost"
            " -addext subjectAltName=DNS:localhost -addext basicConstraints=critical,CA:FALSE"
        )
        subprocess.run([*command.split(), "-out", certificate, "-keyout", key], check=True, capture_output=True)
        return certificate, key

    @cached_property
    def password_file(self) -> Path:
        users = [USER, *(f"{USER}{number}" for number in range(LOGIN_USERS))]
        return self.write("passwd", "".join(map(password_line, users)))

    @cached_property
    def acl_file(self) -> Path:
        """Twelve rules. The one that allows the load is in the middle, so the search order favours no broker."""
        others = [f"topic readwrite site{number}/+/state" for number in range(9)]
        rules = ["pattern readwrite devices/%c/#", "pattern read users/%u/#", f"user {USER}"]
        return self.write("acl", "\n".join([*rules, *others[:4], "topic readwrite p/+/x", *others[4:], ""]))

    def write(self, name: str, text: str) -> Path:
        path = self.directory / name
        path.touch(0o600)
        path.write_text(text)
        return path

    def client_arguments(self, listener: Listener) -> list[str]:
        match listener:
            case "tcp":
                return []
            case "tls":
                return ["--tls", "1", "--ca", str(self.tls[0])]
            case "ws":
                return ["--ws", "1"]
            case "auth":
                return ["--user", USER, "--pass", PASSWORD]
