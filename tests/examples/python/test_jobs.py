"""Tests `storelock` with real terminals and signals, beside `flock` where that has the same job."""

from __future__ import annotations

import os
import pty
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from signal import SIGCONT, SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGSTOP, SIGTERM, SIGUSR1, SIGUSR2

from nodes import IS_LONG, SOON, Case, eventually

from thrifty_p2p import LockBusy, Store

FLOCK, STORELOCK = "flock file", "storelock l --"

# A command with a worker in its process group and a worker outside. Each process notes its signals in a file.
SERVICE = """
import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
name = "near" if os.fork() == 0 else "far" if os.fork() == 0 else "command"
if name == "far":
    os.setsid()
with open(name, "w", buffering=1) as file:
    print(os.getpid(), file=file)
    while found := signal.sigtimedwait(signal.valid_signals(), 120):
        print(found.si_signo, file=file)
"""

# A script with a child, with a child in another process group, and with an orphan in another session.
TREE = """
step='echo $$ >$0; exec sleep 120'
sh -c "$step" near &
timeout 120 sh -c "$step" far &
(setsid sh -c "$step" orphan &)
echo $$ >command
wait
"""


def stat(process: int) -> list[str]:
    with suppress(OSError):
        return Path(f"/proc/{process}/stat").read_text().rpartition(") ")[2].split()
    return ["Z"]


def is_gone(process: int) -> bool:
    return stat(process)[0] in "ZX"


def stop(process: int, number: int = SIGSTOP) -> None:
    os.kill(process, number)
    eventually("the process stops", lambda: stat(process)[0] == "T")


def ancestors(process: int) -> list[int]:
    """Returns the launcher, the supervisor and the front of a command."""
    found = [process]
    for _ in range(3):
        found.append(int(stat(found[-1])[1]))
    return found[1:]


class JobTest(Case):
    def setUp(self) -> None:
        super().setUp()
        self.peer = self.node("--bootstrap")
        self.store = Store(self.peer, text=True)
        path = f"{os.environ['PROGRAMS']}:{os.environ['PATH']}"
        self.environment = {"PATH": path, "THRIFTY_PEER": self.peer, "HISTFILE": os.devnull}
        (self.directory / "service").write_text(SERVICE)
        (self.directory / "tree").write_text(TREE)

    def start(self, line: str, terminal: int | None = None) -> subprocess.Popen[bytes]:
        """Starts a command in a session of its own, with the default action for all signals."""
        for name in ("command", "near", "far", "orphan"):
            (self.directory / name).unlink(missing_ok=True)
        stream = subprocess.DEVNULL if terminal is None else terminal
        process = subprocess.Popen(
            ["env", "--default-signal", "sh", "-c", f"ulimit -c 0; exec {line}"],
            cwd=self.directory,
            env=self.environment,
            stdin=stream,
            stdout=stream,
            stderr=stream,
            start_new_session=terminal is None,
        )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def open_terminal(self) -> subprocess.Popen[bytes]:
        self.keyboard, terminal = pty.openpty()
        self.addCleanup(os.close, self.keyboard)
        self.addCleanup(os.close, terminal)
        return self.start("setsid --ctty bash --norc --noediting -i", terminal)

    def press(self, keys: str) -> None:
        os.write(self.keyboard, keys.encode())

    def lines(self, name: str, count: int = 1) -> list[str]:
        """Waits until a file has at least so many lines, and returns them all."""
        file = self.directory / name
        eventually(
            f"{name} has {count} lines", lambda: file.exists() and file.read_text().count("\n") >= count
        )
        return file.read_text().splitlines()

    def ids(self, *names: str) -> list[int]:
        return [int(self.lines(name)[0]) for name in names or ("command", "near", "far", "orphan")]

    def assert_gone_before_the_next_holder(self, processes: list[int]) -> None:
        with self.store.lock("l", timeout=SOON):
            self.assertEqual([process for process in processes if not is_gone(process)], [])

    def signals_of_service(self, front: int) -> list[list[int]]:
        """Returns the signals of the command and its workers, once all earlier ones were passed on."""
        names, last = ("command", "near", "far"), signal.SIGURG
        found = []
        for name, process in zip(names, [front, *self.ids("near", "far")]):
            os.kill(process, last)
            count = 2
            while str(int(last)) not in (lines := self.lines(name, count)[1:]):
                count += 1
            found.append(sorted(int(line) for line in lines if int(line) != last))
        return found

    def test_the_command_inherits_what_it_does_under_flock(self) -> None:
        for settings in ("env", "nohup", "env --ignore-signal", "env --block-signal=TERM,USR1,RTMIN"):
            for probe in (
                "grep -E ^Sig[BI] /proc/self/status",
                "ls /proc/self/fd",
                "env -u THRIFTY_LOCK_TOKEN",
            ):
                for streams in ("7<tree", "<&- 2>&-"):
                    outputs = []
                    for wrapper in ("flock --close file", STORELOCK):
                        self.start(f"{settings} {wrapper} {probe} >out {streams}").wait(SOON)
                        outputs.append(self.lines("out"))
                    self.assertEqual(outputs[1], outputs[0], (settings, probe, streams))

    def test_a_script_under_nohup_survives_a_hangup(self) -> None:
        for wrapper in (FLOCK, STORELOCK):
            job = self.start(f"nohup {wrapper} dash -c 'echo $$ >command; sleep 0.5 && true'")
            self.ids("command")
            os.killpg(job.pid, SIGHUP)
            self.assertEqual(job.wait(SOON), 0, wrapper)

    def test_each_signal_arrives_once_and_a_reload_only_at_the_command(self) -> None:
        sent = sorted([SIGHUP, SIGINT, SIGQUIT, SIGUSR1, SIGUSR2, SIGTERM])
        for wrapper in (STORELOCK, f"storelock outer -- {STORELOCK}"):
            for send, expected in (
                (os.kill, [sent, [SIGINT, SIGTERM], [SIGINT, SIGTERM]]),
                (os.killpg, [sent, sent, [SIGTERM]]),
            ):
                job = self.start(f"{wrapper} {sys.executable} service")
                processes = self.ids("command", "near", "far")
                for number in sent:
                    send(job.pid, number)
                self.assertEqual(self.signals_of_service(job.pid), expected, (wrapper, send))
                os.killpg(job.pid, SIGKILL)
                self.assert_gone_before_the_next_holder(processes)

    def test_a_signal_for_all_three_processes_arrives_once(self) -> None:
        for is_service in (False, True):
            variable = "SYSTEMD_EXEC_PID=$$" if is_service else ""
            job = self.start(f"env {variable} {STORELOCK} {sys.executable} service")
            processes = self.ids("command", "near", "far")
            launcher, supervisor, front = ancestors(processes[0])
            # The stops make the signals simultaneous, however long this test waits for a processor.
            stop(front)
            stop(supervisor)
            for process in [launcher, supervisor, front] + (processes if is_service else []):
                os.kill(process, SIGTERM)
            os.kill(front, SIGCONT)
            self.assertEqual([found.count(SIGTERM) for found in self.signals_of_service(front)], [1] * 3)
            job.kill()

    def test_no_process_outlives_the_lock_whichever_signal_ends_storelock(self) -> None:
        for number in (SIGKILL, SIGHUP, SIGTERM, SIGUSR1, signal.SIGALRM, signal.SIGSEGV, signal.SIGRTMIN):
            for send in (os.kill, os.killpg):
                job = self.start("storelock --ttl 1h l -- sh tree")
                processes = self.ids()
                send(job.pid, number)
                self.assert_gone_before_the_next_holder(processes)
                self.assertIn(job.wait(SOON), (-number, 128 + number))

    def test_a_script_that_traps_a_hangup_leaves_nothing_behind(self) -> None:
        job = self.start(f"{STORELOCK} sh -c 'trap \"exit 0\" HUP; . ./tree'")
        processes = self.ids()
        stop(processes[1])
        job.send_signal(SIGHUP)
        self.assert_gone_before_the_next_holder(processes)

    def test_the_lock_is_held_for_a_step_that_outlives_its_timeout(self) -> None:
        self.start(f"{STORELOCK} timeout 120 sh -c '{sys.executable} service; true'")
        processes = self.ids("command", "near", "far")
        os.kill(os.getpgid(processes[0]), signal.SIGALRM)
        self.assertRaises(LockBusy, self.store.lock, "l", timeout=0.5)

    def test_a_second_ctrl_c_reaches_a_step_in_another_process_group(self) -> None:
        job = self.start(f"{STORELOCK} {sys.executable} service")
        self.ids("command", "near", "far")
        os.killpg(job.pid, SIGINT)
        self.assertEqual(self.signals_of_service(job.pid), [[SIGINT], [SIGINT], []])
        os.killpg(job.pid, SIGINT)
        self.assertEqual(int(self.lines("far", 3)[2]), SIGINT)

    def test_a_stopped_waiter_leaves_the_lock_to_others(self) -> None:
        self.store["l"] = "never expires"
        self.open_terminal()
        self.press(f"{STORELOCK} sh tree 2>warning & echo $! >front\n")
        self.lines("warning")
        [front] = self.ids("front")
        stop(front, signal.SIGTSTP)
        self.store.delete("l")
        self.assertTrue(self.store.lock("l", timeout=SOON).release())
        os.kill(front, SIGCONT)
        self.ids()
        os.kill(front, SIGKILL)

    def test_the_job_dies_with_its_launcher_and_with_its_supervisor(self) -> None:
        for index in range(2):
            job = self.start(f"{STORELOCK} sh tree")
            processes = self.ids()
            os.kill(ancestors(processes[0])[index], SIGKILL)
            self.assertEqual(job.wait(SOON), 137)
            self.assertTrue(all(map(is_gone, processes)))

    def test_only_the_process_that_the_caller_has_started_is_known_as_storelock(self) -> None:
        job = self.start(f"{STORELOCK} sh tree")
        own = ancestors(self.ids()[0])
        for file in ("comm", "cmdline"):
            named = [process for process in own if "storelock" in Path(f"/proc/{process}/{file}").read_text()]
            self.assertEqual(named, [job.pid])
        self.assertIn(f"process {job.pid} on", self.store["l"])

    def test_a_stopped_job_is_killed_when_its_lock_is_lost(self) -> None:
        job = self.start("storelock --ttl 6s l -- sh tree")
        processes = self.ids()
        supervisor = ancestors(processes[0])[1]
        os.kill(supervisor, SIGSTOP)
        renewed = self.store.wait_for_change("l", self.store.read("l").version, SOON)
        self.assertIsNotNone(renewed.value)
        os.killpg(job.pid, SIGSTOP)
        self.store.delete("l")
        eventually("the job is killed", lambda: all(map(is_gone, processes)))
        os.killpg(job.pid, SIGCONT)
        self.assertEqual(job.wait(SOON), 6)

    def test_a_waiter_dies_of_a_signal_and_never_runs_its_command(self) -> None:
        self.store["l"] = "never expires"
        for number in (SIGTERM, SIGINT, SIGKILL):
            waiter = self.start(f"{STORELOCK} touch ran 2>warning{number}")
            self.lines(f"warning{number}")
            waiter.send_signal(number)
            self.assertEqual(waiter.wait(SOON), -number)
        self.store.delete("l")
        self.assertEqual(self.start(f"{STORELOCK} test ! -e ran").wait(SOON), 0)

    def test_the_command_reads_the_terminal_and_is_stopped_and_resumed(self) -> None:
        for number, wrapper in enumerate((FLOCK, STORELOCK)):
            self.open_terminal()
            self.press(f"{wrapper} sh -c 'echo $$ >command; exec cat /dev/tty' >read{number}\n")
            self.stop_and_resume(*self.ids("command"))
            self.press("typed\n\x04")
            self.assertEqual(self.lines(f"read{number}"), ["typed"])

    def stop_and_resume(self, process: int, seconds: float = 0) -> None:
        self.press("\x1a")
        eventually("the job stops", lambda: stat(process)[0] == "T")
        if seconds:
            self.assertRaises(LockBusy, self.store.lock, "l", timeout=seconds)
        self.press("fg\n")
        eventually("the job goes on", lambda: stat(process)[0] == "S")

    def test_fg_resumes_a_job_whose_launcher_has_missed_ctrl_z(self) -> None:
        self.open_terminal()
        self.press(f"{STORELOCK} {sys.executable} service\n")
        launcher, _, front = ancestors(self.ids("command", "near", "far")[0])
        self.addCleanup(os.kill, front, SIGKILL)
        # This stands for a wait for a processor, during which SIGCONT cancels the pending SIGTSTP.
        stop(launcher)
        self.press("\x1aecho >stopped; fg\n")
        self.lines("stopped")
        self.signals_of_service(front)
        self.assertEqual(list(map(int, self.lines("command")[-2:])), [SIGCONT, signal.SIGURG])

    def test_ctrl_z_and_ctrl_c_reach_a_command_with_its_own_process_group(self) -> None:
        self.open_terminal()
        self.press("storelock --ttl 6s l -- timeout 120 sh -c 'echo $$ >command; exec sleep 120'\n")
        processes = self.ids("command")
        self.stop_and_resume(processes[0], 7 if IS_LONG else 0.1)
        self.press("\x03")
        self.assert_gone_before_the_next_holder(processes)
        self.press("echo $? >status\n")
        self.assertEqual(self.lines("status"), ["130"])

    def test_a_stopped_job_gives_up_its_lock_when_its_shell_dies(self) -> None:
        shell = self.open_terminal()
        self.press("storelock --ttl 1h l -- sh tree\n")
        processes = self.ids()
        self.press("\x1aecho >stopped\n")
        self.lines("stopped")
        shell.kill()
        self.assert_gone_before_the_next_holder(processes)
