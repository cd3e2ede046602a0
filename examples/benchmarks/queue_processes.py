"""Runs the producers and workers of a job queue, which are `queue_client.py` and `queue_client.js`.

Each process has one role, and appends a line for each job to a file:

| role | what it does | file |
|---|---|---|
| `fill` | Adds the backlog, whose jobs are numbered from 0. | |
| `produce` | Keeps adding jobs, one at a time, with the numbers that follow. | `acknowledged` |
| `work` | Runs jobs. | `runs` |
| `cycle` | Runs jobs that each add a new job, so that the backlog keeps its size. | `runs` |
| `list` | Reads the jobs that wait, or that a worker has taken and not finished. | `left` |
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path


class Clients:
    """The clients of one queue. The stack kills those that still run."""

    def __init__(self, stack: ExitStack, library: str, url: str, backlog: int) -> None:
        self.library, self.url, self.backlog = library, url, backlog
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.stack = stack

    def start(self, role: str) -> subprocess.Popen[bytes]:
        interpreter, suffix = ("node", "js") if self.library == "BullMQ" else (sys.executable, "py")
        script = str(Path(__file__).resolve().with_name(f"queue_client.{suffix}"))
        command = [interpreter, script, self.library.lower(), role, self.url, str(self.backlog)]
        with (self.directory / "log").open("a") as log:
            process = subprocess.Popen(
                command, cwd=self.directory, stdout=log, stderr=log, start_new_session=True
            )
        self.stack.callback(kill_group, process)
        return process

    def run(self, role: str) -> None:
        if self.start(role).wait() != 0:
            raise self.failure(f"the role `{role}` has failed")

    def stop(self, worker: subprocess.Popen[bytes]) -> None:
        """Lets a worker finish its jobs, and return those that it has only fetched."""
        worker.terminate()
        try:
            worker.wait(60)
        except subprocess.TimeoutExpired:
            raise self.failure("the worker does not stop") from None

    def lines(self, file: str) -> list[str]:
        path = self.directory / file
        return path.read_text().splitlines() if path.exists() else []

    def failure(self, what: str) -> SystemExit:
        return SystemExit("\n".join([*self.lines("log")[-40:], f"{self.library} at {self.url}: {what}"]))


def kill_group(leader: subprocess.Popen[bytes]) -> None:
    if leader.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(leader.pid, signal.SIGKILL)
        leader.wait()
