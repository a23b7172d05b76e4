"""Reads the commands and the form's values from the guide."""

import re
from pathlib import Path

GUIDE = Path(__file__).resolve().parents[2] / "docs/home-assistant.md"
TEXT = GUIDE.read_text().partition("## How this guide is tested")[0]


def blocks() -> list[str]:
    return re.findall(r"^```sh\n(.*?)^```", TEXT, re.MULTILINE | re.DOTALL)


def inline_command(prefix: str) -> str:
    commands: list[str] = re.findall(f"`({re.escape(prefix)}.*?)`", TEXT)
    return commands[0]


def form() -> dict[str, str]:
    return dict(re.findall(r"^\| (.+) \| `(.+)` \|$", TEXT, re.MULTILINE))
