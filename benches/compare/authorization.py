"""Compares the CPU time per message of cached HTTP decisions with that of local rules, in paired runs."""

import http.server
import statistics
import subprocess
import tempfile
import threading
from pathlib import Path

import cli
import programs
import report
from brokers import Launcher, Mast
from scenarios import SCENARIOS, Scenario

SCENARIO_NAMES = ("p2p.q0", "p2p.q1")
RUN_TIMEOUT_S = 60
RULES = 'rule = [{ effect = "deny", topics = ["private/#"] }, { effect = "allow", topics = ["#"] }]'


class AllowAll(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response_only(204)
        self.end_headers()


class Service(http.server.ThreadingHTTPServer):
    request_queue_size = 128


def cpu_us(launcher: Launcher, scenario: Scenario, tenant_file: str, seconds: float) -> float:
    """Applies a file to the default tenant of a fresh broker, and runs the scenario."""
    address = f"127.0.0.1:{launcher.free_port()}"
    broker = Mast("mast", programs.mast(), admin_address=address)
    (launcher.directory / "fleet/tenants/default.toml").write_text(tenant_file)
    with launcher.start(broker, scenario) as running:
        token = next(launcher.directory.glob("*/data/bootstrap-token"))
        command = [str(broker.binary), "apply", "-f", "fleet", "--address", address, "--token-file", str(token)]
        subprocess.run(command, cwd=launcher.directory, check=True, stdout=subprocess.DEVNULL)
        arguments = [*scenario.arguments.split(), "--warmup", "0.5", "--secs", str(seconds), *running.load_arguments]
        result = programs.run_load(programs.load_tools()[0], arguments, seconds + RUN_TIMEOUT_S)
    if problem := report.invalid_because(result):
        raise SystemExit(problem)
    return report.cpu_us(result)


def main() -> int:
    parser = cli.new_parser("authorization.py", __doc__)
    parser.add_argument("--passes", type=cli.positive_integer, default=7, help="default: 7")
    parser.add_argument("--secs", type=cli.positive_number, default=1, help="measured seconds per run (default: 1)")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, Service(("127.0.0.1", 0), AllowAll) as service:
        threading.Thread(target=service.serve_forever, daemon=True).start()
        Path(directory, "fleet/tenants").mkdir(parents=True)
        launcher = Launcher(Path(directory), options.port)
        with_service = f'identity.authorization = {{ url = "http://127.0.0.1:{service.server_port}/", wire = "emqx" }}'
        for scenario in (scenario for scenario in SCENARIOS if scenario.name in SCENARIO_NAMES):
            ratios = [
                cpu_us(launcher, scenario, with_service, options.secs) / cpu_us(launcher, scenario, RULES, options.secs)
                for _ in range(options.passes)
            ]
            print(f"{scenario.title}: {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
        service.shutdown()
    return 0


if __name__ == "__main__":
    cli.run(main)
