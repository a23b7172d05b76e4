"""Runs Home Assistant, and does through its REST API what the guide's reader does in a browser."""

import json
import subprocess
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from waiting import TIMEOUT, Failure, wait_for

LAUNCHER = Path(__file__).resolve().with_name("launcher.py")
SWITCH = "switch.plug"


class Hub:
    def __init__(self, directory: Path, python: Path) -> None:
        self.directory = directory
        self.python = python
        self.token = directory / "token"
        self.process: subprocess.Popen[bytes] | None = None
        directory.mkdir()
        (directory / "configuration.yaml").write_text("api:\nconfig:\n")

    def start(self) -> None:
        self.token.write_text("")
        with (self.directory / "output.log").open("a") as log:
            self.process = subprocess.Popen(
                [self.python, "-I", LAUNCHER, "--config", ".", "--skip-pip"], cwd=self.directory, stdout=log, stderr=log
            )
        wait_for("Home Assistant to start", self.is_running)

    def is_running(self) -> bool:
        assert self.process
        if self.process.poll() is not None:
            raise Failure(f"Home Assistant exited with {self.process.returncode}")
        try:
            return bool(self.token.read_text() and self.request("config")["state"] == "RUNNING")
        except ConnectionError:
            return False

    def stop(self) -> None:
        assert self.process
        self.process.terminate()
        self.process.wait(TIMEOUT)

    def close(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def request(self, path: str, body: dict[str, Any] | None = None) -> Any:
        headers = {"Authorization": f"Bearer {self.token.read_text()}", "Content-Type": "application/json"}
        with closing(HTTPConnection("127.0.0.1", 8123, TIMEOUT)) as connection:
            connection.request("POST" if body else "GET", f"/api/{path}", json.dumps(body) if body else None, headers)
            response = connection.getresponse()
            if response.status != 200:
                raise Failure(f"status {response.status} from {path}: {response.read().decode()}")
            return json.load(response)

    def add_integration(self, form: dict[str, str]) -> bool:
        """Returns whether Home Assistant accepted the form, for which it logs in to the broker."""
        flow = self.request("config/config_entries/flow", {"handler": "mqtt"})
        path = f"config/config_entries/flow/{flow['flow_id']}"
        # A menu offers a network connection or a Unix socket.
        self.request(path, {"next_step_id": "broker"})
        values = {
            "broker": form["Broker"],
            "port": int(form["Port"]),
            "username": form["Username"],
            "password": form["Password"],
            "other_settings": {"set_client_cert": False, "set_ca_cert": "off", "transport": "tcp"},
        }
        return bool(self.request(path, values)["type"] == "create_entry")

    def turn_on(self) -> None:
        self.request("services/switch/turn_on", {"entity_id": SWITCH})

    def switch(self) -> dict[str, Any]:
        return next((entity for entity in self.request("states") if entity["entity_id"] == SWITCH), {})

    def wait_for_state(self, state: str) -> None:
        wait_for(f"{SWITCH} to be {state}", lambda: self.switch().get("state") == state)
