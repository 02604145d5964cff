"""Writes the manual page of the command, docs/warrener.1, from the commands and their help."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Any

import typer
from rich.markup import render

from generators.base import draw
from warrener_services.cli.__main__ import app

FILE = "warrener.1"
_SHARED = ("help", "install_completion", "show_completion")


def page(_was: str) -> str:
    """Return the page."""
    top = typer.main.get_command(app)
    lines = [
        ".TH WARRENER 1", ".SH NAME", r"warrener \- a workload manager",
        ".SH SYNOPSIS", r"\fBwarrener\fR COMMAND \.\.\.",
        ".SH DESCRIPTION", *_text(top.help),
        ".SH COMMANDS", *_commands("warrener", top),
        ".SH NOTES", *_text(top.epilog),
    ]  # fmt: skip
    return "\n".join(lines) + "\n"


def _commands(above: str, group: Any) -> Iterator[str]:
    for name, command in group.commands.items():
        called = f"{above} {name}"
        arguments = " ".join(_name(one) for one in command.params if not one.opts[0].startswith("-"))
        yield from (f".SS {_plain(f'{called} {arguments}'.strip())}", *_text(command.help))
        for one in command.params:
            if one.name not in _SHARED and one.help:
                yield from (".TP", rf"\fB{_plain(_name(one))}\fR", *_text(one.help))
        yield from _text(command.epilog)
        if hasattr(command, "commands"):
            yield from _commands(called, command)


def _name(parameter: Any) -> str:
    if not parameter.opts[0].startswith("-"):
        return str(parameter.metavar or parameter.name.upper())
    return " ".join([", ".join(parameter.opts), parameter.metavar or ""]).strip()


def _text(said: str | None) -> Iterator[str]:
    """Yield paragraphs; what is indented stays as it is."""
    if not said:
        return
    shown = render(said).plain.strip("\n")
    is_set = "\n  " in shown
    yield from ([".PP", ".nf"] if is_set else [])
    yield from (_plain(line) for line in shown.splitlines())
    yield from ([".fi"] if is_set else [])


def _plain(line: str) -> str:
    r"""Write a line so that roff takes nothing in it for a request; `\-` can be copied as a hyphen."""
    line = line.replace("\\", r"\e").replace("-", r"\-")
    return rf"\&{line}" if line.startswith((".", "'")) else line


if __name__ == "__main__":
    sys.exit(draw("manual", {FILE: page}))
