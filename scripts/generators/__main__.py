"""The command `scripts/generate [NAME...] [--check]`."""

from __future__ import annotations

import argparse
import sys
from importlib import import_module

from generators.base import DOCS

GENERATORS = {
    "architecture": "the layer diagram and the package table, from the import contracts",
    "asyncapi": "the AMQP contract, from the message types and the topology",
    "cli": "the reference of the commands, from their help texts",
    "everyday_chart": "the chart of the everyday commands, from benchmarks/results",
    "limits": "the page of size limits, from their constants",
    "man_page": "the manual page, from the help texts of the CLI",
    "metrics": "the Prometheus metrics and alert rules, from their definitions",
    "performance": "the comparisons with other systems, from benchmarks/results",
    "performance_chart": "the chart of the comparison with other orchestrators, from benchmarks/results",
    "permissions": "the role of each route and page, from the gateway's table",
    "python_api": "the reference of the Python API, from its docstrings",
    "rest_api": "the reference of the REST API, from the OpenAPI document",
    "settings": "the settings reference, from the settings classes",
    "sqlite_schema": "the schema of a new SQLite database, from the migrations",
    "states": "the changes of task and run states, from the transition tables",
    "yaml_fields": "the reference of the workflow fields, from their JSON Schema",
}
"""The modules of this package. Each has `FILE`, a path from docs/, and `render_page`, which returns its new text."""


def main() -> int:
    options = _parse_options()
    status = 0
    for name in options.names or GENERATORS:
        generator = import_module(f"generators.{name}")
        path = DOCS / generator.FILE
        current = path.read_text() if path.exists() else ""
        updated = generator.render_page(current)
        if updated == current:
            continue
        if options.check:
            print(f"docs/{generator.FILE} is out of date. Run: scripts/generate {name}", file=sys.stderr)
            status = 1
        else:
            path.write_text(updated)
            print(f"Updated docs/{generator.FILE}", file=sys.stderr)
    return status


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="generate",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        description="Regenerate the parts of docs/ that are derived from the code.",
        epilog="names:\n" + "\n".join(f"  {name:<19}{description}" for name, description in GENERATORS.items()),
    )
    parser.add_argument("names", nargs="*", metavar="NAME", help="what to generate (default: everything)")
    parser.add_argument("--check", action="store_true", help="write nothing, and exit with 1 if a file is out of date")
    options = parser.parse_intermixed_args()
    if unknown := [name for name in options.names if name not in GENERATORS]:
        parser.error(f"unknown name {unknown[0]!r}; choose from {', '.join(GENERATORS)}")
    return options


if __name__ == "__main__":
    sys.exit(main())
