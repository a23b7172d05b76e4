"""The processes under test: a single node, or one or three core nodes with two edges."""

import contextlib
import http.client
import json
import os
import random
import signal
import socket
import subprocess
import tempfile
import time
from pathlib import Path
from urllib.parse import urlencode

from counterparts import slow_link
from retention import MAX_AGE_MS
from waiting import TIMEOUT, require, wait_while

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).resolve().parents[2] / "target"))
MAST = os.environ.get("MAST_BIN", TARGET / "debug/mast")
NATS_SERVER = os.environ.get("MAST_NATS_SERVER", TARGET / "real-clients/nats/bin/nats-server")
PARTITIONS = {"node": 0, "p1": 1, "p4": 4, "c3": 1}
ADMIN_PORT = 18083


def loopback_address():
    return "127." + ".".join(str(random.SystemRandom().randrange(2, 255)) for _ in range(3))


def run_mast(arguments, status=0, environment=None):
    result = subprocess.run(
        [MAST, *arguments], input="", capture_output=True, text=True, timeout=3 * TIMEOUT, env=environment, check=False
    )
    is_expected = status in (None, result.returncode)
    require(is_expected, arguments[0], f"status {result.returncode}: {result.stdout}{result.stderr}")
    return result


def toml(settings: dict[str, object]) -> str:
    return "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items())


def is_intended(path: str, consequences: list[dict[str, object]]) -> bool:
    """A step may lower the limits of the object or plan that it names, and a tenant may leave its plan's rules.

    A list of rules may deny queued messages. A plan's rules deny none, but the broker cannot read every queue.
    """
    for consequence in consequences:
        kind, _, name = str(consequence["object"]).partition("/")
        is_of_plan = path.startswith("/plans/") or path == f"/tenants/{consequence['tenant']}"
        is_expected_of_plan = is_of_plan and (kind == "limit" or consequence["effect"] == "opens")
        denies_backlog = kind == "rules" and consequence["effect"] == "deletes"
        if denies_backlog and (path.endswith("/rules") or (is_of_plan and consequence["count"] == 0)):
            continue
        if not is_expected_of_plan and not path.endswith(f"/{kind}s/{name}"):
            return False
    return True


def is_running(pid):
    try:
        return "State:\tZ" not in Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False


class Process:
    """One mast process, on a loopback address of its own."""

    def __init__(self, directory, name, settings, ip=None):
        self.name = name
        self.ip = ip or loopback_address()
        self.directory = directory / name
        self.directory.mkdir()
        self.child = None
        self.clock_offset = 0
        self.environment = dict(os.environ)
        common = {"node.name": name, "node.log_format": "text", "admin.bind": f"{{ip}}:{ADMIN_PORT}"}
        self.settings = common | settings
        self.options = self.write_settings("mast.toml", self.settings)

    def write_settings(self, file, settings):
        """Returns the options that use them."""
        (self.directory / file).write_text(toml(settings).replace("{ip}", self.ip))
        return ["-c", self.directory / file, "--data-dir", self.directory / "data"]

    def configure(self, settings: dict[str, object]) -> None:
        """Changes some keys of its configuration file."""
        self.settings |= settings
        self.write_settings("mast.toml", self.settings)

    def spawn(self, options=None):
        command = [MAST, *(options or self.options)]
        with open(self.directory / "log", "ab") as log:
            self.child = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self.environment
            )

    def set_clock(self, seconds):
        """Shifts its system clock. The first call must precede `spawn`."""
        self.clock_offset = seconds
        (self.directory / "next-offset").write_text(f"{seconds:+}\n")
        (self.directory / "next-offset").rename(self.directory / "offset")
        self.environment |= {
            "LD_PRELOAD": "/usr/$LIB/faketime/libfaketimeMT.so.1",
            "FAKETIME_TIMESTAMP_FILE": str(self.directory / "offset"),
            "FAKETIME_CACHE_DURATION": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        }

    def log(self) -> str:
        return (self.directory / "log").read_text()

    def clock_steps(self):
        return self.log().count("the system clock was set")

    def check_running(self):
        if self.child.poll() is not None:
            require(False, "exited", self.log()[-1500:])

    def is_listening(self):
        with socket.socket() as probe:
            return probe.connect_ex((self.ip, ADMIN_PORT)) == 0

    def why_not_ready(self):
        self.check_running()
        try:
            status, body = self.request("GET", "/readyz")
        except OSError as error:
            return str(error)
        return status != 200 and body.decode()

    def request(self, method, path, body=None, token="", headers=None):
        with contextlib.closing(http.client.HTTPConnection(self.ip, ADMIN_PORT, timeout=TIMEOUT)) as connection:
            connection.request(method, path, body, {"authorization": f"Bearer {token}"} | (headers or {}))
            response = connection.getresponse()
            return response.status, response.read()

    def servers(self):
        """The process IDs of the nats-servers that it has started."""
        found = []
        for file in Path(f"/proc/{self.child.pid}/task").glob("*/children"):
            # Threads end meanwhile.
            with contextlib.suppress(OSError):
                found += file.read_text().split()
        return found

    def stop(self, how):
        """Returns once nothing writes to its directory."""
        if self.child:
            servers = self.servers()
            self.child.send_signal(how)
            status = self.child.wait(TIMEOUT)
            self.child = None
            require(how == signal.SIGKILL or status == 0, "exited", f"status {status} after SIGTERM")
            wait_while("exited", lambda: any(map(is_running, servers)) and f"nats-server outlives {self.name}")


class Deployment:
    def __init__(self, root, topology, features):
        directory = Path(tempfile.mkdtemp(prefix=f"{topology}-", dir=root))
        self.partitions = PARTITIONS[topology]
        self.cores = []
        self.links = []
        self.token = None
        # The objects of the consequences that `call` has confirmed.
        self.confirmed: list[str] = []
        settings = {"node.shards": 8, "listener.main.bind": ["{ip}"], "listener.main.port": 1883}
        if "trimming" in features or "space" in features:
            settings["store.min_age"] = "0s"
        if "services" in features or "edits" in features:
            backends = {"bind": ["{ip}"], "port": 1884, "services": True}
            settings |= {f"listener.backends.{key}": value for key, value in backends.items()}
        if "delays" in features:
            settings["mqtt.emqx_prefixes"] = True
        if "one_shard" in features:
            settings["node.shards"] = 1
        if "max_age" in features:
            settings["offline.max_age"] = f"{MAX_AGE_MS}ms"
        if not self.partitions:
            self.edges = [Process(directory, "node", settings)]
            if "clock_steps" in features or "wrong_clock" in features:
                self.edges[0].set_clock(0)
            return
        cluster = {"cluster.server": str(NATS_SERVER), "cluster.client_bind": "{ip}"}
        addresses = [loopback_address() for _ in range(3 if topology == "c3" else 1)]
        core = cluster | {"cluster.role": "core", "cluster.bind": "{ip}"}
        if len(addresses) > 1:
            core["cluster.cores"] = addresses
        self.cores = [Process(directory, f"core{number}", core, ip) for number, ip in enumerate(addresses)]
        if "slow_link" in features:
            self.links = [slow_link((ip, 7422), 0.03) for ip in addresses]
        settings |= cluster | {
            "cluster.role": "edge",
            "cluster.join": [link.address for link in self.links] or addresses,
            "cluster.partitions": self.partitions,
            "cluster.grace": "2s",
        }
        if "trimming" in features:
            settings["cluster.trim_interval"] = "1s"
        if "telemetry" in features:
            settings["cluster.telemetry"] = ["m/+/v"]
        self.edges = [Process(directory, name, settings) for name in ("one", "two")]

    def start(self, processes=None):
        for group in [self.cores, self.edges if processes is None else processes]:
            for process in group:
                if not process.child:
                    process.spawn()
            for process in group:
                wait_while("not ready", process.why_not_ready)
        for edge in self.edges:
            file = edge.directory / "data/bootstrap-token"
            if not self.token and file.exists():
                self.token = file.read_text().strip()

    def restore(self, file, *options):
        self.start([])
        (self.edges[0].directory / "data").mkdir(exist_ok=True)
        arguments = ["restore", file, "--start-connectors", *options, *self.edges[0].options]
        run_mast(arguments, environment=self.edges[0].environment)

    def command(self, edge, *arguments, status=0):
        """Runs an admin command, without the contexts of the user who runs the test."""
        process = self.edge(edge)
        login = {"MAST_ADMIN": f"{process.ip}:{ADMIN_PORT}", "MAST_TOKEN": self.token}
        return run_mast(arguments, status, login | {"XDG_CONFIG_HOME": str(process.directory)})

    def edge(self, number):
        return self.edges[number % len(self.edges)]

    def send(self, method, path, body=None, edge=0, token=None, confirmation=None, **query):
        """Returns the status and the JSON of an API response.

        A change can conflict with another edge's background job. It is then repeated, as the command line does.
        """
        target = f"/api/v1{path}?{urlencode(query)}".removesuffix("?")
        text = None if body is None else json.dumps(body)
        headers = {"Mast-Confirm": confirmation} if confirmation else {}
        for pause in (0, 0.05, 0.2):
            time.sleep(pause)
            status, response = self.edge(edge).request(method, target, text, token or self.token, headers)
            parsed = json.loads(response or "{}")
            if status != 409 or parsed.get("code") != "overtaken":
                break
        return status, parsed

    def call(self, method, path, body=None, edge=0, token=None, **query):
        """Like `send`, and confirms a change that has only the consequences that its step intends."""
        confirmation = None
        # The consequences can change while consumers take their messages.
        for _ in range(3):
            status, response = self.send(method, path, body, edge, token, confirmation, **query)
            consequences = response["consequences"] if status == 409 and "consequences" in response else None
            if not consequences or not is_intended(path, consequences["items"]):
                break
            confirmation = consequences["confirmation"]
            self.confirmed += [item["object"] for item in consequences["items"]]
        return status, response

    def close(self):
        for process in [*self.edges, *self.cores]:
            process.stop(signal.SIGKILL)
        while self.links:
            self.links.pop().close()
