"""The conformance suite for CLI commands."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from typing import Any

import pytest
import typer
from typer.testing import CliRunner

from warrener import plugins
from warrener_services.cli.__main__ import app
from warrener_services.cli.command_groups import COMMANDS, ExtensibleCommandGroup, load_command_app
from warrener_services.cli.core_commands import CORE_COMMANDS

_HEAVY_MODULES = ("asyncio", "httpx", "jinja2", "pydantic", "sqlalchemy", "yaml")


class CliCommandTestSuite:
    """Tests that a command or group works in the CLI and follows its conventions. Override the fixture `name`."""

    @pytest.fixture
    def name(self) -> str:
        """Return the name of an installed entry point, such as `runs.provenance`."""
        raise NotImplementedError

    def test_entry_point_loads(self, name: str) -> None:
        typer.main.get_command(load_command_app(name))

    def test_parent_group_has_no_other_command_with_that_name(self, name: str) -> None:
        parent_name, _, command_name = name.rpartition(".")
        if parent_name:
            parent = typer.main.get_command(load_command_app(parent_name))
            assert isinstance(parent, ExtensibleCommandGroup), f"{parent_name} is not a group from create_group"
            assert command_name not in parent.commands

    def test_help_has_description_and_example(self, name: str) -> None:
        for command in _iter_commands(typer.main.get_command(load_command_app(name))):
            assert command.help, f"{command.name} has no docstring"
            assert re.search(r"Example|\n  .*warrener ", f"{command.help}{command.epilog}"), (
                f"add a line such as 'Example: warrener ...' to the docstring of {command.name}"
            )

    def test_unknown_option_is_a_usage_error(self, name: str) -> None:
        result = CliRunner().invoke(app, [*name.split("."), "--no-such-option"])
        assert (result.exit_code, "No such option" in result.stderr) == (2, True)

    def test_module_imports_no_heavy_library(self, name: str) -> None:
        """Check that the command's module imports no slow library, because help screens import all listed commands."""
        module = _find_module(name)
        assert _list_heavy_imports(module) == [], (
            f"{module} imports these libraries, possibly through another module such as its settings; "
            "move that import into the command's function"
        )


def _find_module(name: str) -> str:
    if name in CORE_COMMANDS:
        return f"warrener_services.cli.commands.{CORE_COMMANDS[name].partition(':')[0]}"
    return next(
        entry.module for entry in plugins.list_entry_points() if (entry.group, entry.name) == (COMMANDS.group, name)
    )


def _iter_commands(command: Any) -> Iterator[Any]:
    yield command
    for child in getattr(command, "commands", {}).values():
        yield from _iter_commands(child)


@cache
def _list_heavy_imports(module: str) -> list[str]:
    code = f"import sys; sys.path = {sys.path!r}; import {module}; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    return [name for name in _HEAVY_MODULES if name in done.stdout.split()]
