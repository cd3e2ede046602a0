"""Tests the guide's own service, the hooks of a Python node, and which cluster it joins."""

from __future__ import annotations

import ctypes
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from importlib import import_module
from pathlib import Path
from threading import Barrier, Event
from typing import Any
from unittest.mock import patch

from nodes import GUIDE, IS_LONG, ROOT, SOON, Case, eventually

from thrifty_p2p import Network, Node, Ring, Unavailable
from thrifty_p2p.address import name_of
from thrifty_p2p.gen.diststore import Store
from thrifty_p2p.gen.locator import Locator
from thrifty_p2p.service import calling

CLONE_NEWNET = 0x40000000
SECTION = (ROOT / GUIDE).read_text().split("## Run your own service\n")[1].split("\n## ")[0]
GENERATE, VISITS = re.findall(r"```sh\n(.*?)```", SECTION, re.DOTALL)
PAGES = [f"/{number}" for number in range(300)]
HANDOFF = """
import time
from thrifty_p2p.gen.locator import Locator
from thrifty_p2p.service import Node, option_parser, serve

class Handler(Node):
    def __init__(self, name, code, limit):
        super().__init__(name)
        self.code, self.leave_timeout = code, limit

    def on_leave(self):
        exec(self.code)

parser = option_parser()
parser.add_argument("--run")
parser.add_argument("--limit", type=float)
given = parser.parse_args()
serve(Handler, Locator.Processor, given, arguments={"code": given.run, "limit": given.limit})
"""


class ServiceTest(Case):
    """Each test has a network namespace of its own, so its nodes can use the default ports."""

    package = str(ROOT / "examples/python")

    @classmethod
    def setUpClass(cls) -> None:
        if IS_LONG:  # pip has to download the build backend
            source, cls.package = cls.package, cls.enterClassContext(tempfile.TemporaryDirectory())
            install = ["pip", "install", "--quiet", "--no-deps", "--target", cls.package, source]
            subprocess.run([sys.executable, "-m", *install], check=True, timeout=SOON)

    def setUp(self) -> None:
        super().setUp()
        if sys.platform != "linux" or not shutil.which("ip") or ctypes.CDLL(None).unshare(CLONE_NEWNET):
            self.skipTest("a network namespace needs Linux, root and ip")
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        subprocess.run(["ip", "address", "add", "192.0.2.10/32", "dev", "lo"], check=True)
        self.enterContext(patch.dict(os.environ, PYTHONPATH=self.package, THRIFTY_PEER=""))

    def start(self, *peers: str, handler: type[Node] = Node, **options: Any) -> Node:
        return self.enterContext(handler.start(*peers, **options))

    def serve(self, *arguments: str, peer: str = "") -> Path:
        """Runs a Python program until its node serves, and returns its log."""
        process, log = self.spawn(sys.executable, *arguments, peer=peer)
        eventually("the node serves", lambda: "Starting the server" in log.read_text() or process.poll())
        found = re.search(r"Starting the server at (\S+)\.\.\.", log.read_text())
        assert found, log.read_text()
        self.nodes[found[1]] = process
        return log

    def shell(self, line: str) -> str:
        """Runs a command line in the test's directory, and returns all that it prints."""
        command = ["sh", "-c", f'python() {{ "$0" "$@"; }}; {line}', sys.executable]
        done = subprocess.run(command, cwd=self.directory, capture_output=True, text=True, timeout=SOON)
        return (done.stdout + done.stderr).strip()

    def write_service(self) -> str:
        """Writes the guide's service, generates its stubs, and returns the path of its server."""
        for name, text in re.findall(r"```\w+\n# (\S+)\n(.*?)```", SECTION, re.DOTALL):
            (self.directory / name).write_text(text)
        self.assertEqual(self.shell(GENERATE), "")
        return str(self.directory / "server.py")

    def stop(self, name: str) -> int:
        """Presses Ctrl-C at a node, and returns its exit status."""
        self.nodes[name].send_signal(signal.SIGINT)
        return self.nodes[name].wait(SOON)

    def other_host(self) -> list[str]:
        """Connects a host with the address 198.51.100.2, and returns the words that run a command there."""
        process, _ = self.spawn("unshare", "--net", "sleep", "infinity")
        namespace = f"/proc/{process.pid}/ns/net"
        eventually("the host exists", lambda: os.readlink(namespace) != os.readlink("/proc/self/ns/net"))
        there = ["nsenter", f"--net={namespace}"]
        subprocess.run(f"ip link add wire type veth peer name wire netns {process.pid}".split(), check=True)
        for host, address in ([], "198.51.100.1/24"), (there, "198.51.100.2/24"):
            lines = f"link set lo up\naddress add {address} dev wire\nlink set wire up"
            subprocess.run([*host, "ip", "-batch", "-"], input=lines, text=True, check=True)
        return there

    def test_a_node_refuses_other_hosts_unless_it_or_its_cluster_trusts_them(self) -> None:
        there, here = self.other_host(), "198.51.100.1"
        program = "import sys; from thrifty_p2p import Network; Network(sys.argv[1]).members()"

        def errors(node: str) -> list[str]:
            commands = [f"{os.environ['PROGRAMS']}/locatekeys", "key", "-h"], [sys.executable, "-c", program]
            run = partial(subprocess.run, capture_output=True, text=True, timeout=SOON)
            return [run([*there, *command, node]).stderr for command in commands]

        closed = self.start(bootstrap=True, advertise=here)
        with self.assertLogs("thrifty_p2p", "WARNING") as logs:
            for error in errors(closed.name):
                self.assertIn("--trust 198.51.100.2", error)
            self.assertIn("Refused: ", errors(closed.name)[1])
        self.assertEqual(len(logs.output), 1)

        first = self.start(bootstrap=True, advertise=here, trust="198.51.100.0/24")
        second = self.node("-h", first.name, command="location", at=f"{here}:0")
        third = self.start(second, advertise=here)
        for node in first.name, second, third.name:
            self.assertEqual(errors(node), ["", ""])

    def test_a_node_on_a_host_with_several_addresses_calls_from_its_own(self) -> None:
        there = self.other_host()
        subprocess.run([*there, "ip", "address", "add", "198.51.100.22/24", "dev", "wire"], check=True)
        first = self.start(bootstrap=True, advertise="198.51.100.1", trust="198.51.100.22")
        program = f"from thrifty_p2p import Node; Node.start('{first.name}', advertise='198.51.100.22')"
        subprocess.run([*there, sys.executable, "-c", program], check=True, timeout=SOON)

    def test_a_rust_node_follows_the_list_of_a_python_node(self) -> None:
        there, here = self.other_host(), "198.51.100.1"
        first = self.start(bootstrap=True, advertise=here, trust="198.51.100.0/24")
        second = self.node("-h", first.name, command="location", at=f"{here}:0")
        command = [*there, f"{os.environ['PROGRAMS']}/locatekeys", "key", "-h", second]
        locate = partial(subprocess.run, command, capture_output=True, timeout=SOON)
        self.assertEqual(locate().returncode, 0)
        first.close()
        self.start(second, port=int(first.name.split(":")[1]), advertise=here, trust="127.0.0.1")
        eventually("the other host is refused", lambda: locate().returncode == 7)

    def test_a_program_without_a_peer_does_not_find_the_node_of_another_user(self) -> None:
        os.seteuid(1001)  # a socket belongs to the user who has created it
        try:
            other = self.start(bootstrap=True)
        finally:
            os.seteuid(0)
        self.assertRaisesRegex(Unavailable, "belongs to another user", lambda: Network().members())
        own = self.start()
        self.assertEqual((own.known(), set(Network(other.name).members())), ({own.name}, {other.name}))

    def test_the_service_of_the_guide_forwards_calls_and_outlives_their_owner(self) -> None:
        stranger, server = self.start(port=9905), self.write_service()
        self.assertIn("Initiating the network...", self.serve(server).read_text())
        self.assertIn("Joining the network...", self.serve(server).read_text())
        network = self.enterContext(Network("localhost"))
        eventually("both are members", lambda: network.ring().nodes == tuple(self.nodes))
        self.assertEqual(stranger.known(), {stranger.name})
        self.assertEqual(self.shell(VISITS).splitlines(), re.findall("# (.*)", VISITS))

        first, second = self.nodes
        page = network.share_of([f"/{number}" for number in range(100)], second)[0]
        visit = f"python visit.py localhost {page}"
        self.nodes[second].send_signal(signal.SIGSTOP)
        self.assertEqual(self.shell(visit), f"the call to {second}, which owns {page}, failed: timed out")
        self.kill(second)
        eventually("the owner is removed", lambda: len(network.members()) == 1)
        self.assertEqual(self.shell(visit), "1")
        self.assertEqual(self.stop(first), 0)

    def test_the_service_of_the_guide_keeps_every_count_while_nodes_join_and_leave(self) -> None:
        server = [self.write_service(), "--owner-timeout", str(SOON)]
        with patch("sys.path", [str(self.directory), *sys.path]):
            client = import_module("visits.Visits").Client
        first, second, third = (f"127.0.0.1:{port}" for port in (9900, 9901, 9902))
        visits: Counter[str] = Counter()

        def wrong_counts(node: str) -> int:
            """Visits each page once."""
            visits.update(PAGES)
            with calling(node, client, timeout=SOON) as service:
                return sum(service.visit(page) != visits[page] for page in PAGES)

        def visit_during(change: Callable[[], object], node: str) -> None:
            with ThreadPoolExecutor(1) as thread:
                changed = thread.submit(change)
                while not changed.done():
                    wrong_counts(node)
            changed.result()
            eventually("every count is right", lambda: wrong_counts(node) == 0)

        self.serve(*server)
        self.assertEqual(wrong_counts(first), 0)
        visit_during(lambda: (self.serve(*server), self.serve(*server)), first)
        visit_during(lambda: self.assertEqual(self.stop(first), 0), second)

        page = next(page for page in PAGES if Ring([second, third]).owner(page) == third)
        with calling(third, client, timeout=SOON) as service:
            for _ in range(2):  # as if the first confirmation had been lost
                service.take({page: {"elsewhere": 5}})
            self.assertEqual(service.visit(page), visits[page] + 6)

    def test_options_come_before_the_variable_and_the_variable_before_a_local_node(self) -> None:
        local, variable, option = (self.start(bootstrap=True).name for _ in range(3))
        for arguments, peer, joined in [
            (["--bootstrap"], variable, []),
            (["-h", option], variable, [option]),
            ([], variable, [variable]),
            ([], "", [local]),
        ]:
            with self.subTest(arguments=arguments, peer=peer):
                log = self.serve("-m", "thrifty_p2p", *arguments, peer=peer)
                self.assertEqual(re.findall("added (.*)", log.read_text()), joined)

    def test_a_variable_that_names_a_store_is_left_to_the_clients(self) -> None:
        local, store = self.start(port=9905).name, self.node("--bootstrap", at="192.0.2.10:9900")
        log = self.serve("-m", "thrifty_p2p", peer=store).read_text()
        self.assertIn("THRIFTY_PEER names a diststore.Store", log)
        self.assertIn(f"added {local}", log)
        self.assertIn("Starting the server at 127.0.0.1:", log)

    def test_a_service_starts_on_loopback_while_its_store_is_down_and_stays_when_it_returns(self) -> None:
        log = self.serve("-m", "thrifty_p2p", peer="192.0.2.10:9950")
        eventually("the node warns", lambda: "no peer in THRIFTY_PEER answers" in log.read_text())
        self.node("--bootstrap", at="192.0.2.10:9950")
        eventually("the store has answered", lambda: "names a diststore.Store" in log.read_text())
        self.assertEqual(self.enterContext(Network("localhost")).ring().nodes, ("127.0.0.1:9900",))
        self.assertIn("restart it with --advertise", self.shell("python -m thrifty_p2p -h 192.0.2.10 -p 0"))

    def test_a_service_starts_although_the_variable_is_invalid(self) -> None:
        self.assertIn("ignoring THRIFTY_PEER", self.serve("-m", "thrifty_p2p", peer="a b").read_text())

    def test_nodes_with_the_same_variable_form_one_cluster_if_its_peer_starts_last(self) -> None:
        for options in (["--advertise", "192.0.2.10"], ["-p", "9950"]):
            self.serve("-m", "thrifty_p2p", *options, peer="192.0.2.10:9950")
        network = self.enterContext(Network("192.0.2.10:9950"))
        eventually("both are members", lambda: len(network.members()) == 2)

    def test_a_node_on_loopback_exits_when_its_cluster_appears_on_another_host(self) -> None:
        log = self.serve("-m", "thrifty_p2p", peer="192.0.2.10:9950")
        remote = self.start(bootstrap=True, advertise="192.0.2.10", port=9950)
        self.assertEqual(self.nodes["127.0.0.1:9900"].wait(SOON), 1)
        self.assertIn("restart it to join", log.read_text())
        self.assertEqual(remote.known(), {remote.name})

    def test_nodes_that_start_together_join_each_other_and_a_node_at_a_higher_port(self) -> None:
        all_listen = Barrier(3, timeout=SOON)

        class Simultaneous(Node):
            def __init__(self, name: str) -> None:
                super().__init__(name)
                all_listen.wait()

        for running_ports in ([], [9909]):
            nodes = [self.start(port=port) for port in running_ports]
            with ThreadPoolExecutor(3) as threads:
                nodes += threads.map(lambda _: self.start(handler=Simultaneous), range(3))
            for node in nodes:
                node.wait_for(len(nodes), SOON)
            for node in nodes:
                node.close()

    def test_nodes_that_advertise_the_same_address_find_each_other(self) -> None:
        first, second = (self.start(advertise="127.0.0.2") for _ in range(2))
        self.assertIn(first.name, second.known())

    def test_a_node_joins_the_other_addresses_of_a_name_that_includes_its_own(self) -> None:
        addresses = ["127.0.0.2", "127.0.0.3"]
        with patch("thrifty_p2p.address.resolve", lambda host: addresses if host == "all" else [host]):
            first, second = (self.start("all", advertise=address) for address in addresses)
        self.assertIn(first.name, second.known())

    def test_a_handler_may_also_extend_its_generated_interface(self) -> None:
        node = self.start(handler=type("Handler", (Node, Locator.Iface), {}))
        with Network(node.name, timeout=5) as network:
            self.assertEqual(network.members(), {node.name: {}})

    def test_a_service_without_a_type_of_its_own_gets_a_warning(self) -> None:
        with self.assertLogs("thrifty_p2p", "WARNING") as logged:
            self.start(processor=Store.Processor)
        self.assertIn("service_chain", logged.output[0])

    def test_a_node_on_loopback_gets_a_warning_if_its_cluster_has_other_hosts(self) -> None:
        self.start(advertise="127.0.0.2")
        with (
            patch("thrifty_p2p._node.is_local", lambda name: name.startswith("127.0.0.1:")),
            self.assertLogs("thrifty_p2p", "WARNING") as logged,
        ):
            self.start("127.0.0.2", advertise="127.0.0.1")
        self.assertIn("--advertise", logged.output[0])

    def test_the_first_node_rejoins_after_it_has_left_or_was_killed(self) -> None:
        command, first = ["-m", "thrifty_p2p", "--advertise", "127.0.0.2"], "127.0.0.2:9900"
        with patch("thrifty_p2p._node.PROBE_PAUSE", 0.05):
            self.serve(*command)
            others = [self.start(first, advertise="127.0.0.3") for _ in range(2)]
            network = self.enterContext(Network(first))
            for ending in signal.SIGTERM, signal.SIGKILL:
                eventually("all know it", lambda: all(len(node.known()) == 3 for node in others))
                self.nodes[first].send_signal(ending)
                self.nodes[first].wait(SOON)
                eventually(
                    "it is gone", lambda: not any(first in {*it.known(), *it._probed} for it in others)
                )
                self.assertIn("Initiating the network...", self.serve(*command).read_text())
                eventually("it has rejoined", lambda: len(network.members()) == 3)

    def test_a_former_member_stays_away_if_it_was_told_to_start_or_join_another_cluster(self) -> None:
        invited: Counter[str] = Counter()

        class Counting(Node):
            def add(self, location: Any, authorities: Iterable[Any]) -> None:
                super().add(location, authorities)
                invited[self.name] += name_of(location) == old.name

        with patch("thrifty_p2p._node.PROBE_PAUSE", 0.05):
            old = self.start(bootstrap=True)
            for node in [self.start(old.name), self.start(old.name)]:
                node.close()
            eventually("they are gone", lambda: old.known() == {old.name} and not old._probed)
            founder = self.start(bootstrap=True, handler=Counting)
            joiner = self.start(founder.name, handler=Counting)
            eventually("both were invited", lambda: min(invited[founder.name], invited[joiner.name]) > 1)
        self.assertEqual((old.known(), founder.known()), ({old.name}, {founder.name, joiner.name}))

    def test_locationstatus_shows_a_ring_of_python_nodes_and_makes_one_leave(self) -> None:
        first, second = self.start(bootstrap=True), self.start()
        first.wait_for(2, SOON)
        status = f"{os.environ['PROGRAMS']}/locationstatus"
        self.assertRegex(self.shell(status), "network locator.Locator\n2 members, all agree$")
        self.assertIn("use --watch", self.shell(f"{status} --follow"))
        self.assertEqual(self.shell(f"{status} --leave {second.name} && echo gone"), "gone")
        self.assertRaises(ConnectionRefusedError, calling(second.name).__enter__)

    def test_hooks_run_in_order_and_outlive_an_exception_while_the_node_serves(self) -> None:
        calls: list[str] = []
        may_return = Event()

        class Hooked(Node):
            def on_added(self, member: str) -> None:
                calls.append(f"added {member}")
                may_return.wait(SOON)
                raise KeyError("a mistake")

            def on_removed(self, member: str) -> None:
                calls.append(f"removed {member}")
                self.close()

            def on_leave(self) -> None:
                with calling(self.name, timeout=SOON) as node:
                    calls.append(f"left {node.get_all()}")

        node = self.start(bootstrap=True, handler=Hooked)
        with self.start(node.name) as other:
            node.wait_for(2, SOON)
        eventually("the node goes on during a hook", lambda: calls and node.known() == {node.name})
        self.assertEqual(calls, [f"added {other.name}"])
        with self.assertLogs("thrifty_p2p", "ERROR") as logged:
            may_return.set()
            self.assertTrue(node.leaving.wait(SOON))
        node.close()
        self.assertEqual(calls, [f"added {other.name}", f"removed {other.name}", "left []"])
        self.assertIn("KeyError: 'a mistake'", logged.output[0])

    def test_a_leaving_node_follows_the_ring_and_does_not_return_to_it(self) -> None:
        class Waiting(Node):
            def on_leave(self) -> None:
                eventually("the dead member is removed", lambda: self.known() == {staying.name})

        with patch("thrifty_p2p._node.PROBE_PAUSE", 0.05):
            staying = self.start(bootstrap=True)
            leaving = self.start(staying.name, handler=Waiting)
            self.serve("-m", "thrifty_p2p")
            leaving.wait_for(3, SOON)
            leaving.die()
            eventually("it has left", lambda: leaving.name not in staying.known())
            self.kill("127.0.0.1:9902")
            leaving.close()
        self.assertNotIn(leaving.name, staying.known())

    def test_a_program_whose_handoff_fails_hangs_or_is_interrupted_exits_with_a_failure(self) -> None:
        def start(handoff: str, timeout: float) -> tuple[str, Path]:
            log = self.serve("-c", HANDOFF, "--bootstrap", "--run", handoff, "--limit", str(timeout))
            return [*self.nodes][-1], log

        for handoff, timeout, reason in [
            ("1 / 0", SOON, "the handoff failed: ZeroDivisionError"),
            ("time.sleep(600)", 0.1, "the handoff did not finish within 0.1 seconds"),
        ]:
            name, log = start(handoff, timeout)
            self.assertEqual(self.stop(name), 1)
            self.assertIn(reason, log.read_text())
            self.assertNotIn("done.", log.read_text())

        name, log = start("time.sleep(600)", 600)

        def gives_up() -> bool:
            self.nodes[name].send_signal(signal.SIGINT)
            return "exiting immediately" in log.read_text()

        eventually("a second Ctrl-C ends the node", gives_up)
        # A further signal can arrive while Python exits. A shell reports both as 130.
        self.assertIn(self.nodes[name].wait(SOON), [130, -signal.SIGINT])
