"""Collects the generated lines, and the parts of the API that they leave unchecked."""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager


class InexpressibleError(Exception):
    """A declaration cannot be written outside its crate."""


class Output:
    def __init__(self) -> None:
        self.lines: list[str] = []
        # Guesses at facts that rustdoc omits. They are kept if they compile against the release.
        self.probes: set[str] = set()
        self.gaps: dict[str, set[str]] = defaultdict(set)

    def line(self, text: str) -> None:
        self.lines.append(text)

    def scoped(self, text: str) -> None:
        """Adds a line with its own scope, so that it does not depend on any other line."""
        self.line(f"const _: () = {{ {text} }};")

    def probe(self, text: str) -> None:
        self.scoped(text)
        self.probes.add(self.lines[-1])

    def gap(self, reason: str, subject: str) -> None:
        self.gaps[reason].add(subject)

    @contextmanager
    def attempt(self, subject: str) -> Iterator[None]:
        try:
            yield
        except InexpressibleError as error:
            self.gap("cannot be expressed", f"{subject}: {error}")

    def report(self) -> Iterator[str]:
        yield f"Not checked: {sum(map(len, self.gaps.values()))}"
        for reason, subjects in sorted(self.gaps.items()):
            yield f"  {reason}: {len(subjects)}"
            yield from (f"    {subject}" for subject in sorted(subjects))
