#!/usr/bin/env python3
"""Keeps the arguments of the `new` functions in generated Rust stubs as they were released.

    constructors.py FILE...

The Thrift compiler gives `new` one argument for each field, so a new field would break every caller.
`constructors.txt` lists how many arguments each released `new` has. This script removes any further
arguments from the files, and sets their fields to `None`. `generate` runs it.
"""

import re
import sys
from pathlib import Path

CONSTRUCTOR = re.compile(
    r"  pub fn new(?:<[^>]*>)?\((?P<arguments>.*)\) -> (?P<struct>\w+)(?: where (?P<bounds>.*))? \{\n"
    r"    (?P=struct) \{\n(?P<fields>(?:      .*\n)*)"
)


def released_constructors() -> dict[str, tuple[int, str]]:
    """Returns the number of arguments and the last argument of each released `new`, by its struct."""
    lines = Path(__file__).with_suffix(".txt").read_text().splitlines()
    rows = (line.split() for line in lines if line and not line.startswith("#"))
    return {struct: (int(count), last) for struct, count, last in rows}


def shorten(constructor: re.Match[str], released: dict[str, tuple[int, str]]) -> str:
    """Returns the code of a `new` function without the arguments that were added after its release."""
    struct = constructor["struct"]
    arguments = constructor["arguments"].split(", ")
    if struct not in released:
        return constructor[0]
    count, last = released[struct]
    if not arguments[count - 1].startswith(f"{last}: "):
        sys.exit(f"a new field of {struct} needs a higher id than {last}, or `new` would change")
    if count == len(arguments):
        return constructor[0]

    fields = constructor["fields"]
    bounds = dict(bound.split(": ", 1) for bound in re.split(r", (?=F\d+: )", constructor["bounds"]))
    for argument in arguments[count:]:
        name, parameter = argument.split(": ", 1)
        if bounds.pop(parameter, None) is None:
            sys.exit(f"{struct}.{name} was added after the release of {struct}, so it must be optional")
        fields = fields.replace(f" {name}: {name}.into(),", f" {name}: None,")

    generics = f"<{', '.join(bounds)}>" if bounds else ""
    where = " where " + ", ".join(f"{name}: {bound}" for name, bound in bounds.items()) if bounds else ""
    signature = f"pub fn new{generics}({', '.join(arguments[:count])}) -> {struct}{where}"
    return f"  {signature} {{\n    {struct} {{\n{fields}"


def main(*files: str) -> None:
    released = released_constructors()
    for path in map(Path, files):
        path.write_text(CONSTRUCTOR.sub(lambda found: shorten(found, released), path.read_text()))


if __name__ == "__main__":
    main(*sys.argv[1:])
