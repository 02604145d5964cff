"""Tests for loading commands through entry points."""

from __future__ import annotations

import subprocess
import sys
from types import SimpleNamespace

import pytest
import typer
from typer.testing import CliRunner

from tests.contract.suites.commands import CliCommandTestSuite, _find_module, _list_heavy_imports
from tests.support.plugins import register_documented_plugin, register_plugin
from warrener.client.sync_client import Client
from warrener.plugins import PluginError
from warrener_services.cli.__main__ import app
from warrener_services.cli.command_groups import COMMANDS, list_command_names


class TestOurCommands(CliCommandTestSuite):
    @pytest.fixture(params=list_command_names())
    def name(self, request: pytest.FixtureRequest) -> str:
        return request.param

    def test_module_imports_no_heavy_library(self) -> None:
        """One interpreter imports the modules of all commands."""
        assert _list_heavy_imports(", ".join(map(_find_module, list_command_names()))) == []


@pytest.mark.parametrize("name", ["owner", "runs.owner", "admin.alerts.owner"])
def test_plugin_adds_command_at_any_level(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    register_documented_plugin(monkeypatch, "CLI commands")
    register_plugin(monkeypatch, COMMANDS.group, f"{name}-too", "run_owner:owner")
    monkeypatch.setattr(Client, "get_status", lambda *_, **__: SimpleNamespace(owner="ada"))
    *group, word = f"{name}-too".split(".")
    assert CliRunner().invoke(app, [*group, word, "last"]).stdout == "ada\n"
    assert word in CliRunner().invoke(app, [*group, "--help"]).stdout


@pytest.mark.sampled
@pytest.mark.parametrize("reference", ["no_such_module:app", "json:loads", "empty_command:app"])
@pytest.mark.parametrize("name", ["broken", "runs.broken"])
def test_broken_plugin_breaks_only_its_own_command(monkeypatch: pytest.MonkeyPatch, name: str, reference: str) -> None:
    monkeypatch.setitem(sys.modules, "empty_command", SimpleNamespace(app=typer.Typer()))
    register_plugin(monkeypatch, COMMANDS.group, name, reference)
    *group, word = name.split(".")
    listed = CliRunner().invoke(app, [*group, "--help"])
    assert (listed.exit_code, "Unavailable" in listed.stdout) == (0, True)
    assert CliRunner().invoke(app, ["runs", "list", "--help"]).exit_code == 0
    error = CliRunner().invoke(app, [*group, word, "argument", "--option"]).exception
    assert isinstance(error, PluginError)
    assert f"The command {name!r}" in str(error)


@pytest.mark.slow
def test_only_modules_of_command_and_its_group_are_imported() -> None:
    code = "import atexit, sys; atexit.register(lambda: print(*sys.modules, file=sys.stderr))\n"
    code += "from warrener_services.cli.__main__ import main; main()"
    done = subprocess.run([sys.executable, "-c", code, "workflows", "init"], capture_output=True, text=True, check=True)
    loaded = {name for name in done.stderr.split() if name.startswith("warrener") and ".commands" in name}
    assert loaded == {f"warrener_services.cli.commands{name}" for name in ("", ".workflows", ".init")}
