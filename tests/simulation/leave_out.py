#!/usr/bin/env python3
"""Shows that the simulator finds faults, by leaving out one step of the store at a time.

    leave_out.py [PART...]  each step, or those with a PART in their name, must turn its scenarios red
    leave_out.py --check    only checks that the code of each step is still there

The steps are in `steps.toml`. A copy of the crate in `target/leave_out` gets a switch for each, and is
built once. Needs Python 3.11.
"""

import json
import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import NotRequired, TypedDict

ROOT = Path(__file__).resolve().parents[2]
COPY = ROOT / "target/leave_out"
FOLDERS = [f"src/{name}" for name in ["store", "client", "node", "rpc", "bulk", "membership", "sys", "redis"]]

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


def pattern(code: str) -> str:
    """Matches the code however it is formatted."""
    return r"\s*".join(re.escape(token) for token in re.findall(r"\w+|\S", code))


def with_switches(steps: dict[str, Step]) -> dict[Path, str]:
    """The files of the library that get switches."""
    sources = (path for folder in FOLDERS for path in (ROOT / folder).rglob("*.rs"))
    paths = [path for path in sources if path.name != "tests.rs"]
    files = {path: path.read_text().split("#[cfg(test)]\nmod tests {")[0] for path in paths}
    for name, step in steps.items():
        for code, replacement in step["edits"]:
            before, expression, after = map(pattern, re.split("[«»]", code))
            wanted = re.compile(rf"{before}\s*({expression})\s*{after}")
            found = [(path, at) for path, text in files.items() for at in wanted.finditer(text)]
            if len(found) != 1:
                sys.exit(f"{name}: the code has {len(found)} times: {code}")
            path, at = found[0]
            switch = f'(if crate::is_left_out("{name}") {{ {replacement} }} else {{ {at[1]} }})'
            files[path] = at.string[: at.start(1)] + switch + at.string[at.end(1) :]
    library = ROOT / "src/lib.rs"
    return files | {library: "#![allow(unused_parens)]\n" + library.read_text() + SWITCH}


def build(changed: dict[Path, str]) -> str:
    """Builds the simulator of a copy with these files. Returns the program."""
    paths = {ROOT / "Cargo.toml", ROOT / "Cargo.lock"}
    for folder in ["src", "tests", "examples/consistency"]:
        paths |= {path for path in (ROOT / folder).rglob("*") if path.is_file()}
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
    command = ["cargo", "test", "--no-run", "--test=simulation"]
    built = subprocess.check_output([*command, "--message-format=json-render-diagnostics"], cwd=COPY)
    programs = (json.loads(line).get("executable") for line in built.splitlines())
    return str(next(filter(None, programs)))


def broken_promise(program: str, step: Step, left_out: str) -> str | None:
    """Returns the message of the first failing run of the scenarios of a step, if any run fails."""
    environment = os.environ | {
        "SIMULATION_LEAVE_OUT": left_out,
        "LONG_TESTS": "1" if step.get("long") else "",
    }
    run = subprocess.run(
        [program, step["scenarios"]], env=environment, capture_output=True, text=True, check=False
    )
    broken = re.search(r"^seed \d+: BROKEN: .*", run.stdout, re.MULTILINE)
    return broken[0] if broken else None


def main(*parts: str) -> None:
    steps: dict[str, Step] = tomllib.loads(Path(__file__).with_name("steps.toml").read_text())
    changed = with_switches(steps)
    if parts == ("--check",):
        return
    program = build(changed)
    chosen = {name: step for name, step in steps.items() if any(part in name for part in parts or [""])}
    by_scenarios = {step["scenarios"]: step for step in chosen.values()}
    red = {scenarios for scenarios, step in by_scenarios.items() if broken_promise(program, step, "")}
    found = 0
    for name, step in chosen.items():
        is_red = step["scenarios"] in red
        broken = None if is_red else broken_promise(program, step, name)
        found += broken is not None
        print(f"{name}: {broken or ('RED WITH IT TOO' if is_red else 'NOT FOUND')}", flush=True)
    print(f"{found} of {len(chosen)} found")
    sys.exit(found < len(chosen))


if __name__ == "__main__":
    main(*sys.argv[1:])
