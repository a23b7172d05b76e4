"""Turns runs.jsonl into table.md and chart.svg."""

import json
import math
from pathlib import Path
from statistics import median

import chart
from programs import Result, faults
from scenarios import SCENARIOS

# Names for --only with their labels, in column order.
BROKERS = {
    "roofline": "Roofline",
    "mast": "mast",
    "mast-8": "mast, 8 shards",
    "baseline": "Baseline",
    "mosquitto": "Mosquitto",
    "rumqttd": "rumqttd",
    "nats-server": "nats-server",
    "flashmq": "FlashMQ",
}


def cpu_us(run: Result) -> float:
    """Broker CPU time per connection or per delivery; zero if it was not measured."""
    if run.get("scenario") == "conn":
        return float(run.get("cpu_s_per_k_conns") or 0) * 1000
    return float(run.get("cpu_s_per_m_delivered") or 0)


def invalid_because(run: Result) -> str:
    """Empty for a valid run."""
    return ", ".join(faults(run)) or ("" if cpu_us(run) > 0 else "nothing was measured")


def figure(value: float) -> str:
    """Three significant digits, without an exponent."""
    return f"{value:,.{max(0, 2 - math.floor(math.log10(value)))}f}"


def markdown(rows: list[list[str]]) -> list[str]:
    return [f"| {' | '.join(row)} |" for row in rows]


class Results:
    def __init__(self, runs: list[Result]) -> None:
        labels = {run["broker"]: run["label"] for run in runs}
        self.labels: dict[str, str] = {name: labels[name] for name in BROKERS if name in labels}
        self.runs = runs
        self.scenarios = [scenario for scenario in SCENARIOS if any(run["key"] == scenario.name for run in runs)]

    def select(self, scenario: str, broker: str) -> list[Result]:
        return [run for run in self.runs if (run["key"], run["broker"]) == (scenario, broker)]

    def valid_by_pass(self, scenario: str, broker: str) -> dict[int, float]:
        return {run["pass"]: cpu_us(run) for run in self.select(scenario, broker) if not invalid_because(run)}

    def ratio(self, scenario: str, reference: str) -> float | None:
        """The median of mast's CPU time over the reference's, in the passes where both runs are valid."""
        ours, theirs = self.valid_by_pass(scenario, "mast"), self.valid_by_pass(scenario, reference)
        ratios = [ours[number] / theirs[number] for number in ours if number in theirs]
        return median(ratios) if ratios else None

    def references(self, *names: str) -> list[str]:
        return [name for name in names if name in self.labels and "mast" in self.labels]

    def cell(self, scenario: str, broker: str) -> str:
        total, valid = len(self.select(scenario, broker)), self.valid_by_pass(scenario, broker)
        if not valid:
            return "invalid" if total else "–"
        return figure(median(valid.values())) + (f" ({len(valid)} of {total} valid)" if len(valid) < total else "")

    def median_cell(self, scenario: str, broker: str, field: str) -> str:
        valid = [run for run in self.select(scenario, broker) if not invalid_because(run)]
        values = [run[field] for run in valid if run.get(field) is not None]
        return f"{median(values):,.0f}" if values else "–"

    def latency_and_memory(self) -> list[list[str]]:
        rows = [["Scenario", "Measure", *self.labels.values()], ["---", "---", *["---:"] * len(self.labels)]]
        for scenario in self.scenarios:
            measures = {"p50_us": "Median latency, µs", "p99_us": "p99 latency, µs"}
            if scenario.per_connection:
                measures["bytes_per_conn"] = "Bytes per connection"
            for field, title in measures.items():
                cells = [self.median_cell(scenario.name, broker, field) for broker in self.labels]
                rows.append([scenario.title, title, *cells])
        return rows

    def table(self) -> str:
        references = self.references("roofline", "baseline", "mosquitto", "flashmq")
        numeric = [*self.labels.values(), *(f"mast ÷ {self.labels[name]}" for name in references)]
        rows = [["Scenario", "CPU µs per", *numeric], ["---", "---", *["---:"] * len(numeric)]]
        for scenario in self.scenarios:
            row = [scenario.title, "connection" if scenario.per_connection else "delivery"]
            row += [self.cell(scenario.name, broker) for broker in self.labels]
            ratios = [self.ratio(scenario.name, reference) for reference in references]
            rows.append(row + ["–" if ratio is None else f"{ratio:.2f}" for ratio in ratios])
        lines = [*markdown(rows), "", *markdown(self.latency_and_memory())]
        invalid = [
            f"- `{run['key']}`, {run['label']}, pass {run['pass']}: {' '.join(problem.split())}"
            for run in self.runs
            if (problem := invalid_because(run))
        ]
        if invalid:
            lines += ["", "Invalid runs, excluded from all figures:", "", *invalid]
        return "\n".join(lines) + "\n"

    def svg(self) -> str:
        references = self.references("mosquitto", "baseline")
        rows = [(row.title, [self.ratio(row.name, name) for name in references]) for row in self.scenarios]
        return chart.render([f"mast ÷ {self.labels[name]}" for name in references], rows)


def write(runs_path: Path) -> str:
    """Writes both files beside `runs_path` and returns the table."""
    results = Results([json.loads(line) for line in runs_path.read_text().splitlines()])
    table = results.table()
    runs_path.with_name("table.md").write_text(table, encoding="utf-8")
    runs_path.with_name("chart.svg").write_text(results.svg(), encoding="utf-8")
    return table
