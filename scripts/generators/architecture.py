"""Generate the picture and the table of packages in docs/development/architecture.md from the import contracts."""

from __future__ import annotations

import ast
import re
import tomllib
from pathlib import Path
from typing import Any

from generators.base import replace_section

FILE = "development/architecture.md"
ROOT = Path(__file__).parents[2]
_SIDE_PREFIX = "Side: "


def _read_contracts() -> list[dict[str, Any]]:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    return [*settings["tool"]["importlinter"]["contracts"]]


def _list_sides() -> dict[str, list[str]]:
    """Return the packages of each side."""
    sides = (contract for contract in _read_contracts() if contract["name"].startswith(_SIDE_PREFIX))
    return {side["name"].removeprefix(_SIDE_PREFIX): side["source_modules"] for side in sides}


def _list_library() -> list[str]:
    """Return the library's top-level modules and packages, starting with the highest layer."""
    (layers,) = (contract["layers"] for contract in _read_contracts() if contract.get("containers") == ["warrener"])
    return [name for layer in layers for name in re.split(r" [|:] ", layer) if name != "__main__"]


def render_diagram() -> str:
    """Return the picture of the four sides."""
    lines = ["```mermaid", "flowchart LR"]
    for number, (side, packages) in enumerate(_list_sides().items()):
        names = (name.replace("warrener_services.", "services/").replace("warrener.", "library/") for name in packages)
        label = "<br/>".join([side.upper(), *names])
        lines.append(f'    side{number}["{label}"]')
    lines.append("    side0 -- REST --> side1 -- RabbitMQ --> side2 -- a target --> side3")
    return "\n".join([*lines, "```"])


def render_package_table() -> str:
    """Return a table with a row for each top-level module and package of the library, highest layer first."""
    sides = {package: side for side, packages in _list_sides().items() for package in packages}
    lines = ["| in `library/` | side | what it is |", "|---|---|---|"]
    for name in _list_library():
        path = ROOT / "common/warrener" / name
        source = path / "__init__.py" if path.is_dir() else path.with_suffix(".py")
        about = (ast.get_docstring(ast.parse(source.read_text())) or "").partition("\n")[0]
        side = sides.get(f"warrener.{name}", "shared")
        lines.append(f"| `{name}{'/' if path.is_dir() else '.py'}` | {side} | {about} |")
    return "\n".join(lines)


def render_page(current: str) -> str:
    """Return the page with its generated sections updated."""
    return replace_section(replace_section(current, "sides", render_diagram()), "packages", render_package_table())
