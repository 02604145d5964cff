"""`warrener rerun`: run tasks of an existing run again, or write a rescue file."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import now, print_error, print_json, print_line, print_stderr
from warrener_services.cli.options import (
    CodeDirOption,
    EnvOption,
    JsonOption,
    RunReasonOption,
    RunsArgument,
    WatchOption,
    open_client,
)

if TYPE_CHECKING:
    from warrener.api.runs import RunCommandResponse
    from warrener.client.sync_client import Client
    from warrener.core.json_utils import Json


_MAX_CONCURRENT_COMMANDS = 16

_RERUN_EPILOG = """
[bold]Examples[/bold]
  warrener rerun k7f2 --watch            # failed and cancelled tasks
  warrener rerun k7f2 --from clean       # clean and all tasks downstream
  warrener rerun k7f2 --only report      # this task only
  warrener rerun k7f2 --with plots.yaml  # failed and changed tasks

[bold]To continue in a new run, for example in another installation[/bold]
  warrener rerun k7f2 --rescue-to plots.rescue
  warrener submit plots.yaml --rescue plots.rescue

The new run skips the completed tasks, unless they or their dependencies have changed. It does not get the files in \
the old run's directory; if it needs them, use --with instead.
"""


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
    watch: WatchOption = False,
    as_json: JsonOption = False,
) -> None:
    """Run failed or selected tasks of a run again.

    Without --from or --only, the failed and cancelled tasks run again, and succeeded tasks keep their results.

    The run may still be active. Its workflow stays the same unless you use --with.
    """
    from warrener.client.requests import is_python_workflow
    from warrener_services.cli.input_parsing import read_and_upload

    if from_ and only:
        raise InvalidRequestError("use only one of --from and --only")
    if workflow_file is None and (code_dir or env):
        raise InvalidRequestError("--dir and --env require --with FILE; otherwise the run keeps its code and values")
    if watch and len(set(runs)) > 1:
        raise InvalidRequestError("--watch follows one run; name only one, or use `warrener runs` to list them")
    if rescue_to is not None:
        if any((runs[1:], from_, only, cancel, fresh_items, workflow_file is not None, reason, watch)):
            raise InvalidRequestError("--rescue-to only writes the file of one run, and takes no other options")
        with open_client() as client:
            write_rescue_file(client, runs[0], rescue_to)
        return
    is_python = workflow_file is not None and is_python_workflow(workflow_file)
    if is_python and (code_dir or env):
        raise InvalidRequestError("--dir and --env do not apply to a Python workflow; omit them")
    workflow = (
        None if workflow_file is None or is_python else read_and_upload(workflow_file, code_dir, env, runs).definition
    )
    traced = _trace_for_runs(workflow_file, runs) if workflow_file and is_python else {}

    def send(client: Client, run: str) -> RunCommandResponse:
        return client.rerun(
            run,
            from_ or only or (),
            skip_downstream=bool(only),
            cancel=cancel,
            fresh_items=fresh_items,
            workflow=traced.get(run, workflow),
            reason=reason,
        )

    if watch:
        from warrener_services.cli.formatting.live_view import watch_run

        with open_client() as client:
            sent_at = now()
            run = send(client, runs[0])
            print_stderr(run.pending or f"Rerunning tasks of {run.id}.")
            raise typer.Exit(watch_run(client, run.id, as_json=as_json, output_since=sent_at))
    accepted, problems = _send_concurrently(send, runs)
    for problem in problems:
        print_error(problem)
    if as_json:
        print_json(accepted)
    else:
        for run in accepted:
            print_line(run.pending or f"Rerunning tasks of {run.id}. To follow it: warrener status {run.id} --watch")
    raise typer.Exit(2 if problems else 0)


def _trace_for_runs(file: str, runs: Sequence[str]) -> dict[str, dict[str, Json]]:
    """Trace a Python workflow with the parameters of each run, upload its code, and return the definitions by run."""
    from warrener.client.workflow_files import load_workflow_file, split_workflow_name

    (path, name), definitions = split_workflow_name(file), {}
    with open_client() as client:
        for run in runs:
            current = client.get_status(run, max_tasks=0)
            loaded = load_workflow_file(path, name or current.workflow, read_params=lambda _: current.params)  # noqa: B023
            if loaded.package is not None:
                client.upload_package(loaded.package, project=current.project)
            definitions[run] = loaded.definition.definition
    return definitions


def _send_concurrently(
    send: Callable[[Client, str], RunCommandResponse], runs: Sequence[str]
) -> tuple[list[RunCommandResponse], list[InvalidRequestError]]:
    """Call `send` for each run, and return the responses and the errors of the requests that were rejected.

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
