"""`warrener rerun`, `skip`, `approve`, `pause`, `resume`.

`warrener change`, `add`: a run that goes on gets other parameters, other fields of a task, or more tasks.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.options import (
    CodeDirOption,
    EnvOption,
    JsonOption,
    RunArgument,
    RunOrTaskArgument,
    TaskArgument,
    require_run_and_task,
    split_run_and_task,
)

if TYPE_CHECKING:
    from warrener.api.runs import RunCommandResponse
    from warrener.client.sync_client import Client
if TYPE_CHECKING:
    from warrener.client.sync_client import Client


_PANEL = "Runs"
RunReasonOption = Annotated[str, typer.Option(help="Why; it is kept with the run.")]
_PAUSE_SCOPES = ("workflow", "class", "kind", "owner", "project", "limit", "site", "target", "host", "worker")
RunOrScopeArgument = Annotated[
    str,
    typer.Argument(metavar="RUN", help=f"The id of a run; or WHAT=NAME, as class=batch: {', '.join(_PAUSE_SCOPES)}."),
]

_RERUN_EPILOG = """\
[bold]Examples[/bold]
  warrener rerun 01h8xk2m                        # what failed, and everything that follows it
  warrener rerun 01h8xk2m --from clean           # clean, and everything that follows it
  warrener rerun 01h8xk2m --only report
  warrener rerun 01h8xk2m --from clean --cancel  # also if something behind it is at work now
  warrener rerun 01h8xk2m --fresh-items          # failed maps find their items anew, and run all of them
  warrener rerun 01h8xk2m --with plots.yaml      # what failed, and what has changed in the file
"""
_SKIP_EPILOG = """\
[bold]Examples[/bold]
  warrener skip 01h8xk2m/thumbnails                                   # what needs it is skipped, too
  warrener skip 01h8xk2m/fetch --as succeeded --output '{"rows": 7}'  # the run goes on as if it had worked
"""
_PAUSE_EPILOG = """\
[bold]Example[/bold]
  warrener pause 01h8xk2m --reason "the disk is full"

Nothing new begins; what runs goes on. Deadlines go on, too.
"""


class SkipOutcome(StrEnum):
    """The ends that a person can give to a task."""

    SKIPPED = "skipped"
    SUCCEEDED = "succeeded"


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.command(epilog=_RERUN_EPILOG, rich_help_panel=_PANEL)(rerun)
    app.command(epilog=_SKIP_EPILOG, rich_help_panel=_PANEL)(skip)
    app.command(rich_help_panel=_PANEL)(approve)
    app.command(epilog=_PAUSE_EPILOG, rich_help_panel=_PANEL)(pause)
    app.command(rich_help_panel=_PANEL)(resume)
    app.command(epilog=_CHANGE_EPILOG, rich_help_panel=_REVISIONS_PANEL)(change)
    app.command(epilog=_ADD_EPILOG, rich_help_panel=_REVISIONS_PANEL)(add)
    app.command(epilog=_RESCUE_EPILOG, rich_help_panel=_REVISIONS_PANEL)(rescue)


def rerun(
    run: RunArgument,
    *,
    from_: Annotated[
        list[str] | None, typer.Option("--from", metavar="TASK", help="This task and all that follows; repeatable.")
    ] = None,
    only: Annotated[list[str] | None, typer.Option(metavar="TASK", help="This task alone; repeatable.")] = None,
    failed: Annotated[
        bool, typer.Option("--failed", help="What failed, and all that follows: the same as without an option.")
    ] = False,
    cancel: Annotated[bool, typer.Option("--cancel", help="Cancel first what is at work behind the tasks.")] = False,
    fresh_items: Annotated[
        bool, typer.Option("--fresh-items", help="Maps find their items anew, and run all of them.")
    ] = False,
    mended: Annotated[
        str | None,
        typer.Option("--with", metavar="FILE", help="A mended workflow; what has another form in it runs again, too."),
    ] = None,
    folder: CodeDirOption = None,
    env: EnvOption = None,
    reason: RunReasonOption = "",
    as_json: JsonOption = False,
) -> None:
    """Run tasks of a run again, with the workflow as it was submitted, or with a mended one."""
    from warrener.core.errors import InvalidRequestError
    from warrener_services.cli.parsing import read_and_upload

    if sum(map(bool, (from_, only, failed))) > 1:
        raise InvalidRequestError("give one of --failed, --from and --only")
    if mended is None and (folder or env):
        raise InvalidRequestError(
            "--folder and --env go with --with FILE; without them, the run keeps its code and its values"
        )
    workflow = None if mended is None else read_and_upload(mended, folder, env).definition
    send_run_command(
        lambda client: client.rerun(
            run,
            from_ or only or (),
            skip_downstream=bool(only),
            cancel=cancel,
            fresh_items=fresh_items,
            workflow=workflow,
            reason=reason,
        ),
        "{} runs the tasks again; see how it goes with `warrener status {} --watch`.",
        as_json=as_json,
    )


def skip(
    run: RunOrTaskArgument,
    task: TaskArgument = None,
    *,
    end: Annotated[SkipOutcome, typer.Option("--as", help="Go on as if the task had this end.")] = SkipOutcome.SKIPPED,
    output: Annotated[str | None, typer.Option(metavar="JSON", help="Its output, with --as succeeded.")] = None,
    reason: RunReasonOption = "",
    as_json: JsonOption = False,
) -> None:
    """Pass over a task that waits or has failed."""
    import json

    from warrener.core.errors import InvalidRequestError

    name, task = require_run_and_task(run, task)
    succeeded = end is SkipOutcome.SUCCEEDED
    if output is not None and not succeeded:
        raise InvalidRequestError("--output: only a task that counts as succeeded has one; add --as succeeded")
    try:
        value = None if output is None else json.loads(output)
    except (ValueError, RecursionError) as error:
        raise InvalidRequestError(
            f"--output {output}: this is no JSON ({error}); a text needs quotes: '\"done\"'"
        ) from error
    how = "as if the task had succeeded" if succeeded else "without the task"
    send_run_command(
        lambda client: client.skip(name, task, succeeded=succeeded, output=value, reason=reason),
        f"{{}} goes on {how}; see how it goes with `warrener status {{}} --watch`.", as_json=as_json,
    )  # fmt: skip


def approve(
    run: RunOrTaskArgument,
    task: TaskArgument = None,
    *,
    answer: Annotated[
        list[str] | None,
        typer.Option("--answer", "-a", metavar="NAME=VALUE", help="A value that it asks for; repeatable."),
    ] = None,
    reject: Annotated[bool, typer.Option("--reject", help="Reject it: the task fails.")] = False,
    reason: RunReasonOption = "",
    as_json: JsonOption = False,
) -> None:
    """Approve a task that waits for a person, and answer what it asks."""
    from warrener_services.cli.parsing import parse_pairs

    name, task = require_run_and_task(run, task)
    answers = parse_pairs("--answer", answer or [])
    send_run_command(
        lambda client: client.approve(name, task, answers, rejected=reject, reason=reason),
        "{} goes on; see how it goes with `warrener status {} --watch`.", as_json=as_json,
    )  # fmt: skip


def pause(run: RunOrScopeArgument, *, reason: RunReasonOption = "", as_json: JsonOption = False) -> None:
    """Pause a run, a class, an owner or more: nothing new begins, and what runs goes on."""
    if "=" in run:
        _pause_or_resume_scope(run, reason, as_json=as_json)
        return
    message = "{} begins nothing new; `warrener resume {}` lets it go on."
    send_run_command(lambda client: client.pause(run, reason=reason), message, as_json=as_json)


def resume(run: RunOrScopeArgument, *, reason: RunReasonOption = "", as_json: JsonOption = False) -> None:
    """Let a paused run, class, owner or more go on."""
    if "=" in run:
        _pause_or_resume_scope(run, None, as_json=as_json)
        return
    message = "{} goes on; see how it goes with `warrener status {} --watch`."
    send_run_command(lambda client: client.resume(run, reason=reason), message, as_json=as_json)


def _pause_or_resume_scope(selector: str, reason: str | None, *, as_json: bool) -> None:
    """Pause all that `class=batch` names; without a reason, resume it."""
    from warrener.client.sync_client import Client
    from warrener.core.errors import InvalidRequestError
    from warrener_services.cli.formatting.terminal import print_json, print_line

    scope, _, name = selector.partition("=")
    if scope not in _PAUSE_SCOPES:
        raise InvalidRequestError(
            f"{selector[:40]!r} cannot be paused; before the = stands one of {', '.join(_PAUSE_SCOPES)}"
        )
    with Client() as client:
        done = client.resume_all(scope, name) if reason is None else client.pause_all(scope, name, reason=reason)
    message = "goes on" if reason is None else f"begins nothing new; `warrener resume {selector}` lets it go on"
    print_json(done) if as_json else print_line(f"The {scope} {name} {message}.")


def send_run_command(send: Callable[[Client], RunCommandResponse], message: str, *, as_json: bool) -> None:
    """Ask for an intervention, and say how the run goes on, or that the intent is only stored. Raises Conflict."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        run = send(client)
    if as_json:
        print_json(run)
    else:
        print_line(run.pending or message.format(run.id, run.id))


_REVISIONS_PANEL = "Runs"
_CHANGE_EPILOG = """\
[bold]Examples[/bold]
  warrener change 01h8xk2m --priority 9
  warrener change 01h8xk2m -p year=2014
  warrener change 01h8xk2m/plot --field timeout=2h --field 'job={argv: [./plot, --fast]}'

What has begun stays as it is. To run it again with a mended workflow: [bold]warrener rerun RUN --with FILE[/bold]
"""
_ADD_EPILOG = """\
[bold]Example[/bold]
  warrener add 01h8xk2m more.yaml

The file has tasks: and perhaps workflows:, like any workflow. The new tasks may need those that the run has.
"""


_RESCUE_EPILOG = """\
[bold]Example[/bold]
  warrener rescue 01h8xk2m > plots.rescue
  warrener submit plots.yaml --rescue plots.rescue

Tasks that have changed in the file since then run again, and so does all that follows them. Files in the folder of the
run stay there; if the new run needs them, use [bold]warrener rerun RUN --with FILE[/bold].
"""


def change(
    run: RunOrTaskArgument,
    task: TaskArgument = None,
    *,
    param: Annotated[
        list[str] | None, typer.Option("--param", "-p", metavar="NAME=VALUE", help="Another value; repeatable.")
    ] = None,
    priority: Annotated[int | None, typer.Option(min=0, max=9, help="Another priority.")] = None,
    field: Annotated[
        list[str] | None, typer.Option(metavar="NAME=VALUE", help="Another field of the task, as YAML; repeatable.")
    ] = None,
    reason: RunReasonOption = "",
    as_json: JsonOption = False,
) -> None:
    """Change what has not begun of a run, or of one task."""
    from warrener.core.errors import InvalidRequestError
    from warrener_services.cli.parsing import parse_pairs

    params, fields = parse_pairs("--param", param or []), parse_pairs("--field", field or [])
    name, task = split_run_and_task(run, task)
    if task is not None:
        if params:
            raise InvalidRequestError("--param: parameters belong to the whole run; name the run alone")
        if priority is not None:
            fields, priority = {**fields, "priority": priority}, None
    elif fields:
        raise InvalidRequestError("--field: fields belong to a task; write RUN/TASK")
    if not (params or fields or priority is not None):
        raise InvalidRequestError("say what changes: --param, --priority or --field")
    send_run_command(
        lambda client: client.change(
            name, params=params, priority=priority, task=task, fields=fields, reason=reason
        ), "{} is changed, for the tasks and items that begin from now on.", as_json=as_json,
    )  # fmt: skip


def rescue(run: RunArgument) -> None:
    """Write a rescue file: what a run has done, so that a new run goes on from there."""
    import sys

    from warrener.client.sync_client import Client

    with Client() as client:
        sys.stdout.write(_format_rescue_file(client, run))


def write_rescue_file(client: Client, run: str, path: Path) -> None:
    """Write what a run has done into a file, and tell how to go on from there. Raises Refused."""
    from warrener_services.cli.formatting.terminal import print_stderr

    try:
        path.write_text(_format_rescue_file(client, run), encoding="utf-8")
    except OSError as error:
        message = f"--rescue-to {path} cannot be written: {error.strerror}; `warrener rescue {run}` has the same"
        raise InvalidRequestError(message) from error
    print_stderr(f"To do the rest in a new run: warrener submit … --rescue {path}")


def _format_rescue_file(client: Client, run: str) -> str:
    import json

    return f"{json.dumps(client.get_rescue_file(run), indent=1, ensure_ascii=False)}\n"


def add(
    run: RunArgument,
    file: Annotated[str, typer.Argument(metavar="FILE", help="A file with tasks; - reads it from stdin.")],
    *,
    reason: RunReasonOption = "",
    as_json: JsonOption = False,
) -> None:
    """Add tasks to a run."""
    from warrener_services.cli.parsing import read_mapping

    added = read_mapping(file)
    message = "{} has them; see how it goes with `warrener status {} --watch`."
    send_run_command(lambda client: client.add(run, added, reason=reason), message, as_json=as_json)
