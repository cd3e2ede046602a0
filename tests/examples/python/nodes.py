"""Nodes as child processes of a test. `python.rs` runs these tests, and sets PROGRAMS and CERTIFICATES."""

from __future__ import annotations

import os
import re
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable
from pathlib import Path

from thrifty_p2p import Store

ROOT = Path(__file__).resolve().parents[3]
GUIDE = "src/guide/python.md"
SOON = 60.0  # seconds, for what normally takes a moment
IS_LONG = bool(os.environ.get("LONG_TESTS"))


def eventually(what: str, condition: Callable[[], object]) -> None:
    began = time.monotonic()
    while not condition():
        waited = time.monotonic() - began
        assert waited < SOON, f"not within {SOON} s: {what}"
        # A long first pause would hide the races of a test that waits for the wrong condition.
        time.sleep(min(max(waited / 10, 0.001), 0.05))


def examples_of(page: str) -> list[str]:
    return re.findall(r"```python\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)


class Case(unittest.TestCase):
    """A test with a directory and with processes, which end with it."""

    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)
        self.nodes: dict[str, subprocess.Popen[bytes]] = {}

    def spawn(
        self, *command: str, stdin: str = os.devnull, peer: str = ""
    ) -> tuple[subprocess.Popen[bytes], Path]:
        """Starts a process. Returns it with the file of all that it prints."""
        environment = {**os.environ, "RUST_LOG": "info", **({"THRIFTY_PEER": peer} if peer else {})}
        with tempfile.NamedTemporaryFile(dir=self.directory, delete=False) as log, open(stdin) as lines:
            process = subprocess.Popen(command, stdin=lines, stdout=log, stderr=log, env=environment)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process, Path(log.name)

    def node(self, *options: str, command: str = "storeserver", at: str = "127.0.0.1:0") -> str:
        """Starts a node, and returns its name when it serves. A store may not have voted it in yet."""
        address, port = at.split(":")
        path = os.path.join(os.environ["PROGRAMS"], command)
        process, log = self.spawn(path, "--advertise", address, "--bind", address, "-p", port, *options)
        serving = re.compile(r"Starting the server at (\S+)\.\.\.")
        eventually("the node serves", lambda: serving.search(log.read_text()) or process.poll())
        found = serving.search(log.read_text())
        assert found, log.read_text()
        self.nodes[found[1]] = process
        return found[1]

    def join(self, member: str, *options: str) -> str:
        """Adds a node to the store of `member`, and returns its name when the store has settled with it."""
        name = self.node("-h", member, *options)
        store = Store(member)
        eventually("it has joined", lambda: name in (status := store.status()).nodes and status.is_settled)
        return name

    def three(self, *options: str) -> list[str]:
        """Starts a store of three nodes, and returns their names when it is safe."""
        first = self.node("--bootstrap", *options)
        names = [first, self.node("-h", first, *options), self.node("-h", first, *options)]
        eventually("the store is safe", lambda: all(Store(name).status().is_safe for name in names))
        return names

    def kill(self, name: str) -> None:
        self.nodes[name].kill()
        self.nodes[name].wait()
