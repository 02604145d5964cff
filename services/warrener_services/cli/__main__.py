"""The entry point of the `warrener` command.

Command modules must not import heavy modules at the top level. Each command imports what it needs when it runs, so that
`warrener --help` responds quickly.
"""

from __future__ import annotations

import errno
import io
import os
import sys
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

from warrener.core.errors import InvalidRequestError, WarrenerError
from warrener_services.cli.commands import (
    alerts,
    archive,
    autoscaler,
    backfills,
    backup,
    cache,
    circuits,
    clean,
    config,
    consumers,
    datasets,
    dead_letters,
    deploy,
    discover,
    doctor,
    emails,
    events,
    health,
    import_,
    init,
    limits,
    policy,
    provenance,
    relay,
    run_control,
    runs,
    schedules,
    serve,
    submit,
    subscriptions,
    targets,
    tasks,
    workers,
)

_EPILOG = """\
[bold]A first run, in two terminals[/bold]
  warrener up
  warrener submit hello.yaml --watch

[bold]Settings are environment variables[/bold]
  WARRENER_STATE                     the folder of everything
  WARRENER_GATEWAY, WARRENER_TOKEN   where the gateway is
  WARRENER_BROKER, WARRENER_STORE    for a fleet: RabbitMQ and PostgreSQL
  WARRENER_GOSSIP, WARRENER_KEYS     and Serf, and the folder of its keys
"""


class _RootCommandGroup(TyperGroup):
    """The root command group. It replaces the pydantic error messages that Typer would show with Warrener's own."""

    def invoke(self, ctx: Any) -> Any:
        try:
            return super().invoke(ctx)
        except typer.BadParameter as error:
            from pydantic import ValidationError

            from warrener.core.validation import format_error_detail

            if isinstance(error.__cause__, ValidationError):
                error.message = format_error_detail(error.__cause__.errors(include_url=False)[0])
            raise


app = typer.Typer(
    name="warrener",
    cls=_RootCommandGroup,
    help="Run workflows of tasks on machines that have room.",
    epilog=_EPILOG,
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    rich_markup_mode="rich",
    context_settings={"help_option_names": ["-h", "--help"]},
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
        bool, typer.Option("--version", help="Say the version.", callback=_print_version, is_eager=True)
    ] = False,
) -> None:
    pass


for _part in (
    submit, runs, tasks, run_control, init, import_,
    deploy, schedules, backfills, datasets, consumers, events, cache, circuits, subscriptions, provenance,
    serve, workers, limits,
    policy, targets, discover, config, health, autoscaler, dead_letters, alerts, archive, backup, clean, doctor,
    emails, relay,
):  # fmt: skip
    _part.register(app)


def main() -> None:
    """Run a command. Expected errors are printed to stderr without a traceback, and set the exit code."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            # Flush every line, so that the reader of a pipe sees it immediately. Escape the bytes in paths that are not
            # valid text.
            stream.reconfigure(line_buffering=True, errors="backslashreplace")
    try:
        app()
    except WarrenerError as error:
        _print_error(error)
        sys.exit(2 if isinstance(error, InvalidRequestError) else 1)
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # Discard the output that is still buffered.
        sys.exit(f"warrener: the output cannot be written: {error.strerror}")


def _print_error(error: WarrenerError) -> None:
    from warrener_services.cli.formatting.terminal import print_stderr

    first, *rest = str(error).splitlines() or [type(error).__name__]
    if not rest:
        print_stderr(f"warrener: {first}")
        return
    print_stderr(f"warrener: {len(rest) + 1} problems")
    for line in (first, *rest):
        print_stderr(f"  {line}")


if __name__ == "__main__":
    main()
