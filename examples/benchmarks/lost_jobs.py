"""Counts the jobs that are lost or run twice when the servers of a queue fail. `queues.py faults` runs it.

A producer and a worker find the master through Sentinel, and keep going until both have recovered from the
fault. The rest of the backlog is then read, not run. A job is lost if it was acknowledged, but has not run
and is not queued. It counts as run twice if its runs and its copies in the queue add up to more than one.

Celery takes a job with a plain `BRPOP`, and only then records that it has the job. If the connection breaks
in between, the job is lost with any server. Such a job was at the head of the queue, whereas a failover loses
the newest jobs. So a lost job is put down to `BRPOP` if it is from the first backlog, which all replicas had,
and the worker has got past it. Each broken connection can lose one job. More would be the server's fault.
A long run uses up that backlog. Each of its faults therefore accounts for one job that was next in the queue
when the fault began, provided that many newer jobs were waiting.
"""

from __future__ import annotations

import random
import signal
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from hosts import Host
from queue_processes import Clients
from servers import Connection, spawn, tool, wait_until

REDIS, SENTINEL, THRIFT = 6379, 26379, 9900
PARTITION_SECONDS = 15
# A worker has fetched fewer jobs than this beyond the last one that it has run.
PREFETCHED = 50
COLUMNS = [
    "Acknowledged",
    "Lost by the server",
    "Lost by `BRPOP`",
    "Run twice",
    "Longest pause",
    "Worker exits",
]


class Machine(Host):
    """A host with a disk, and the commands that it runs when it starts."""

    def __init__(self, stack: ExitStack, number: int) -> None:
        super().__init__(stack, number)
        self.stack = stack
        self.disk = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.commands: list[list[str]] = []
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self) -> None:
        self.processes = [spawn(self.stack, [*self.launcher, *command]) for command in self.commands]

    def connect(self, port: int) -> Connection:
        return Connection(port, host=self.address)


def install_store(machine: Machine, first: Machine, commands: Path) -> None:
    options = f"--advertise {machine.address} --port {THRIFT} --cluster-size 3"
    options += f" --redis {machine.address}:{REDIS} --redis-unprotected"
    options += f" --redis-sentinel jobs --redis-sentinel-port {SENTINEL}"
    options += " --bootstrap" if machine is first else f" --host {first.address}:{THRIFT} --wait-for-peers"
    server = str(commands.resolve() / "storeserver")
    machine.commands = [[server, "--data", str(machine.disk), *options.split()]]


def install_valkey(machine: Machine, first: Machine, _: Path) -> None:
    """Sets Valkey up to sync each write. Its Sentinels wait for as long as a lease of the store lasts."""
    common = [f"bind {machine.address}", "protected-mode no", f"dir {machine.disk}"]
    server = ["appendonly yes", "appendfsync always", 'save ""', "min-replicas-to-write 1"]
    server += ["repl-diskless-sync-delay 0"]
    if machine is not first:
        server.append(f"replicaof {first.address} {REDIS}")
    sentinel = [f"sentinel monitor jobs {first.address} {REDIS} 2"]
    sentinel += ["sentinel down-after-milliseconds jobs 2000", "sentinel failover-timeout jobs 5000"]
    for name, lines in ("server", server), ("sentinel", sentinel):
        file = machine.disk / f"{name}.conf"
        file.write_text("\n".join([*common, *lines, ""]))
        machine.commands.append([tool(name), str(file)])


def is_replicated(machine: Machine) -> bool:
    return machine.connect(REDIS).pipeline(["SET ready 1", "WAIT 2 100"]) == ["+OK", ":2"]


def can_fail_over(machine: Machine) -> bool:
    connection = machine.connect(SENTINEL)
    connection.send(["SENTINEL MASTER jobs"])
    header = connection.receive() or ""
    words = [connection.receive() for _ in range(int(header[1:]) if header.startswith("*") else 0)]
    fields = dict(zip(words[::2], words[1::2]))
    return fields.get("num-slaves") == fields.get("num-other-sentinels") == "2"


def master_of(machines: list[Machine]) -> Machine:
    connection = machines[0].connect(SENTINEL)
    connection.call("SENTINEL GET-MASTER-ADDR-BY-NAME jobs")
    return {machine.address: machine for machine in machines}[connection.receive() or ""]


def kill(machines: list[Machine]) -> None:
    processes = [process for machine in machines for process in machine.processes]
    for process in processes:
        process.kill()
    for process in processes:
        process.wait()


class Load:
    """A producer and a worker. Like a supervisor, it starts a new worker if the worker exits."""

    def __init__(self, clients: Clients) -> None:
        self.clients = clients
        self.worker, self.producer = clients.start("work"), clients.start("produce")
        self.exits, self.longest_pause = 0, 0.0
        self.runs, self.last_run = 0, time.monotonic()
        self.heads: list[range] = []

    def note_head(self) -> None:
        """Remembers the jobs that are next in the queue, unless they are also the newest."""
        head, tail = (max(map(int, self.clients.lines(file)[-500:])) for file in ("runs", "acknowledged"))
        if tail > head + 10 * PREFETCHED:
            self.heads.append(range(head - PREFETCHED, head + PREFETCHED))

    def watch(self) -> None:
        time.sleep(0.1)
        if self.worker.poll() is not None:
            self.worker, self.exits = self.clients.start("work"), self.exits + 1
        runs, now = len(self.clients.lines("runs")), time.monotonic()
        if runs > self.runs:
            if self.runs:
                self.longest_pause = max(self.longest_pause, now - self.last_run)
            self.runs, self.last_run = runs, now

    def run_for(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self.watch()

    def run_until_both_progress(self) -> None:
        goals = {file: len(self.clients.lines(file)) + 500 for file in ("acknowledged", "runs")}
        deadline = time.monotonic() + 180
        for file, goal in goals.items():
            while len(self.clients.lines(file)) < goal:
                if time.monotonic() > deadline:
                    raise self.clients.failure(f"the file `{file}` has stopped growing")
                self.watch()

    def stop(self) -> None:
        self.producer.kill()
        self.producer.wait()
        self.clients.stop(self.worker)


Fault = Callable[[list[Machine], Load], None]


def kill_master(machines: list[Machine], _: Load) -> None:
    kill([master_of(machines)])


def partition_master(machines: list[Machine], load: Load) -> None:
    """Cuts the master off from the other servers for a while. The clients still reach all of them."""

    def has_healed() -> bool:
        load.watch()
        return any(map(is_replicated, machines))

    master = master_of(machines)
    with ExitStack() as cuts:
        for other in machines:
            if other is not master:
                master.cut(cuts, other)
        load.run_for(PARTITION_SECONDS)
    # Valkey's clients can stay with the old master until the Sentinels have made it a replica.
    wait_until("the old master is a replica", has_healed)


def kill_all(machines: list[Machine], load: Load) -> None:
    kill(machines)
    load.run_for(2)
    for machine in machines:
        machine.start()


def disturb_for(minutes: float) -> Fault:
    """Returns a fault that kills, stops and cuts off one random machine after another."""

    def disturb(machines: list[Machine], load: Load) -> None:
        end = time.monotonic() + 60 * minutes
        while time.monotonic() < end:
            victim, kind = random.choice(machines), random.choice(["kill", "stop", "cut"])
            with ExitStack() as repair:
                if kind == "kill":
                    kill([victim])
                    repair.callback(victim.start)
                for process in victim.processes if kind == "stop" else []:
                    process.send_signal(signal.SIGSTOP)
                    repair.callback(process.send_signal, signal.SIGCONT)
                for other in machines if kind == "cut" else []:
                    if other is not victim:
                        victim.cut(repair, other)
                load.note_head()
                load.run_for(random.uniform(0, 5))
            wait_until("all machines have the jobs", lambda: all(map(is_replicated, machines)))
            load.run_until_both_progress()

    return disturb


INSTALLERS = {"Store": install_store, "Valkey": install_valkey}
FAULTS: dict[str, Fault] = {
    "Kill the master": kill_master,
    "Partition the master": partition_master,
    "Kill all": kill_all,
}


def count_jobs(clients: Clients, heads: list[range]) -> list[int]:
    """Returns the first four columns."""
    acknowledged = {*range(clients.backlog), *map(int, clients.lines("acknowledged"))}
    runs, left = (Counter(map(int, clients.lines(file))) for file in ("runs", "left"))
    lost = acknowledged - runs.keys() - left.keys()
    passed = min(max(runs), clients.backlog) if clients.library == "Celery" else 0
    by_pop = sum(number < passed for number in lost)
    if clients.library == "Celery":
        later = {number for number in lost if number >= passed}
        by_pop += len({min(found) for head in heads if (found := later.intersection(head))})
    twice = sum(times > 1 for times in (runs + left).values())
    return [len(acknowledged), len(lost) - by_pop, by_pop, twice]


def measure(library: str, fault: Fault, system: str, commands: Path, backlog: int) -> list[str]:
    """Returns the cells of a row. The process must be in its own network."""
    with ExitStack() as stack:
        machines = [Machine(stack, number) for number in (1, 2, 3)]
        for machine in machines:
            INSTALLERS[system](machine, machines[0], commands)
            machine.start()
        wait_until("the servers have met", lambda: is_replicated(machines[0]))
        wait_until("the Sentinels know all servers", lambda: all(map(can_fail_over, machines)))
        url = ";".join(f"sentinel://{machine.address}:{SENTINEL}" for machine in machines)
        clients = Clients(stack, library, url, backlog)
        clients.run("fill")
        wait_until("all replicas have the backlog", lambda: is_replicated(machines[0]))
        load = Load(clients)
        load.run_until_both_progress()
        fault(machines, load)
        load.run_until_both_progress()
        load.stop()
        clients.run("list")
        return [
            *(f"{count:,}" for count in count_jobs(clients, load.heads)),
            f"{load.longest_pause:.1f} s",
            str(load.exits),
        ]
