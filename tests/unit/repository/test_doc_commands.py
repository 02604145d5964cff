"""Checks that the real CLI accepts every `warrener` command line in the documentation and in the product."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from functools import cache
from itertools import takewhile
from pathlib import Path
from typing import Any

import pytest
import typer

from tests.support.doc_examples import CURRENT_PAGES, ROOT, iter_command_lines
from warrener.api.kinds import parse_reference
from warrener.core.errors import InvalidRequestError
from warrener_services.cli.__main__ import app

_EXAMPLES_OF_PLUGINS = ("warrener runs owner",)
_PLACEHOLDER = re.compile(r"[A-Z][A-Z_]*…?|…")


@cache
def _get_root() -> Any:
    return typer.main.get_command(app)


def find_problem(line: str, *, is_complete: bool = True) -> str:
    """Parse a command line without running it, and return what is wrong with it, or an empty string.

    A line that is not complete, such as the name of a command in a sentence, may omit arguments and option values.
    """
    lexer = shlex.shlex(re.sub(r"\$\(.*\)", "VALUE", line), posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    _, *args = takewhile(lambda word: word not in ("|", "&&", "||", ";", ">", ">>", "<", "&"), lexer)
    command = _get_root()
    while True:
        has_default_command = hasattr(command, "commands") and not command.no_args_is_help
        if has_default_command and (not args or args[0].startswith("-")):
            args = [next(iter(command.commands)), *args]
        context = command.context_class(command, **command.context_settings)
        try:
            values, args, _ = command.make_parser(context).parse_args(args)
        except Exception as error:  # noqa: BLE001 - Typer does not export the classes of its usage errors
            return "" if not is_complete and "requires" in str(error) else str(error)
        if not hasattr(command, "commands"):
            break
        if not args or _PLACEHOLDER.fullmatch(args[0]):
            return ""
        if args[0] not in command.commands:
            return f"no such command: {args[0]}"
        command, args = command.commands[args[0]], args[1:]
    if unexpected := [arg for arg in args if arg != "…"]:
        return f"unexpected arguments: {unexpected}"
    if problem := _find_reference_problem(command, values):
        return problem
    missing = [param.name for param in command.params if param.required and not values.get(param.name)]
    return f"missing: {missing}" if missing and is_complete and "help" not in values else ""


def _find_reference_problem(command: Any, values: dict[str, Any]) -> str:
    """Return what is wrong with a command's `KIND/NAME`, if it has one."""
    for param in command.params:
        text = values.get(param.name)
        if (param.metavar or "").startswith(("KIND/", "KIND[")) and isinstance(text, str) and text[0].islower():
            try:
                parse_reference("apply" if command.name == "set" else command.name, text)
            except InvalidRequestError as error:
                return str(error)
    return ""


def _iter_product_commands() -> Iterator[str]:
    """Yield the start of each command line in messages, help texts, docstrings, web pages and deployment files."""
    start = re.compile(r"(?:`|<code>|%\}|: |^  |[=(]f?\")(warrener(?: [a-z][a-z_-]*(?![\w.=:-]))+)(/?)", re.MULTILINE)
    for directory in ("common", "services", "plugins", "deploy"):
        for path in (ROOT / directory).rglob("*"):
            if path.suffix in (".py", ".html", ".js", ".yaml", ".yml", ".json", ".txt"):
                yield from (words + "/NAME" * len(slash) for words, slash in start.findall(path.read_text()))


def test_every_command_that_the_product_names_exists() -> None:
    problems = {line: find_problem(line, is_complete=False) for line in {*_iter_product_commands()}}
    assert len(problems) > 100
    assert {line: problem for line, problem in problems.items() if problem} == {}


@pytest.mark.parametrize("page", CURRENT_PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_every_command_line_parses(page: Path) -> None:
    problems = {
        line: find_problem(line, is_complete=is_complete)
        for line, is_complete in iter_command_lines(page)
        if not line.startswith(_EXAMPLES_OF_PLUGINS)
    }
    assert {line: problem for line, problem in problems.items() if problem} == {}


@pytest.mark.parametrize(
    "line",
    [
        "warrener start",
        "warrener pause setting/log",
        "warrener admin get limitz",
        "warrener admin delete limit",
        "warrener runs --late-ones",
        "warrener run",
        "warrener submit a b",
        "warrener run a -p",
    ],
)
def test_wrong_command_line_is_detected(line: str) -> None:
    assert find_problem(line)


def test_command_lines_are_found_in_blocks_and_sentences(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("Use `warrener\nwhy`.\n\n```\nA=1 warrener up\n```\n\n    $ warrener runs\n")
    assert list(iter_command_lines(page)) == [("warrener up", True), ("warrener runs", True), ("warrener why", False)]
