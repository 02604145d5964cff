"""The root of the `warrener` command, which `launch.entry_point` runs. The commands themselves are loaded on demand."""

from __future__ import annotations

import errno
import io
import os
import sys
import warnings
from contextlib import AbstractContextManager
from typing import Annotated, Any

import typer

from warrener.core.errors import ChoiceRequiredError, InvalidRequestError, NotificationWarning, WarrenerError
from warrener.core.utf8_mode import restart_in_utf8_mode
from warrener_services.cli.command_groups import ExtensibleCommandGroup, load_command_app
from warrener_services.cli.core_commands import CORE_COMMANDS
from warrener_services.cli.formatting.terminal import print_error, print_stderr
from warrener_services.cli.options import OnOption, ProfileOption, select_host, select_profile

_EPILOG = "Start with `warrener workflows init pipeline`. See also COMMAND --help."

_COMMON_COMMANDS = (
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
    "down",
)
_MORE_COMMANDS = (
    "debug", "clean", "submit", "tasks", "workflows", "data", "events", "workers", "admin", "config", "serve", "auth",
)  # fmt: skip
"""The order of the other commands in the help. Commands that are not listed follow in alphabetical order."""


class _RootCommandGroup(ExtensibleCommandGroup):
    """The root command group. It has a compact help screen, and rewords the pydantic errors that Typer would show."""

    def __init__(self, **attributes: Any) -> None:
        super().__init__(**attributes)
        self.add_entry_points("")

    def list_commands(self, ctx: Any) -> list[str]:
        del ctx
        return list(dict.fromkeys([*_COMMON_COMMANDS, *_MORE_COMMANDS, *self.commands]))

    def format_help(self, ctx: Any, formatter: Any) -> None:
        """Print the help without Typer's panels, so that it fits on one screen."""
        del formatter  # Like Typer's own help, this is printed directly.
        lines = ["Usage: warrener COMMAND [ARGS]...", self.help or ""]
        headings = {0: "Common commands:", len(_COMMON_COMMANDS): "More commands:"}
        for index, name in enumerate(self.list_commands(ctx)):
            if index in headings:
                lines.append(typer.style(headings[index], bold=True))
            summary = (self._get_description(name) or "").partition("\n")[0]
            lines.append(f"  {name:<10} {summary}")
        params = (param for param in self.get_params(ctx) if param.name != "show_completion")
        options = ", ".join(max(param.opts, key=len) for param in params)
        lines += [f"Options: {options}", self.epilog or ""]
        typer.echo("\n".join(lines))

    def _get_description(self, name: str) -> str | None:
        if name not in CORE_COMMANDS:
            return self.commands[name].help
        declared = load_command_app(name)  # Building the command, with all its subcommands, would take much longer.
        return declared.info.help or declared.registered_commands[0].callback.__doc__

    def invoke(self, ctx: Any) -> Any:
        try:
            return super().invoke(ctx)
        except typer.BadParameter as error:
            from pydantic import ValidationError

            from warrener.formats.validation_messages import format_error_detail

            if isinstance(error.__cause__, ValidationError):
                error.message = format_error_detail(error.__cause__.errors(include_url=False)[0])
            raise


HELP_OPTIONS = ["-h", "--help"]

app = typer.Typer(
    name="warrener",
    cls=_RootCommandGroup,
    help="Run workflows on one machine or across a cluster.",
    epilog=_EPILOG,
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    rich_markup_mode="rich",
    context_settings={"help_option_names": HELP_OPTIONS},
)


def _print_version(requested: bool) -> None:  # noqa: FBT001 - Typer passes the value positionally
    if requested:
        from importlib.metadata import version

        typer.echo(f"warrener {version('warrener')}")
        raise typer.Exit


@app.callback()
def _top(
    *,
    version: Annotated[
        bool, typer.Option("--version", help="Show the version.", callback=_print_version, is_eager=True)
    ] = False,
    profile: ProfileOption = None,
    project: Annotated[
        str | None, typer.Option(metavar="NAME", help="The project to work in, instead of the setting `project`.")
    ] = None,
    on: OnOption = None,
) -> None:
    del version  # Its callback handles it.
    select_profile(profile)
    select_host(on)
    if project is not None:
        os.environ["WARRENER_PROJECT"] = project
    warnings.filterwarnings("ignore", category=NotificationWarning)  # Commands print all of the gateway's warnings.


def _show_warning(message: Warning | str, *_: object, **__: object) -> None:
    print_stderr(f"warning: {message}")


def _show_unraisable(unraisable: sys.UnraisableHookArgs) -> None:
    """Say nothing about a socket's file that cannot be closed, because Ctrl-C has interrupted its constructor."""
    if not (unraisable.exc_type is AttributeError and "finalizing file" in (unraisable.err_msg or "")):
        sys.__unraisablehook__(unraisable)


def main(early_start: AbstractContextManager[object] | None = None) -> None:
    """Run a command. Expected errors are printed to stderr without a traceback, and set the exit code.

    Args:
        early_start: Holds the server that the caller has already started for `run`, which takes it over.
    """
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            # Flush every line, so that the reader of a pipe sees it immediately. Escape the bytes in paths that are not
            # valid text.
            stream.reconfigure(line_buffering=True, errors="backslashreplace")
    warnings.showwarning = _show_warning
    sys.unraisablehook = _show_unraisable
    try:
        app(obj=early_start)
    except ChoiceRequiredError as error:
        print_error(error.for_command(["warrener", *sys.argv[1:]]))
        sys.exit(2)
    except WarrenerError as error:
        print_error(error)
        sys.exit(2 if isinstance(error, InvalidRequestError) else 1)
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # Discard the output that is still buffered.
        sys.exit(f"warrener: the output cannot be written: {error.strerror}")


if __name__ == "__main__":
    restart_in_utf8_mode()
    main()
