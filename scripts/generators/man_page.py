"""Generate the manual page, docs/warrener.1, from the CLI's commands and help texts."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import typer
from rich.markup import render

from warrener_services.cli.__main__ import app

FILE = "warrener.1"
_SHARED = ("help", "install_completion", "show_completion")


def render_page(_current: str) -> str:
    """Return the manual page in roff format."""
    top = typer.main.get_command(app)
    lines = [
        ".TH WARRENER 1", ".SH NAME", r"warrener \- a workload manager",
        ".SH SYNOPSIS", r"\fBwarrener\fR COMMAND \.\.\.",
        ".SH DESCRIPTION", *_render_text(top.help),
        ".SH COMMANDS", *_render_commands("warrener", top),
        ".SH NOTES", *_render_text(top.epilog),
    ]  # fmt: skip
    return "\n".join(lines) + "\n"


def iter_commands(above: str, group: Any) -> Iterator[tuple[str, Any]]:
    """Yield the command line and the object of each command in a group and in its subgroups."""
    for name in group.list_commands(None):
        command = group.commands[name]
        yield f"{above} {name}", command
        if hasattr(command, "commands"):
            yield from iter_commands(f"{above} {name}", command)


def _render_commands(above: str, group: Any) -> Iterator[str]:
    for called, command in iter_commands(above, group):
        arguments = " ".join(format_parameter(param) for param in command.params if is_argument(param))
        yield from (f".SS {_escape_roff(f'{called} {arguments}'.strip())}", *_render_text(command.help))
        for param in command.params:
            if param.name not in _SHARED and param.help:
                yield from (".TP", rf"\fB{_escape_roff(format_parameter(param))}\fR", *_render_text(param.help))
        yield from _render_text(command.epilog)


def is_argument(parameter: Any) -> bool:
    """Return whether a parameter is a positional argument, and not an option."""
    return not parameter.opts[0].startswith("-")


def format_parameter(parameter: Any) -> str:
    """Format an argument or an option as a usage line shows it."""
    if is_argument(parameter):
        name = str(parameter.metavar or parameter.name.upper()) + ("..." if parameter.nargs == -1 else "")
        return name if parameter.required else f"[{name}]"
    return " ".join([", ".join(parameter.opts), parameter.metavar or ""]).strip()


def _render_text(text: str | None) -> Iterator[str]:
    """Yield the roff lines for a text. A text with indented lines keeps its layout."""
    if not text:
        return
    displayed = render(text).plain.strip("\n")
    is_set = "\n  " in displayed
    yield from ([".PP", ".nf"] if is_set else [])
    yield from (_escape_roff(line) for line in displayed.splitlines())
    yield from ([".fi"] if is_set else [])


def _escape_roff(line: str) -> str:
    r"""Escape a line so that roff reads none of it as a request. `\-` gives a hyphen that can be copied."""
    line = line.replace("\\", r"\e").replace("-", r"\-")
    return rf"\&{line}" if line.startswith((".", "'")) else line
