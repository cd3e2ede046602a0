#!/usr/bin/env python3
"""Gives a default body to each trait method of the generated Rust stubs that was added after a release.

    defaults.py FILE...

A program may implement a generated handler or client trait itself. Such a program would stop compiling if the
trait gained a required method. The default body fails with "unknown method", which is also what a node of the
earlier release answers. `defaults.txt` lists the methods that stay required. `generate` runs this script.
"""

import re
import sys
from pathlib import Path

REQUIRED_METHOD = re.compile(r"^  fn (?:handle_)?(?P<method>\w+)\(.*\) -> thrift::Result<.*>;$", re.MULTILINE)


def required_methods() -> set[str]:
    lines = Path(__file__).with_suffix(".txt").read_text().splitlines()
    return {method for line in lines if not line.startswith("#") for method in line.split()}


def with_default(declaration: re.Match[str], required: set[str]) -> str:
    method = declaration["method"]
    if method in required:
        return declaration[0]
    error = f'thrift::new_application_error(ApplicationErrorKind::UnknownMethod, "unknown method {method}")'
    return f"  #[allow(unused_variables)]\n{declaration[0].removesuffix(';')} {{\n    Err({error})\n  }}"


def main(*files: str) -> None:
    required = required_methods()
    for path in map(Path, files):
        path.write_text(REQUIRED_METHOD.sub(lambda found: with_default(found, required), path.read_text()))


if __name__ == "__main__":
    main(*sys.argv[1:])
