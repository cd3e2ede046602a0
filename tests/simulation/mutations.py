#!/usr/bin/env python3
"""Checks that the simulator finds bugs: disables each rule of `steps.toml`, and expects a scenario to fail.

    leave_out.py [TEXT...]  tries every rule, or the rules whose names contain one of the texts
    leave_out.py --check    only checks that the quoted code and the scenarios exist, without a build

A rule counts as found if one of its scenarios fails without the rule, and passes with it under the same seed.

A copy of the crate in `target/leave_out` gets a switch for each rule, and is built once. Needs Python 3.11.
"""

import functools
import json
import os
import re
import subprocess
import sys
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import NotRequired, TypedDict

ROOT = Path(__file__).resolve().parents[2]
COPY = ROOT / "target/leave_out"
LAYERS = [
    "programs",
    "redis",
    "store",
    "client",
    "status",
    "protocol",
    "node",
    "membership",
    "rpc",
    "auth",
    "sys",
]

# The time limit of one run of the simulator, in seconds, and the exit status of `timeout` when it is reached.
TIME_LIMIT = 240
TIMED_OUT = 124

SWITCH = """
fn is_left_out(step: &str) -> bool {
    static STEP: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    STEP.get_or_init(|| std::env::var("SIMULATION_LEAVE_OUT").unwrap_or_default()) == step
}
"""


class Step(TypedDict):
    edits: list[list[str]]
    scenarios: str
    long: NotRequired[bool]


@dataclass(frozen=True)
class Scenario:
    executable: str
    name: str
    is_long: bool


@dataclass(frozen=True)
class Failure:
    seed: int
    message: str


class NotFound(Exception):
    """The scenarios of a rule do not show that the rule is needed."""


def pattern(code: str) -> str:
    """Matches the code however it is formatted."""
    return r"\s*".join(re.escape(token) for token in re.findall(r"\w+|\S", code))


def with_switches(steps: dict[str, Step]) -> dict[Path, str]:
    """Returns the files in which the copy differs from the crate, with their contents.

    Exits with a list of the stale quotations, if there are any.
    """
    sources = (path for layer in LAYERS for path in (ROOT / "src" / layer).rglob("*.rs"))
    paths = [path for path in sources if path.name != "tests.rs"]
    files = {path: path.read_text().split("#[cfg(test)]\nmod tests {")[0] for path in paths}
    stale = []
    for name, step in steps.items():
        for code, replacement in step["edits"]:
            before, expression, after = map(pattern, re.split("[«»]", code))
            wanted = re.compile(rf"{before}\s*({expression})\s*{after}")
            # Searching for plain words is much faster than searching for the pattern.
            words = re.findall(r"\w+", code)
            likely = [path for path, text in files.items() if all(word in text for word in words)]
            found = [(path, at) for path in likely for at in wanted.finditer(files[path])]
            if len(found) != 1:
                stale.append(f"{name}: the library must contain this once, not {len(found)} times: {code}")
                continue
            path, at = found[0]
            switch = f'(if crate::is_left_out("{name}") {{ {replacement} }} else {{ {at[1]} }})'
            files[path] = at.string[: at.start(1)] + switch + at.string[at.end(1) :]
    if stale:
        sys.exit("\n".join(stale))
    library = ROOT / "src/lib.rs"
    files[library] = "#![allow(unused_parens)]\n" + library.read_text() + SWITCH
    # Cargo names its outputs by a package's features, but not by its path. Without a feature of its own, the
    # copy would be mistaken for the crate in the target directory that they share.
    manifest = ROOT / "Cargo.toml"
    files[manifest] = manifest.read_text().replace("[features]\n", "[features]\nleave-out = []\n")
    return files


def build(changed: dict[Path, str]) -> str:
    """Builds the simulator of a copy with these files. Returns the executable."""
    paths = {ROOT / "Cargo.toml", ROOT / "Cargo.lock"}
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
    command = ["cargo", "test", "--no-run", "--locked", "--test=simulation", "--features=leave-out"]
    # The copy shares the crate's dependencies, which are then not built again.
    command += ["--target-dir", os.path.abspath(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))]
    command += ["--message-format=json-render-diagnostics"]
    built = subprocess.check_output(command, cwd=COPY)
    executables = (json.loads(line).get("executable") for line in built.splitlines())
    return str(next(filter(None, executables)))


def scenario_names(steps: dict[str, Step]) -> dict[str, list[str]]:
    """Returns the tests that each rule names. Exits if a rule names none."""
    tests = sorted(
        f"scenarios::{path.stem}::{name}"
        for path in (ROOT / "tests/simulation/scenarios").glob("*.rs")
        for name in re.findall(r"^#\[test\]\nfn (\w+)", path.read_text(), re.MULTILINE)
    )
    names = {}
    for rule, step in steps.items():
        part = step["scenarios"]
        names[rule] = [test for test in tests if part in test]
        if not names[rule]:
            sys.exit(f'{rule}: no scenario has "{part}" in its name; correct steps.toml')
    return names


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
def first_failure(scenario: Scenario, seed: int | None, left_out: str) -> Failure | None:
    """Runs a scenario without the rule `left_out`, with one seed or with all of its usual seeds."""
    environment = os.environ | {
        "SIMULATION_LEAVE_OUT": left_out,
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
    broken = re.search(r"^seed (\d+): BROKEN: (.*)", run.stdout, re.MULTILINE)
    return Failure(int(broken[1]), broken[2]) if broken else None


def find(rule: str, scenarios: list[Scenario]) -> Failure:
    """Returns the failure of a run that passes with the rule. Raises `NotFound` if there is none."""
    # Most scenarios fail with every seed, so the other seeds are rarely needed.
    for seed in [0, None]:
        for scenario in scenarios:
            if failure := first_failure(scenario, seed, left_out=rule):
                if first_failure(scenario, failure.seed, left_out=""):
                    raise NotFound(f"seed {failure.seed} of {scenario.name} also fails with the rule")
                return failure
    raise NotFound("no scenario fails without the rule")


def try_rules(scenarios: dict[str, list[Scenario]]) -> list[str]:
    """Tries one rule on each processor at a time, and prints the results. Returns the missed rules."""
    processors = os.sched_getaffinity(0)

    def take_processor() -> None:
        # The simulator runs on the first processor that it may use, so each thread needs a different one.
        os.sched_setaffinity(0, {processors.pop()})

    def try_rule(rule: str) -> tuple[Failure | NotFound, float]:
        began = time.monotonic()
        try:
            return find(rule, scenarios[rule]), time.monotonic() - began
        except NotFound as reason:
            return reason, time.monotonic() - began

    missed = []
    with ThreadPoolExecutor(len(processors), initializer=take_processor) as pool:
        for rule, (result, seconds) in zip(scenarios, pool.map(try_rule, scenarios), strict=True):
            if isinstance(result, Failure):
                print(f"{rule} ({seconds:.1f} s): seed {result.seed}: {result.message}", flush=True)
            else:
                print(f"{rule} ({seconds:.1f} s): NOT FOUND: {result}", flush=True)
                missed.append(rule)
    return missed


def main(*texts: str) -> None:
    steps: dict[str, Step] = tomllib.loads(Path(__file__).with_name("steps.toml").read_text())
    changed, names = with_switches(steps), scenario_names(steps)
    check_traps()
    if texts == ("--check",):
        print(f"all {len(steps)} rules match the source")
        return
    for text in texts:
        if not any(text in rule for rule in steps):
            sys.exit(f'no rule in steps.toml has "{text}" in its name')
    chosen = {rule: step for rule, step in steps.items() if any(text in rule for text in texts or [""])}
    executable = build(changed)
    scenarios = {
        rule: [Scenario(executable, name, step.get("long", False)) for name in names[rule]]
        for rule, step in chosen.items()
    }
    missed = try_rules(scenarios)
    print(f"{len(chosen) - len(missed)} of {len(chosen)} found")
    if missed:
        sys.exit("not found:\n  " + "\n  ".join(missed))


if __name__ == "__main__":
    main(*sys.argv[1:])
