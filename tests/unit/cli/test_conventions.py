"""Tests for conventions that every CLI command must follow."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import cast

import pytest
import typer
from typer.core import TyperArgument, TyperGroup, TyperOption
from typer.testing import CliRunner

from warrener_services.cli.__main__ import app

WITHOUT_JSON = {
    "down": "only stops a process",
    "runs provenance": "both of its formats are JSON",
    "runs report": "it writes HTML",
    "admin pools rotate": "it prints JSON for RabbitMQ",
    "up": "it runs services",
    "auth login": "it is interactive",
    "debug": "it is interactive",
    "auth logout": "it has no result",
    "ui": "prints only a link",
    "tasks defer": "prints only a token",
    "events read": "prints lines of JSON anyway",
    **{
        f"serve {service}": "it runs a service"
        for service in (
            *("scheduler", "gateway", "gossip", "env_setup", "data_staging", "job_submission"),
            *("agent", "app", "autoscaler", "django", "external", "worker"),
        )
    },
}


def _commands(
    group: TyperGroup | None = None, *parents: str
) -> Iterator[tuple[str, list[TyperArgument | TyperOption]]]:
    """Yield the full name and the parameters of every command."""
    group = group or cast("TyperGroup", typer.main.get_command(app))
    for name, command in group.commands.items():
        if isinstance(command, TyperGroup):
            yield from _commands(command, *parents, name)
            continue
        yield " ".join((*parents, name)), cast("list[TyperArgument | TyperOption]", command.params)


def test_every_command_has_json_option_or_listed_exemption() -> None:
    without = {
        name for name, params in _commands() if "--json" not in {item for param in params for item in param.opts}
    }
    assert without == WITHOUT_JSON.keys()


def test_top_level_help_fits_on_one_screen_with_common_commands_first() -> None:
    lines = CliRunner().invoke(app, ["--help"]).stdout.rstrip().splitlines()
    assert len(lines) <= 32
    assert max(map(len, lines)) <= 80
    listed = [line.split()[0] for line in lines if line.startswith("  ")]
    assert listed[:13] == [
        "run",
        "status",
        "logs",
        "why",
        "cancel",
        "rerun",
        "pause",
        "resume",
        "runs",
        "validate",
        "deploy",
        "ui",
        "up",
    ]
    assert sorted(listed) == sorted(cast("TyperGroup", typer.main.get_command(app)).commands)
    assert len(listed) <= 26


def test_commands_are_at_most_three_levels_deep() -> None:
    assert [name for name, _ in _commands() if len(name.split()) > 3] == []


@pytest.mark.sampled
@pytest.mark.parametrize("command", ["run", "submit", "runs list", "workflows backfills create", "admin"])
def test_help_does_not_show_python_types_of_options(command: str) -> None:
    shown = CliRunner().invoke(app, [*command.split(), "--help"]).stdout
    assert "--help" in shown
    assert not re.search(r"│ --(?!help)[^│]*<(bool|str|int|list|file|path)", shown)


def test_options_with_choices_show_them() -> None:
    options = [param for _, params in _commands() for param in params if isinstance(param, TyperOption)]
    with_choices = [option for option in options if option.type_descriptor.choices]
    assert with_choices
    for option in with_choices:
        assert option.metavar == "|".join(option.type_descriptor.choices)


def _list_invalid_command_lines() -> Iterator[str]:
    """Yield a command line with an invalid value for each parameter that takes a number, a timestamp or a choice."""
    for name, params in _commands():
        arguments = name
        for param in params:
            is_option = isinstance(param, TyperOption)
            arguments += "" if is_option else " x"
            if param.type_descriptor.annotation not in (str, bool, Path, list[str], list[Path]):
                yield f"{name} {param.opts[0]}=x" if is_option else arguments


@pytest.mark.sampled
@pytest.mark.parametrize("args", [*_list_invalid_command_lines(), "runs --limit=0", "submit --priority=10"])
def test_invalid_values_are_rejected_without_raw_pydantic_messages(args: str) -> None:
    result = CliRunner().invoke(app, args.split())
    assert result.exit_code == 2
    assert re.search("expected|must be|is not one of", result.stderr)
    assert not re.search("Input should|unable to|Value error", result.stderr)


def test_shell_completion_completes_commands(tmp_path: Path) -> None:
    request = {"_WARRENER_COMPLETE": "complete_bash", "COMP_WORDS": "warrener sta", "COMP_CWORD": "1"}
    command = [str(Path(sys.executable).with_name("warrener"))]
    done = subprocess.run(command, env=os.environ | request, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout.split() == ["status"]


def test_package_runs_cli_with_python_m(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "warrener", "--version"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert done.stdout.startswith("warrener ")


def test_full_disk_on_stdout_gives_one_line_error() -> None:
    command = [sys.executable, "-m", "warrener", "--version"]
    with Path("/dev/full").open("w") as full:
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, check=False)
    assert done.returncode == 1
    assert done.stderr == "warrener: the output cannot be written: No space left on device\n"
