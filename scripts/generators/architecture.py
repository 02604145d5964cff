"""Generate the layer diagram and the package table in docs/explanation/architecture.md from the import contracts."""

from __future__ import annotations

import ast
import re
import tomllib
from pathlib import Path

from generators.base import replace_section

FILE = "explanation/architecture.md"
ROOT = Path(__file__).parents[2]
SOURCES = {"warrener": ROOT / "common/warrener", "warrener_services": ROOT / "services/warrener_services"}
PLUGINS = ROOT / "plugins/warrener_plugins"


def get_layers(container: str) -> list[list[str]]:
    """Return the modules of each layer according to the import contract, starting with the highest layer."""
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    (layers,) = (
        contract["layers"]
        for contract in contracts
        if contract["type"] == "layers" and contract["containers"] == [container]
    )
    return [re.split(r" [|:] ", layer) for layer in layers]


def render_diagram() -> str:
    """Return one diagram of the plug-ins, the services, the scheduler's layers, and the library's layers."""
    services = sorted(path.name for path in SOURCES["warrener_services"].iterdir() if (path / "__init__.py").exists())
    plugins = sorted(path.parent.name for path in PLUGINS.glob("*/__init__.py"))
    compact = '%%{init: {"flowchart": {"rankSpacing": 20, "nodeSpacing": 20, "padding": 6}}}%%'
    lines = ["```mermaid", compact, "flowchart LR"]
    lines.append(f'    plugins["plug-ins: {" · ".join(plugins)}"]')
    lines.append(f'    services["services: {" · ".join(services)}"]')
    for name, container in (("scheduler", "warrener_services.scheduler"), ("library", "warrener")):
        lines += [f"    subgraph {name}", "        direction TB"]
        layers = [layer for layer in get_layers(container) if layer != ["__main__"]]
        for number, layer in enumerate(layers):
            lines.append(f'        {name}{number}["{" · ".join(layer)}"]')
        lines.append(f"        {' --> '.join(f'{name}{number}' for number in range(len(layers)))}")
        lines.append("    end")
    imports = {"plugins": ("services", "library"), "services": ("scheduler", "library"), "scheduler": ("library",)}
    lines.extend(f"    {source} --> {target}" for source, targets in imports.items() for target in targets)
    return "\n".join([*lines, "```"])


def render_package_table() -> str:
    """Return a table with a row for each top-level module and package of the library, highest layer first."""
    lines = ["| in `common/warrener/` | what it is |", "|---|---|"]
    for layer in get_layers("warrener"):
        for name in layer:
            path = SOURCES["warrener"] / name
            is_directory = path.is_dir()
            source = path / "__init__.py" if is_directory else path.with_suffix(".py")
            about = (ast.get_docstring(ast.parse(source.read_text())) or "").partition("\n")[0]
            lines.append(f"| `{name}{'/' if is_directory else '.py'}` | {about} |")
    return "\n".join(lines)


def render_page(current: str) -> str:
    """Return the page with its generated sections updated."""
    return replace_section(replace_section(current, "layers", render_diagram()), "packages", render_package_table())
