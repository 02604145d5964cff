"""Generate the reference of the CLI from its commands and help texts."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator
from itertools import groupby
from typing import Any

import typer
from rich import markup

from generators.base import replace_section
from generators.man_page import format_parameter, is_argument, iter_commands
from generators.markdown import escape, join_blocks, render_table
from warrener_services.cli.__main__ import app

FILE = "reference/cli.md"


def render_page(current: str) -> str:
    """Return the page with a section for each command, with subsections for the commands of a group."""
    top = typer.main.get_command(app)
    blocks = ["## Global options", "These options go before the name of the command.", _render_parameters(top)]
    for called, command in iter_commands("warrener", top):
        name = called.removeprefix("warrener ")
        arguments = [format_parameter(param) for param in command.params if is_argument(param)]
        has_options = len(arguments) < len(command.params)
        usage = [called, *arguments, *["[OPTIONS]"] * has_options, *["COMMAND"] * hasattr(command, "commands")]
        blocks += [f"{'###' if ' ' in name else '##'} {name}", f"```\n{' '.join(usage)}\n```"]
        blocks += [*_iter_text(command.help), _render_parameters(command), *_iter_text(command.epilog)]
    return replace_section(current, "cli", join_blocks(blocks))


def _render_parameters(command: Any) -> str:
    rows = [
        (f"`{format_parameter(param)}`", _format_default(param), escape(markup.render(param.help or "").plain))
        for param in command.get_params(command.context_class(command))  # Unlike `params`, these have value names.
        if param.name != "help" and not getattr(param, "hidden", False)
    ]
    return render_table(("argument or option", "default", "meaning"), rows)


def _format_default(param: Any) -> str:
    default = getattr(param.default, "value", param.default)
    return f"`{default}`" if default and isinstance(default, (str, int, float)) else ""


def _iter_text(text: str | None) -> Iterator[str]:
    """Yield the paragraphs of a help text. Indented lines and example commands become code blocks."""
    for paragraph in markup.render(text or "").plain.split("\n\n"):
        for is_code, lines in groupby(paragraph.splitlines(), lambda line: line.startswith((" ", "warrener "))):
            block = textwrap.dedent("\n".join(lines))
            yield f"```\n{block}\n```" if is_code else escape(block)
