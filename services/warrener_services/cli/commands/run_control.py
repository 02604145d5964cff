"""Commands that change an existing run: `warrener rerun`, and parts of `warrener runs` and `warrener tasks list`."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Sequence
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.formatting.terminal import print_error, print_json, print_line, print_result, print_stderr
from warrener_services.cli.groups import command
from warrener_services.cli.options import (
    CodeDirOption,
    EnvOption,
    JsonOption,
    RunArgument,
    RunOrTaskArgument,
    RunsArgument,
    TaskArgument,
    open_client,
    require_run_and_task,
    split_run_and_task,
)

if TYPE_CHECKING:
    from warrener.api.runs import RunCommandResponse
    from warrener.client.sync_client import Client


_MAX_CONCURRENT_COMMANDS = 16

RunReasonOption = Annotated[str, typer.Option(help="A reason to record in the run's audit log.")]
_PAUSE_SCOPES = ("workflow", "class", "kind", "owner", "project", "limit", "site", "target", "host", "worker")
RunOrScopeArgument = Annotated[
    str,
    typer.Argument(
        metavar="RUN",
        help="A run ID, a unique prefix of one, or `last`. Or SCOPE=NAME, "
        f"where SCOPE is one of {', '.join(_PAUSE_SCOPES)}.",
    ),
]

_RERUN_EPILOG = """
[bold]Examples[/bold]
  warrener rerun 01h8xk2m                    # failed and cancelled tasks
  warrener rerun 01h8xk2m --from clean       # clean and all tasks downstream
  warrener rerun 01h8xk2m --only report      # this task only
  warrener rerun 01h8xk2m --with plots.yaml  # failed and changed tasks

[bold]To continue in a new run, for example in another installation[/bold]
  warrener rerun 01h8xk2m --rescue-to plots.rescue
  warrener submit plots.yaml --rescue plots.rescue

The new run skips the completed tasks, unless they or their dependencies have changed. It does not get the files in \
the old run's directory; if it needs them, use --with instead.
"""
_SKIP_EPILOG = """
[bold]Examples[/bold]
  warrener tasks skip 01h8xk2m/thumbnails    # also skips its dependents
  warrener tasks skip 01h8xk2m/fetch --as succeeded --output '{"rows": 7}'
"""
_PAUSE_EPILOG = """
[bold]Examples[/bold]
  warrener runs pause 01h8xk2m --reason "the disk is full"
  warrener runs pause class=batch

Running tasks continue, and deadlines still apply.
"""


class SkipOutcome(StrEnum):
    """The states that a user can give to a skipped task."""

    SKIPPED = "skipped"
    SUCCEEDED = "succeeded"


@command(_RERUN_EPILOG)
def rerun(
    runs: RunsArgument,
    *,
    from_: Annotated[
        list[str] | None, typer.Option("--from", metavar="TASK", help="Rerun this task and all downstream. Repeatable.")
    ] = None,
    only: Annotated[list[str] | None, typer.Option(metavar="TASK", help="Rerun only this task. Repeatable.")] = None,
    cancel: Annotated[bool, typer.Option("--cancel", help="First cancel any affected tasks that are active.")] = False,
    fresh_items: Annotated[
        bool, typer.Option("--fresh-items", help="Make maps list their items again, and run all of them.")
    ] = False,
    workflow_file: Annotated[
        str | None,
        typer.Option(
            "--with", metavar="FILE", help="Switch to this edited workflow, and also rerun the changed tasks."
        ),
    ] = None,
    code_dir: CodeDirOption = None,
    env: EnvOption = None,
    rescue_to: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Only write a rescue file (- for stdout), to continue in a new run."),
    ] = None,
    reason: RunReasonOption = "",
    as_json: JsonOption = False,
) -> None:
    """Run failed or selected tasks of a run again.

    Without --from or --only, the failed and cancelled tasks run again, and succeeded tasks keep their results.

    The run may still be active. Its workflow stays the same unless you use --with.
    """
    from warrener_services.cli.parsing import read_and_upload

    if from_ and only:
        raise InvalidRequestError("use only one of --from and --only")
    if workflow_file is None and (code_dir or env):
        raise InvalidRequestError("--dir and --env require --with FILE; otherwise the run keeps its code and values")
    if rescue_to is not None:
        if any((runs[1:], from_, only, cancel, fresh_items, workflow_file is not None, reason)):
            raise InvalidRequestError("--rescue-to only writes the file of one run, and takes no other options")
        with open_client() as client:
            write_rescue_file(client, runs[0], rescue_to)
        return
    workflow = None if workflow_file is None else read_and_upload(workflow_file, code_dir, env).definition

    def send(client: Client, run: str) -> RunCommandResponse:
        return client.rerun(
            run,
            from_ or only or (),
            skip_downstream=bool(only),
            cancel=cancel,
            fresh_items=fresh_items,
            workflow=workflow,
            reason=reason,
        )

    accepted, problems = _send_concurrently(send, runs)
    for problem in problems:
        print_error(problem)
    if as_json:
        print_json(accepted)
    else:
        for run in accepted:
            print_line(run.pending or f"Rerunning tasks of {run.id}. To follow it: warrener status {run.id} --watch")
    raise typer.Exit(2 if problems else 0)


def _send_concurrently(
    send: Callable[[Client, str], RunCommandResponse], runs: Sequence[str]
) -> tuple[list[RunCommandResponse], list[InvalidRequestError]]:
    """Send a run command for each run, and return the responses and the rejections.

    The requests are concurrent, because each of them waits for a scheduler.
    """
    from concurrent.futures import ThreadPoolExecutor

    accepted, problems = [], []
    with open_client() as client:
        pool = ThreadPoolExecutor(_MAX_CONCURRENT_COMMANDS)
        try:
            for future in [pool.submit(send, client, run) for run in dict.fromkeys(runs)]:
                try:
                    accepted.append(future.result())
                except InvalidRequestError as error:
                    problems.append(error)
        finally:
            pool.shutdown(cancel_futures=True)  # Send no further commands after Ctrl-C or an outage.
    return accepted, problems


@command(_SKIP_EPILOG)
def skip(
    run: RunOrTaskArgument,
    task: TaskArgument = None,
    *,
    outcome: Annotated[SkipOutcome, typer.Option("--as", help="The state to give the task.")] = SkipOutcome.SKIPPED,
    output: Annotated[str | None, typer.Option(metavar="JSON", help="The task's output, with --as succeeded.")] = None,
    reason: RunReasonOption = "",
    as_json: JsonOption = False,
) -> None:
    """Skip a waiting or failed task, or mark it as succeeded."""
    name, task = require_run_and_task(run, task)
    succeeded = outcome is SkipOutcome.SUCCEEDED
    if output is not None and not succeeded:
        raise InvalidRequestError("--output requires --as succeeded")
    try:
        value = None if output is None else json.loads(output)
    except (ValueError, RecursionError) as error:
        raise InvalidRequestError(
            f"--output {output}: invalid JSON ({error}); a string needs quotes: '\"done\"'"
        ) from error
    how = "as if the task had succeeded" if succeeded else "without the task"
    send_run_command(
        lambda client: client.skip(name, task, succeeded=succeeded, output=value, reason=reason),
        f"{{}} continues {how}. To follow it: warrener status {{}} --watch", as_json=as_json,
    )  # fmt: skip


@command()
def approve(
    run: RunOrTaskArgument,
    task: TaskArgument = None,
    *,
    answer: Annotated[
        list[str] | None,
        typer.Option("--answer", "-a", metavar="NAME=VALUE", help="A value that the task asks for. Repeatable."),
    ] = None,
    reject: Annotated[bool, typer.Option("--reject", help="Reject the task, which makes it fail.")] = False,
    reason: RunReasonOption = "",
    as_json: JsonOption = False,
) -> None:
    """Approve or reject a task that is waiting for approval.

    Example: warrener tasks approve 01h8xk2m/review --answer copies=3
    """
    from warrener_services.cli.parsing import parse_pairs

    name, task = require_run_and_task(run, task)
    answers = parse_pairs("--answer", answer or [])
    send_run_command(
        lambda client: client.approve(name, task, answers, rejected=reject, reason=reason),
        "{} continues. To follow it: warrener status {} --watch", as_json=as_json,
    )  # fmt: skip


@command(_PAUSE_EPILOG)
def pause(run: RunOrScopeArgument, *, reason: RunReasonOption = "", as_json: JsonOption = False) -> None:
    """Stop starting new tasks for a run, or for a class, owner or other scope."""
    if "=" in run:
        _pause_or_resume_scope(run, reason, as_json=as_json)
        return
    message = "{} is paused. To resume it: warrener runs resume {}"
    send_run_command(lambda client: client.pause(run, reason=reason), message, as_json=as_json)


@command()
def resume(run: RunOrScopeArgument, *, reason: RunReasonOption = "", as_json: JsonOption = False) -> None:
    """Resume a paused run, class, owner or other scope.

    Example: warrener runs resume 01h8xk2m
    """
    if "=" in run:
        _pause_or_resume_scope(run, None, as_json=as_json)
        return
    message = "{} is resumed. To follow it: warrener status {} --watch"
    send_run_command(lambda client: client.resume(run, reason=reason), message, as_json=as_json)


def _pause_or_resume_scope(selector: str, reason: str | None, *, as_json: bool) -> None:
    """Pause the scope that a selector such as `class=batch` names, or resume it if `reason` is `None`."""
    scope, _, name = selector.partition("=")
    if scope not in _PAUSE_SCOPES:
        raise InvalidRequestError(
            f"{selector[:40]!r} cannot be paused; the scope before = must be one of {', '.join(_PAUSE_SCOPES)}"
        )
    with open_client() as client:
        done = client.resume_all(scope, name) if reason is None else client.pause_all(scope, name, reason=reason)
    message = "is resumed" if reason is None else f"is paused until `warrener runs resume {selector}`"
    print_result(done, f"The {scope} {name} {message}.", as_json=as_json)


def send_run_command(send: Callable[[Client], RunCommandResponse], message: str, *, as_json: bool) -> None:
    """Send a run command, and print `message` or, if the command is still pending, the reason for that."""
    with open_client() as client:
        run = send(client)
    print_result(run, run.pending or message.format(run.id, run.id), as_json=as_json)


_UPDATE_EPILOG = """
[bold]Examples[/bold]
  warrener runs update 01h8xk2m --priority 9
  warrener runs update 01h8xk2m -p year=2014
  warrener runs update 01h8xk2m/plot --field timeout=2h

Tasks that have started are not affected. To run them again with changes, use `warrener rerun RUN --with FILE`.
"""
_ADD_EPILOG = """
[bold]Example[/bold]
  warrener tasks add 01h8xk2m more.yaml

Like a workflow, the file has `tasks` and optionally `workflows`. The new tasks can depend on the run's existing tasks.
"""


@command(_UPDATE_EPILOG)
def update(
    run: RunOrTaskArgument,
    task: TaskArgument = None,
    *,
    param: Annotated[
        list[str] | None, typer.Option("--param", "-p", metavar="NAME=VALUE", help="Set a parameter. Repeatable.")
    ] = None,
    priority: Annotated[int | None, typer.Option(min=0, max=9, help="Set the priority.")] = None,
    field: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME=VALUE", help="Set a field of the task to a YAML value. Repeatable."),
    ] = None,
    reason: RunReasonOption = "",
    as_json: JsonOption = False,
) -> None:
    """Change a run's parameters or priority, or the fields of one task."""
    from warrener_services.cli.parsing import parse_pairs

    params, fields = parse_pairs("--param", param or []), parse_pairs("--field", field or [])
    name, task = split_run_and_task(run, task)
    if task is not None:
        if params:
            raise InvalidRequestError("--param applies to the whole run; omit the task")
        if priority is not None:
            fields, priority = {**fields, "priority": priority}, None
    elif fields:
        raise InvalidRequestError("--field applies to a task; specify RUN/TASK")
    if not (params or fields or priority is not None):
        raise InvalidRequestError("nothing to update; use --param, --priority or --field")
    send_run_command(
        lambda client: client.change(
            name, params=params, priority=priority, task=task, fields=fields, reason=reason
        ), "Updated {}. The change applies to tasks and map items that start from now on.", as_json=as_json,
    )  # fmt: skip


def write_rescue_file(client: Client, run: str, path: Path) -> None:
    """Write a run's completed tasks to a file, or to stdout for `-`. Raise `InvalidRequestError` on failure."""
    text = f"{json.dumps(client.get_rescue_file(run), indent=1, ensure_ascii=False)}\n"
    if str(path) == "-":
        sys.stdout.write(text)
        return
    try:
        path.write_text(text, encoding="utf-8")
    except OSError as error:
        message = (
            f"--rescue-to {path} cannot be written: {error.strerror}; "
            f"use `warrener rerun {run} --rescue-to FILE` with another path"
        )
        raise InvalidRequestError(message) from error
    print_stderr(f"To run the remaining tasks in a new run: warrener submit … --rescue {path}")


@command(_ADD_EPILOG)
def add(
    run: RunArgument,
    file: Annotated[str, typer.Argument(metavar="FILE", help="A YAML file with tasks, or - for stdin.")],
    *,
    reason: RunReasonOption = "",
    as_json: JsonOption = False,
) -> None:
    """Add tasks to an existing run."""
    from warrener_services.cli.parsing import read_mapping

    added = read_mapping(file)
    message = "Added the tasks to {}. To follow it: warrener status {} --watch"
    send_run_command(lambda client: client.add(run, added, reason=reason), message, as_json=as_json)
