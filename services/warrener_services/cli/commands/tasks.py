"""`warrener tasks`, `warrener workflows stats` and `warrener logs`."""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.command_groups import command, create_group
from warrener_services.cli.commands.runs import send_run_command
from warrener_services.cli.formatting.terminal import (
    format_age,
    format_one_line,
    print_json,
    print_line,
    print_result,
    print_stderr,
    print_table,
)
from warrener_services.cli.options import (
    ChooseOption,
    JsonOption,
    RunArgument,
    RunOrTaskArgument,
    RunReasonOption,
    TaskArgument,
    note_named_runs,
    open_client,
    open_run_reader,
    parse_json_argument,
    parse_past_time,
    require_run_and_task,
    split_run_and_task,
    validate_states,
)

_TASKS_EPILOG = """
[bold]Examples[/bold]
  warrener tasks list                                     # running in any run
  warrener tasks list --state ready --workflow plots      # queued
  warrener tasks list k7f2 --group resize --state failed  # failed items
  warrener tasks list k7f2 --after 99                     # the next page
"""
_SUMMARY_EPILOG = """
[bold]Example[/bold]
  warrener tasks summary k7f2

The items of a map form a group, and so do the tasks with the same `group` field. In a large run, tasks with similar \
names are combined too.
"""


_GROUP_EPILOG = """
[bold]Examples[/bold]
  warrener tasks --state running         # in all runs, longest first
  warrener tasks list last --state failed
  warrener tasks approve k7f2/review

To inspect one task, use `warrener status RUN/TASK` and `warrener logs RUN/TASK`.
"""

tasks = create_group("List running tasks, and skip or approve tasks.", _GROUP_EPILOG)


@tasks.command("list", epilog=_TASKS_EPILOG)
def list_tasks(
    run: Annotated[
        str | None,
        typer.Argument(
            metavar="RUN",
            callback=note_named_runs,
            help="A run ID, a unique prefix of one, or `last`. Default: all runs.",
        ),
    ] = None,
    *,
    workflow: Annotated[str | None, typer.Option(help="Without RUN, only tasks of this workflow.")] = None,
    group: Annotated[str | None, typer.Option(help="Only tasks of this group, or items of this map.")] = None,
    state: Annotated[list[str] | None, typer.Option(help="Only tasks in this state. Repeatable.")] = None,
    after: Annotated[int | None, typer.Option(min=0, help="Only tasks after this task number, for paging.")] = None,
    since: Annotated[
        str | None, typer.Option(metavar="CHANGED", help="Only tasks changed since this `changed` value from --json.")
    ] = None,
    limit: Annotated[int, typer.Option(min=1, max=1000, help="The maximum number of tasks.")] = 100,
    as_json: JsonOption = False,
) -> None:
    """List the tasks of one run, or those of all runs, longest first.

    Without RUN, the default state is `running`.
    """
    from warrener_services.cli.formatting.runs import print_tasks

    if run is None:
        if group is not None or after is not None or since is not None:
            raise InvalidRequestError("--group, --after and --since need a run, as in `warrener tasks list last`")
        _list_all_tasks(state or ["running"], workflow, limit, as_json=as_json)
        return
    if workflow is not None:
        raise InvalidRequestError("use either RUN or --workflow, not both")
    with open_client() as client:
        page = client.list_tasks(run, group=group or "", state=state or (), after=after, since=since, limit=limit)
    if as_json:
        print_json(page)
        return
    if page.tasks:
        print_tasks(page.tasks)
    else:
        print_line(f"There are no matching tasks. `warrener tasks summary {run}` counts the tasks by group and state.")
    if page.next is not None:
        print_stderr(f"For the next page, repeat the command with --after {page.next}")


def _list_all_tasks(states: Sequence[str], workflow: str | None, limit: int, *, as_json: bool) -> None:
    from warrener.model.task_states import TaskState
    from warrener_services.cli.formatting.monitoring import print_timed_tasks

    validate_states(states, [*TaskState])
    with open_client() as client:
        found = client.list_all_tasks(state=states, workflow=workflow, limit=limit)
    if as_json:
        print_json(found)
        return
    if found.tasks:
        print_timed_tasks(found.tasks, show_state=len({*states}) > 1)
    else:
        print_line(f"There are no {' or '.join(states)} tasks{f' of {workflow}' if workflow else ''}.")
        if states == ["running"]:
            print_stderr("For queued and blocked tasks, add: --state ready --state waiting")
    if found.has_more:
        print_stderr(f"These are the {limit:,} longest. For more, raise --limit.")
    if not found.is_complete:
        print_stderr("There are too many runs to examine all of them.")


_STATS_EPILOG = """
[bold]Examples[/bold]
  warrener workflows stats daily-sales
  warrener workflows stats --since 7d --json

P50, P95 and MAX are the run times of tasks that succeeded without the cache. QUEUE P50 is the median wait for a \
worker. Each item of a map counts once.
"""


@command(_STATS_EPILOG)
def stats(
    workflow: Annotated[str | None, typer.Argument(metavar="WORKFLOW", help="Default: all workflows.")] = None,
    *,
    since: Annotated[
        str | None, typer.Option(metavar="TIME", help="Only tasks that ended since then, such as 7d or 2026-12-04.")
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Show how long each task takes, and how often it fails."""
    from warrener_services.cli.formatting.monitoring import print_stats

    begin = parse_past_time("--since", since)
    with open_client() as client:
        found = client.get_stats(workflow, since=begin)
    if as_json:
        print_json(found)
    elif found.tasks:
        print_stats(found)
    else:
        period = f"since {begin.astimezone():%Y-%m-%d %H:%M %Z}" if begin else "yet"
        print_line(f"No task{f' of {workflow}' if workflow else ''} has finished {period}.")
        print_stderr("`warrener runs` lists the runs and their workflows.")


@tasks.command(epilog=_SUMMARY_EPILOG)
def summary(run: RunArgument, *, as_json: JsonOption = False) -> None:
    """Count the tasks of a run by group and state."""
    from warrener_services.cli.formatting.runs import format_state_counts

    with open_client() as client:
        graph = client.get_graph(run)
    if as_json:
        print_json(graph)
        return
    rows = [
        (group.name, format_state_counts(group), format_age(group.first_start), format_age(group.last_end))
        for group in graph.groups
    ]
    print_table(
        ("GROUP", "TASKS", "FIRST START", "LAST END"), [*rows, ("(all)", format_state_counts(graph) or "none", "", "")]
    )


_SKIP_EPILOG = """
[bold]Examples[/bold]
  warrener tasks skip k7f2/thumbnails    # also skips its dependents
  warrener tasks skip k7f2/fetch --as succeeded --output '{"rows": 7}'
"""


_DEFER_EPILOG = """
[bold]In the job of a task that has defer: {timeout: 1d}[/bold]
  order-sample --token "$(warrener tasks defer)"

[bold]Later, from any machine[/bold]
  warrener tasks complete TOKEN --output '{"purity": 0.98}'
  curl --json '{"output": 0.98}' GATEWAY/api/v1/callbacks/TOKEN
"""
_CALLBACK_MESSAGES = {
    "accepted": "The result was accepted.",
    "duplicate": "A result was already submitted, so this one was ignored.",
    "late": "The result arrived too late. It was recorded with the task, but not applied.",
}


class SkippedTaskState(StrEnum):
    """The states that a user can give to a skipped task."""

    SKIPPED = "skipped"
    SUCCEEDED = "succeeded"


@tasks.command(epilog=_SKIP_EPILOG)
def skip(
    run: RunOrTaskArgument,
    task: TaskArgument = None,
    *,
    outcome: Annotated[
        SkippedTaskState, typer.Option("--as", metavar="skipped|succeeded", help="The state to give the task.")
    ] = SkippedTaskState.SKIPPED,
    output: Annotated[str | None, typer.Option(metavar="JSON", help="The task's output, with --as succeeded.")] = None,
    choose: ChooseOption = None,
    reason: RunReasonOption = "",
    as_json: JsonOption = False,
) -> None:
    """Skip a waiting or failed task, or mark it as succeeded.

    A failed task is skipped after its run has finished. A new, linked run then continues without it. The tasks that
    need a skipped task are skipped too, unless you use --as succeeded.
    """
    name, task = require_run_and_task(run, task)
    succeeded = outcome is SkippedTaskState.SUCCEEDED
    if output is not None and not succeeded:
        raise InvalidRequestError("--output requires --as succeeded")
    try:
        value = None if output is None else json.loads(output)
    except (ValueError, RecursionError) as error:
        raise InvalidRequestError(
            f"--output {output}: invalid JSON ({error}); a string needs quotes: '\"done\"'"
        ) from error
    effect = "as if the task had succeeded" if succeeded else "without the task, and also skips the tasks that need it"
    send_run_command(
        lambda client: client.skip(name, task, succeeded=succeeded, output=value, choose=choose or (), reason=reason),
        f"{{}} continues {effect}. To follow it: warrener status {{}} --watch", as_json=as_json,
    )  # fmt: skip


@tasks.command()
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

    In a terminal and without --answer, the command prompts for the values that the task asks for.

    Example: warrener tasks approve k7f2/review --answer copies=3
    """
    from warrener_services.cli.input_parsing import read_answer

    name, task = require_run_and_task(run, task)
    read = partial(read_answer, run=name, task=task, pairs=answer or [], may_ask=not (reject or answer))
    send_run_command(
        lambda client: client.approve(name, task, read(client), rejected=reject, reason=reason),
        "{} continues. To follow it: warrener status {} --watch", as_json=as_json,
    )  # fmt: skip


@tasks.command(epilog=_DEFER_EPILOG)
def defer() -> None:
    """Defer the current task from inside its job, and print a callback token.

    The task stays open until an external system completes it with the token.
    """
    token = os.environ.get("WARRENER_DEFER_TOKEN")
    output = os.environ.get("WARRENER_OUTPUT")
    if not token or not output:
        raise InvalidRequestError(
            "this command works only inside the job of a task that has defer: true or defer: {timeout: 1d}"
        )
    Path(output).write_text('{"deferred": true}', encoding="ascii")
    typer.echo(token)


@tasks.command(epilog=_DEFER_EPILOG)
def complete(
    token: Annotated[str, typer.Argument(metavar="TOKEN", help="The token from `warrener tasks defer`.")],
    *,
    output: Annotated[str, typer.Option(metavar="JSON", help="The output of the task.")] = "null",
    error: Annotated[str | None, typer.Option(help="Fail the attempt with this message.")] = None,
    as_json: JsonOption = False,
) -> None:
    """Complete a deferred task with its callback token."""
    if "/" in token:
        raise InvalidRequestError(
            "expected a token, not a task name; the task's job gets the token from `warrener tasks defer`"
        )
    with open_client() as client:
        response = client.complete(token, parse_json_argument(output, "--output"), error=error)
    print_result(response, _CALLBACK_MESSAGES[response.result], as_json=as_json)


_LOGS_EPILOG = """
[bold]Examples[/bold]
  warrener logs last                  # of the failed tasks, or else of all
  warrener logs last/plot
  warrener logs k7f2/plot --follow
  warrener logs k7f2/plot --attempt 1 --stderr
  warrener logs k7f2/plot --full > plot.log

The task's stdout and stderr are written to the same streams here, without control characters. Only the first and last \
512 KiB of a long log are stored in the database; use --full for the rest.
"""


@command(_LOGS_EPILOG)
def logs(
    run: Annotated[
        str,
        typer.Argument(
            metavar="RUN[/TASK]", help="A run ID, a unique prefix of one, or `last`, and optionally a task's name."
        ),
    ],
    task: TaskArgument = None,
    *,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Stream the log until the task ends.")] = False,
    stdout: Annotated[bool, typer.Option("--stdout", help="Show only stdout.")] = False,
    stderr: Annotated[bool, typer.Option("--stderr", help="Show only stderr.")] = False,
    full: Annotated[
        bool, typer.Option("--full", help="Fetch the complete log from the job's site, which keeps it for a day.")
    ] = False,
    attempt: Annotated[int | None, typer.Option(min=1, help="The attempt number. Default: the latest.")] = None,
    as_json: JsonOption = False,
) -> None:
    """Show the log of a task, or the logs of a run.

    Without TASK, the command shows the logs of the failed tasks. If none has failed, it shows those of all tasks.
    """
    from warrener_services.cli.formatting.logs import Stream, print_full_log, print_logs, select_tasks

    run, task = split_run_and_task(run, task)
    streams: list[Stream] = ["stdout", "stderr"] if stdout == stderr else ["stdout" if stdout else "stderr"]
    with open_run_reader() as client:
        try:
            if task is None:
                run, names = select_tasks(client, run, needs_one=follow or full or as_json or attempt is not None)
            else:
                names = [task]
            for name in names:
                if task is None:
                    print_stderr(f"==> {format_one_line(name)} <==")
                if full:
                    print_full_log(client, run, name, streams=streams, attempt=attempt, as_json=as_json)
                else:
                    print_logs(client, run, name, streams=streams, attempt=attempt, follow=follow, as_json=as_json)
        except KeyboardInterrupt:
            raise typer.Exit(130) from None
