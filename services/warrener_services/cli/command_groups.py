"""The plug-in interface of the CLI: commands and groups, and their loading through entry points.

An entry point in the group `warrener.commands` refers to a Typer application. Its name is the command line with dots
for spaces, so `runs.provenance` adds `warrener runs provenance`. A module is imported only when its command runs or is
listed in a help screen. To keep the help fast, command modules import heavy libraries inside their functions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import cached_property
from importlib import import_module
from typing import Any

import typer
from typer.core import TyperCommand, TyperGroup, TyperOption

from warrener.plugins import PluginError, PluginGroup
from warrener_services.cli.core_commands import CORE_COMMANDS

COMMANDS = PluginGroup("warrener.commands", "command", typer.Typer)
_built_commands: dict[str, Any] = {}
"""The commands that no plug-in can change, by their paths. The command server builds them once for all its children."""


def command(
    epilog: str | None = None, cls: type[TyperCommand] | None = None
) -> Callable[[Callable[..., None]], typer.Typer]:
    """Return a decorator that turns a function into a command for an entry point.

    The function's parameters are the command's arguments and options, and its docstring is the help.

    Args:
        epilog: The text after the options in the help, usually examples. It may contain Rich markup.
        cls: The class of the command, if it parses its arguments or formats its help in its own way.
    """

    def create_command(function: Callable[..., None]) -> typer.Typer:
        app = typer.Typer(add_completion=False, rich_markup_mode="rich")
        app.command(epilog=epilog, cls=cls)(function)
        return app

    return create_command


def create_group(help_text: str, epilog: str | None = None, *, has_default: bool = True) -> typer.Typer:
    """Create a group of commands for an entry point. Other entry points can add commands to it.

    Args:
        help_text: One line that describes the group.
        epilog: The text after the commands in the help, usually examples. It may contain Rich markup.
        has_default: Whether the group runs its first command if none is named. Otherwise it shows its help.
    """
    return typer.Typer(
        cls=_DefaultCommandGroup if has_default else ExtensibleCommandGroup,
        callback=lambda: None,  # Without a callback, Typer turns a group with one command into that command.
        help=help_text,
        epilog=epilog,
        no_args_is_help=not has_default,
        add_completion=False,
        rich_markup_mode="rich",
    )


class ExtensibleCommandGroup(TyperGroup):
    """A CLI command group to which plug-ins can add commands through entry points."""

    def add_entry_points(self, prefix: str) -> None:
        """Add the commands whose entry point names are `prefix` plus one word. Their modules are not imported yet."""
        self.commands = _LazyCliCommands(self.commands, prefix)  # type: ignore[assignment]  # Typer only reads it.


class _DefaultCommandGroup(ExtensibleCommandGroup):
    """A group that runs its first command if none is named, so that `runs --json` means `runs list --json`."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        has_command = bool(args) and (not args[0].startswith("-") or args[0] in ctx.help_option_names)
        if not has_command and not ctx.resilient_parsing:  # Shell completion uses resilient parsing.
            args = [next(iter(self.commands)), *args]
        return super().parse_args(ctx, args)


class _LazyCliCommands(Mapping[str, Any]):
    """The subcommands of a CLI group, by name. Those from entry points are imported on first access."""

    def __init__(self, own: Mapping[str, Any], prefix: str) -> None:
        self._own = own
        self._loaded = dict(own)
        self._prefix = prefix

    @cached_property
    def _names(self) -> list[str]:
        names = (name.removeprefix(self._prefix) for name in list_command_names() if name.startswith(self._prefix))
        return [name for name in names if "." not in name and name not in self._own]

    def __iter__(self) -> Iterator[str]:
        yield from self._own  # Finding the default command must not scan the installed packages.
        yield from self._names

    def __len__(self) -> int:
        return len(self._own) + len(self._names)

    def __getitem__(self, name: str) -> Any:
        is_core = "." not in name and self._prefix + name in CORE_COMMANDS
        if name not in self._loaded and (is_core or name in self._names):
            self._loaded[name] = load_command(self._prefix + name)
            self._loaded[name].name = name
        return self._loaded[name]


def list_command_names() -> list[str]:
    """Return the sorted names of the commands of the core and of all plug-ins, such as `runs.provenance`."""
    return sorted({*CORE_COMMANDS, *COMMANDS.list_names()})


def load_command_app(name: str) -> typer.Typer:
    """Import a command or group of the core or of a plug-in. Raise `PluginError` if the plug-in is broken."""
    if name not in CORE_COMMANDS:
        return COMMANDS.load_instance(name)
    module, _, attribute = CORE_COMMANDS[name].partition(":")
    app: typer.Typer = getattr(import_module(f"warrener_services.cli.commands.{module}"), attribute)
    return app


def load_command(path: str) -> Any:
    """Load a command or group. If that fails, return a substitute that reports the error when it is run."""
    if path in _built_commands:
        return _built_commands[path]
    try:
        loaded = typer.main.get_command(load_command_app(path))
    except PluginError as error:
        return _create_broken_command(error)
    except Exception as error:  # noqa: BLE001 - a plug-in's mistake must not break the help or other commands
        message = f"The command {path!r} is invalid ({type(error).__name__}: {error}). Repair or uninstall its package."
        return _create_broken_command(PluginError(message))
    _set_metavars(loaded)
    if isinstance(loaded, ExtensibleCommandGroup):
        loaded.add_entry_points(f"{path}.")
    elif path in CORE_COMMANDS:
        _built_commands[path] = loaded
    return loaded


def _set_metavars(loaded: Any) -> None:
    """Make the help show `--tag TAG` and a bare `--force`. Typer would show `<list[str]>` and `<bool>`."""
    for param in loaded.params:
        if isinstance(param, TyperOption) and param.metavar is None:
            last_word = max(param.opts, key=len).rpartition("-")[2]
            param.metavar = "" if param.is_flag else last_word.upper()
    if isinstance(loaded, TyperGroup):
        for inner in loaded.commands.values():
            _set_metavars(inner)


def _create_broken_command(error: PluginError) -> TyperCommand:
    def fail() -> None:
        raise error

    return TyperCommand(
        None,
        callback=fail,
        help="Unavailable. Run it to see why.",
        add_help_option=False,
        context_settings={"allow_extra_args": True, "ignore_unknown_options": True},
    )
