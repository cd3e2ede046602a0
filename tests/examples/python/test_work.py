"""Tests that all work is shared among the nodes, and is taken over when a node dies."""

from __future__ import annotations

import os
import sys
from collections import Counter
from itertools import islice
from pathlib import Path
from subprocess import Popen, check_output
from unittest.mock import patch

from nodes import GUIDE, IS_LONG, ROOT, SOON, Case, eventually, examples_of

from thrifty_p2p import Network, Node, Ring, Store, Unavailable
from thrifty_p2p._rendezvous import Rendezvous, _distance, _hash, _mix
from thrifty_p2p._share import Share, follow

KEYS = [f"file {number}" for number in range(1000 if IS_LONG else 200)]


def rows(file: str) -> list[list[str]]:
    lines = (ROOT / "tests/data" / file).read_text().splitlines()
    return [line.split("\t") for line in lines if not line.startswith(("#", "weighted"))]


class WorkTest(Case):
    def test_owners_are_those_of_the_original(self) -> None:
        nodes, lookups = rows("ring_nodes.tsv"), rows("ring_lookups.tsv")
        rings = {name: Ring(row[1] for row in nodes if row[0] == name) for name in {row[0] for row in nodes}}
        self.assertGreater(len(lookups), 1000)
        for ring, key, _, owner, owners in lookups:
            self.assertEqual(rings[ring].owner(bytes.fromhex(key)), owner)
            self.assertEqual(rings[ring].owners(bytes.fromhex(key), 5), owners.replace(",", " ").split())

    def test_balanced_owners_are_those_of_the_test_vectors(self) -> None:
        for weights, key, owners, distance in rows("rendezvous.tsv"):
            members = {f"10.0.0.{at}:9900": {"weight": text} for at, text in enumerate(weights.split(","))}
            expected = [f"10.0.0.{at}:9900" for at in owners.split(",")]
            nodes = Rendezvous.of_members(members)
            self.assertEqual((nodes.owner(key), nodes.owners(key, 99)), (expected[0], expected))
            self.assertEqual(_distance(_mix(_hash(key) ^ _hash("10.0.0.0:9900")) | 1), int(distance))

    def test_a_balanced_share_is_the_one_that_locatekeys_prints(self) -> None:
        first = self.node("--bootstrap", "--tag", "weight=2.5", command="location")
        second, network = self.node("-h", first, "--tag", "weight=1e3", command="location"), Network(first)
        eventually("both are members", lambda: len(network.members()) == 2)
        command = [f"{os.environ['PROGRAMS']}/locatekeys", "-h", first, "--min-nodes", "2", "--balanced"]
        own = check_output([*command, "--of", second, *KEYS], text=True).splitlines()
        with self.assertLogs("thrifty_p2p", "WARNING"):
            self.assertEqual(network.share_of(KEYS, second, balanced=True), own)
        self.assertEqual(network.balanced(), Rendezvous({first: 2.5, second: 1}))
        followed = network.follow(KEYS, second, balanced=True)
        self.assertEqual(list(islice(followed, len(own))), own)
        self.kill(first)
        self.assertCountEqual([*own, *followed], KEYS)

    def test_a_key_that_is_lost_for_a_moment_at_its_turn_comes_later(self) -> None:
        whole, none = Share(Ring(["a:1"]), {"a:1"}), Share(Ring(["b:1"]), {"a:1"})
        shares = iter([whole, whole, none, whole, whole])
        with patch("thrifty_p2p._share.MAX_AGE", -1):
            self.assertEqual(list(follow(["x", "y", "z"], lambda: next(shares))), ["x", "z", "y"])

    def test_a_client_follows_the_share_of_a_node(self) -> None:
        first = self.node("--bootstrap", "--tag", "gpu=yes", command="location")
        second, network = self.node("-h", first, command="location"), Network(first)
        eventually("both are members", lambda: network.members() == {first: {"gpu": "yes"}, second: {}})
        self.assertEqual(network.share_of(KEYS), KEYS, "both are on this host")
        self.assertEqual(network.share_of(KEYS, first, tags={"gpu": "yes"}), KEYS)
        self.assertRaisesRegex(Unavailable, "tags", network.share_of, KEYS, tags={"gpu": "no"})
        self.assertRaisesRegex(Unavailable, "has no member at", network.share_of, KEYS, "127.0.0.1:1")
        own, others = network.share_of(KEYS, second), network.share_of(KEYS, first)
        followed = network.follow(KEYS, second.replace("127.0.0.1", "localhost"))
        self.assertEqual(list(islice(followed, len(own))), own)
        self.kill(first)
        self.assertCountEqual(followed, others)

    def test_nodes_in_python_take_over_from_one_that_is_killed_and_one_that_leaves(self) -> None:
        files = [self.directory / f"{number}.gz" for number in range(200)]
        for file in files:
            file.touch()
        with Node.start(bootstrap=True, port=0, advertise="127.0.39.3") as node:
            example, peers = examples_of(GUIDE)[2], '"192.0.2.10", "192.0.2.11", "192.0.2.12"'
            self.assertIn(peers, example)
            example = example.replace(peers, 'port=0, advertise="127.0.39.3"').replace(
                "/data", str(self.directory)
            )
            workers = [self.spawn(sys.executable, "-c", example, peer=node.name) for _ in range(2)]

            def are_all_taken() -> bool:
                printed = "".join(output.read_text() for _, output in workers)
                return all(node.owns(file) or str(file) in printed for file in files)

            node.wait_for(3, SOON)
            eventually("three share the files", are_all_taken)
            workers.pop()[0].kill()
            eventually("two share the files", lambda: len(node.known()) == 2 and are_all_taken())
        last, output = workers[0]
        self.assertEqual(last.wait(SOON), 0)
        self.assertCountEqual(output.read_text().splitlines(), [f"{file} 0" for file in files])
        with Node.start(node.name, port=int(node.name.split(":")[1]), advertise="127.0.39.3") as again:
            self.assertEqual(again.share_of(files), files)
            self.assertEqual(again.share_of(files, balanced=True), files)

    def test_the_work_queue_finishes_each_task_once_although_a_machine_dies(self) -> None:
        nodes, tasks = self.three(), self.directory / "tasks"
        tasks.write_text("\n".join(KEYS))
        queue = [sys.executable, str(ROOT / "examples/python/programs/work_queue.py"), "--lease", "2"]

        def worker(node: str, *command: str) -> tuple[Popen[bytes], Path]:
            return self.spawn(*queue, "--of", node, "job", *command, stdin=str(tasks), peer=node)

        # Its first task never ends, as long as somebody reads what it prints.
        dying, _ = worker(nodes[0], "sh", "-c", "while echo; do sleep 0.2; done")
        store = Store(nodes[1], text=True)
        eventually("it has claimed a task", lambda: store.count("job/"))
        others = [worker(node, "echo") for node in nodes[1:]]
        eventually("a third is done", lambda: store.count("job/") > len(KEYS) / 3)
        dying.kill()
        self.kill(nodes[0])
        statuses = [process.wait(3 * SOON) for process, _ in others]
        finished = Counter(line for _, output in others for line in output.read_text().splitlines())
        self.assertEqual(statuses, [0, 0], finished.keys() - set(KEYS))
        self.assertEqual([key for key in KEYS if finished[key] != 1], [])
        self.assertEqual(dict(store.items("job/")), {f"job/{key}": f"done {key}" for key in KEYS})
