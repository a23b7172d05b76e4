"""One shell for all of the guide's commands, so that `$!` carries over between blocks."""

import contextlib
import os
import re
import signal
import subprocess
from pathlib import Path

from waiting import Failure, wait_for

END = "-- end of block --\n"


class Terminal:
    def __init__(self, directory: Path, mast: Path) -> None:
        programs = directory / "bin"
        programs.mkdir()
        (programs / "mast").symlink_to(mast)
        home = directory / "mast"
        home.mkdir()
        self.log = directory / "terminal.log"
        with self.log.open("w") as log:
            self.shell = subprocess.Popen(
                ["bash", "-e"],
                cwd=home,
                env={"PATH": f"{programs}:{os.environ['PATH']}", "HOME": str(home)},
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                bufsize=0,
                start_new_session=True,
            )

    def run(self, block: str) -> str:
        """Returns the output. Every command must succeed, and every `# prints:` comment must hold."""
        offset = len(self.log.read_text())
        assert self.shell.stdin
        self.shell.stdin.write(f"{{\n{block}\n}} </dev/null\necho {END}".encode())
        wait_for(block, lambda: self.shell.poll() is not None or END in self.log.read_text()[offset:])
        output, ended, _ = self.log.read_text()[offset:].partition(END)
        if not ended:
            raise Failure(f"exit code {self.shell.returncode} from\n{block}\n{output}")
        for line in re.findall(r"# prints: (.*)", block):
            if line not in output.splitlines():
                raise Failure(f"{output!r} instead of {line!r} from\n{block}")
        return output

    def close(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.shell.pid, signal.SIGKILL)
        self.shell.wait()
