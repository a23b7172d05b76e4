"""Reads the list of guides from the README, and the steps from a guide."""

import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SECTIONS = ("Start", "Deploy")
# The cluster pages that have procedures.
CLUSTER_PAGES = ("cluster", "cluster-operations", "cluster-scaling", "cluster-failures")
# Further runs of a guide that offers alternatives, and their pages.
VARIANTS = {"build-a-product-on-a-cluster": "build-a-product", "cluster-with-data": "cluster"}
# The beginnings of other runs, which can be repeated alone, and their pages.
BEGINNINGS = {"cluster-without-data": "cluster"}

BLOCK = re.compile(
    r"^ *(?P<fence>```+|~~~+)(?P<language>[^\n]*)\n(?P<fenced>.*?)^ *(?P=fence)$"
    r"|(?<=\n\n)(?P<indented>(?: {4}[^\n]*\n)+)",
    re.MULTILINE | re.DOTALL,
)
COMMAND = re.compile(r"^for .*; do\n(?: .*\n)+done$|^ *[^#\s](?:\\\n|.)*", re.MULTILINE)


@dataclass(frozen=True)
class Step:
    """One loop or line of a shell block with its continuation lines, or a whole block of another language."""

    line: int
    language: str
    text: str


def guide_names() -> list[str]:
    readme = (ROOT / "README.md").read_text()
    names: list[str] = []
    for section in SECTIONS:
        row = re.search(rf"^\| {section} \|.*", readme, re.MULTILINE)
        assert row, f"README.md has no row {section}"
        names += [Path(link).stem for link in re.findall(r"\]\(([^)#]+)", row[0])]
    return [*names, *CLUSTER_PAGES, *VARIANTS]


def steps(page: str) -> list[Step]:
    found = []
    for block in BLOCK.finditer(page):
        kind = "fenced" if block["fence"] else "indented"
        line = page.count("\n", 0, block.start(kind)) + 1
        text = textwrap.dedent(block[kind])
        if block["language"] == "sh":
            for command in COMMAND.finditer(text):
                found.append(Step(line + text.count("\n", 0, command.start()), "sh", command[0]))
        else:
            found.append(Step(line, block["language"] or kind, text))
    return found
