#!/usr/bin/env python3
"""Checks that the simulator finds bugs: applies each mutation in `src`, and expects a scenario to fail.

    mutations.py [TEXT...]  tries every mutation, or those whose `file:line` contains one of the texts
    mutations.py --check    only checks that the quoted code and the scenarios exist, without a build

A comment marks a mutation, just above the line on which its expression begins:

    // Mutation: `self.drain.is_done()` → `true` fails `two_primaries`.

The last word selects the scenarios whose names contain it. One of them must fail with the mutation, and pass
without it under the same seed. If none does, either other code makes the same check, or only a lucky seed
reaches the situation, or the code is unnecessary.

A copy of the crate in `target/mutations` gets a switch for each mutation, and is built once.
"""

import functools
import json
import os
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
COPY = ROOT / "target/mutations"

MARK = re.compile(r"// Mutation: `([^`]+)`[\s/]+→ `([^`]+)`[\s/]+fails `(\w+)`\.\n")

# The time limit of one run of the simulator, in seconds, and the exit status of `timeout` when it is reached.
TIME_LIMIT = 240
TIMED_OUT = 124

SWITCH = """
fn is_mutated(place: &str) -> bool {
    static PLACE: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    PLACE.get_or_init(|| std::env::var("SIMULATION_MUTATION").unwrap_or_default()) == place
}
"""
# The tests that enumerate the outages of the log's core. They are in the library, and have no seeds.
CORE_TESTS = "store::log::core::tests"


@dataclass(frozen=True)
class Mutation:
    place: str
    scenarios: list[str]


@dataclass(frozen=True)
class Scenario:
    executable: str
    name: str
    is_long: bool


@dataclass(frozen=True)
class Executables:
    simulator: str
    library: str


@dataclass(frozen=True)
class Failure:
    seed: int
    message: str


class NotFound(Exception):
    """The scenarios of a mutation do not notice it."""


def all_scenarios() -> list[str]:
    modules = {path: f"scenarios::{path.stem}" for path in (ROOT / "tests/simulation/scenarios").glob("*.rs")}
    modules[ROOT / "src/store/log/core/tests.rs"] = CORE_TESTS
    return sorted(
        f"{module}::{name}"
        for path, module in modules.items()
        for name in re.findall(r"^#\[test\]\nfn (\w+)", path.read_text(), re.MULTILINE)
    )


def with_switches(path: Path, scenarios: list[str]) -> tuple[str, list[Mutation]]:
    """Returns the text of a file with a switch for each of its mutations. Exits if a mark is stale."""
    text, mutations = path.read_text(), []
    marks = list(MARK.finditer(text))
    if len(marks) != text.count("// Mutation:"):
        sys.exit(f"{path} has a malformed mutation")
    # A switch moves the text after it, so the last mark goes first.
    for mark in reversed(marks):
        line = text.count("\n", 0, mark.start()) + 1
        place = f"{path.relative_to(ROOT)}:{line}"
        quoted, replacement = (re.sub(r"\n *//", "", part) for part in (mark[1], mark[2]))
        tokens = (re.escape(token) for token in re.findall(r"\w+|\S", quoted))
        # The expression may be formatted in any way, and further comments may precede its line.
        pattern = re.compile(r"(?: *//.*\n)*+.*?(" + r"\s*".join(tokens) + ")")
        if not (found := pattern.match(text, mark.end())):
            sys.exit(f"{place}: the next line does not have `{quoted}`")
        if not (named := [name for name in scenarios if mark[3] in name]):
            sys.exit(f"{place}: no scenario has `{mark[3]}` in its name")
        switch = f'(if crate::is_mutated("{place}") {{ {replacement} }} else {{ {found[1]} }})'
        text = text[: found.start(1)] + switch + text[found.end(1) :]
        mutations.append(Mutation(place, named))
    return text, mutations[::-1]


def build(changed: dict[Path, str]) -> Executables:
    """Builds the simulator and the library's tests of a copy with these files."""
    library, manifest = ROOT / "src/lib.rs", ROOT / "Cargo.toml"
    changed[library] = "#![allow(unused_parens)]\n" + library.read_text() + SWITCH
    # Cargo names its outputs by a package's features, but not by its path. Without a feature of its own, the
    # copy would be mistaken for the crate in the target directory that they share.
    changed[manifest] = manifest.read_text().replace("[features]\n", "[features]\nmutations = []\n")
    paths = {manifest, ROOT / "Cargo.lock"}
    for directory in ["src", "tests", "examples/consistency"]:
        paths |= {path for path in (ROOT / directory).rglob("*") if path.is_file()}
    paths -= set((ROOT / "src/bin").rglob("*"))
    for old in (COPY / "src").rglob("*.rs"):
        if ROOT / old.relative_to(COPY) not in paths:
            old.unlink()
    for path in paths:
        copy = COPY / path.relative_to(ROOT)
        content = changed[path].encode() if path in changed else path.read_bytes()
        if not copy.exists() or copy.read_bytes() != content:
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(content)
    command = ["cargo", "test", "--no-run", "--locked", "--lib", "--test=simulation", "--features=mutations"]
    # The copy shares the crate's dependencies, which are then not built again.
    command += ["--target-dir", os.path.abspath(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))]
    command += ["--message-format=json-render-diagnostics"]
    built = subprocess.check_output(command, cwd=COPY)
    artifacts = (json.loads(line) for line in built.splitlines())
    paths_by_name = {it["target"]["name"]: it["executable"] for it in artifacts if it.get("executable")}
    return Executables(paths_by_name["simulation"], paths_by_name["thrifty_p2p"])


def check_traps() -> None:
    """Exits if a scenario sets a trap at the lock of a type that the library does not have."""
    types = {
        f"{path.parent.name if path.stem == 'mod' else path.stem}::{name}"
        for path in (ROOT / "src").rglob("*.rs")
        for name in re.findall(r"(?:struct|enum) (\w+)", path.read_text())
    }
    for path in (ROOT / "tests/simulation/scenarios").glob("*.rs"):
        for name in re.findall(r'Trap::set\(.*?((?:\w+::)?\w+)"\)', path.read_text()):
            if not any(name in known for known in types):
                sys.exit(f"{path.name} sets a trap at {name}, but the library has no such type")


@functools.cache
def first_failure(scenario: Scenario, seed: int | None, place: str) -> Failure | None:
    """Runs a scenario with the mutation at `place`, with one seed or with all of its usual seeds."""
    environment = os.environ | {
        "SIMULATION_MUTATION": place,
        "SIMULATION_TIMES": "1",
        "LONG_TESTS": "1" if scenario.is_long else "",
    }
    if seed is not None:
        environment["SIMULATION_SEED"] = str(seed)
    # Unlike the timeout of `subprocess`, this command also ends the process that runs the current seed.
    command = ["timeout", str(TIME_LIMIT), scenario.executable, "--exact", scenario.name]
    run = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    if run.returncode == TIMED_OUT:
        raise NotFound(f"{scenario.name} did not end within {TIME_LIMIT} s")
    if scenario.name.startswith(CORE_TESTS):
        panic = re.search(r"panicked at .*\n(.*)", run.stdout)
        return Failure(0, panic[1]) if panic else None
    broken = re.search(r"^seed (\d+): BROKEN: (.*)", run.stdout, re.MULTILINE)
    return Failure(int(broken[1]), broken[2]) if broken else None


def find(mutation: Mutation, executables: Executables) -> Failure:
    """Returns the failure of a run that passes without the mutation. Raises `NotFound` if there is none."""
    # Most scenarios fail with every seed, so the other seeds are rarely needed.
    for seed, is_long in [(0, False), (None, False), (None, True)]:
        for name in mutation.scenarios:
            executable = executables.library if name.startswith(CORE_TESTS) else executables.simulator
            scenario = Scenario(executable, name, is_long)
            if failure := first_failure(scenario, seed, mutation.place):
                if first_failure(scenario, failure.seed, ""):
                    raise NotFound(f"seed {failure.seed} of {name} also fails without the mutation")
                return failure
    raise NotFound("no scenario fails")


def try_all(mutations: list[Mutation], executables: Executables) -> list[str]:
    """Tries one mutation on each processor at a time, and prints the results. Returns those not found."""
    processors = os.sched_getaffinity(0)

    def take_processor() -> None:
        # The simulator runs on the first processor that it may use, so each thread needs a different one.
        os.sched_setaffinity(0, {processors.pop()})

    def try_one(mutation: Mutation) -> tuple[str, Failure | NotFound, float]:
        began = time.monotonic()
        try:
            return mutation.place, find(mutation, executables), time.monotonic() - began
        except NotFound as reason:
            return mutation.place, reason, time.monotonic() - began

    missed = []
    with ThreadPoolExecutor(len(processors), initializer=take_processor) as pool:
        for place, result, seconds in pool.map(try_one, mutations):
            if isinstance(result, Failure):
                print(f"{place} ({seconds:.1f} s): seed {result.seed}: {result.message}", flush=True)
            else:
                print(f"{place} ({seconds:.1f} s): NOT FOUND: {result}", flush=True)
                missed.append(place)
    return missed


def main(*texts: str) -> None:
    scenarios, changed, mutations = all_scenarios(), {}, []
    for path in sorted((ROOT / "src").rglob("*.rs")):
        changed[path], own = with_switches(path, scenarios)
        mutations += own
    check_traps()
    if texts == ("--check",):
        print(f"all {len(mutations)} mutations match the source")
        return
    chosen = [it for it in mutations if any(text in it.place for text in texts or [""])]
    if not chosen:
        sys.exit("there is no mutation at such a place")
    missed = try_all(chosen, build(changed))
    print(f"{len(chosen) - len(missed)} of {len(chosen)} found")
    if missed:
        sys.exit("not found:\n  " + "\n  ".join(missed))


if __name__ == "__main__":
    main(*sys.argv[1:])
