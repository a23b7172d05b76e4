"""Hands out a guide's steps in order, so that a test cannot miss one."""

import re
from collections import deque

from markdown import ROOT, Step, steps
from terminal import run

NOT_RUN = "not run: "


class Guide:
    def __init__(self, name: str) -> None:
        self._path = f"docs/{name}.md"
        self._text = (ROOT / self._path).read_text()
        self._steps = deque(steps(self._text))

    def _next(self, part: str) -> Step:
        assert self._steps, f"{self._path} ends before a step with {part!r}"
        step = self._steps.popleft()
        assert part in step.text, f"expected a step with {part!r}, but {self._unhandled(step)}"
        return step

    def _unhandled(self, step: Step) -> str:
        return f"{self._path}:{step.line} is neither run nor skipped in tests/guides/pages: {step.text}"

    def take(self, part: str) -> str:
        """Returns the next step, which must contain `part`."""
        step = self._next(part)
        print(f"-- {self._path}:{step.line}")
        return step.text

    def run(self, part: str, status: int = 0) -> str:
        return run(self.take(part), status)

    def skip(self, *parts: str, reason: str) -> None:
        for part in parts:
            print(f"{NOT_RUN}{self._path}:{self._next(part).line}: {part}: {reason}")

    def leave_to(self, test: str, *languages: str) -> None:
        """Leaves the remaining blocks of these languages to another test that reads this page."""
        path = ROOT / test
        sources = path.glob("*.py") if path.is_dir() else [path]
        name = self._path.removeprefix("docs/")
        assert any(name in source.read_text() for source in sources), f"{test} does not read {name}"
        self._steps = deque(step for step in self._steps if step.language not in languages)
        print(f"{NOT_RUN}{self._path}: left to {test}")

    def leave_rest_to(self, run_name: str) -> None:
        """Leaves all remaining steps to another run of this page."""
        self._steps.clear()
        print(f"{NOT_RUN}the rest of {self._path}: left to the run {run_name}")

    def inline(self, start: str) -> str:
        """Returns the first code span of the prose that begins with `start`."""
        span = re.search(rf"`({re.escape(start)}[^`]*)`", self._text)
        assert span, f"{self._path} does not mention `{start}`"
        return span[1]

    def finish(self) -> None:
        assert not self._steps, self._unhandled(self._steps[0])
