"""Explains where a file comes from, and whether it is out of date, for `warrener why FILE`.

The checks are those of other commands. That of `rerun` compares what the tasks behind the file have read with the
current files, and a dry run finds what an edit of the workflow, or a new item, would change.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any

from pydantic import Field

from warrener.api.run_files import FileOriginView
from warrener.api.runs import DryRunView, RunView
from warrener.api.workflows import WorkflowDetailView
from warrener.client.sync_client import Client
from warrener.core.errors import NotFoundError, WarrenerError
from warrener.files.delivery import find_publisher
from warrener.local.run_summary import format_command_lines, read_command
from warrener.model.ids import get_creation_key
from warrener.model.task_queues import LOCAL_TARGET
from warrener.workflows.loader import load_workflow
from warrener_services.cli.formatting.result_params import ResultParams, describe_params
from warrener_services.cli.input_parsing import read_workflow

_RUN_DIRECTORY_PATTERN = re.compile(r"/runs/(?:[^/]+/)??([0-9a-z]{16})/(.+)")
_MAX_SEARCHED_RUNS = 20
_MAX_LISTED_INPUTS = 20


class FileExplanation(ResultParams):
    """The origin and the state of a file.

    Attributes:
        path: Its path among the files of `run`.
        cached_from: The run that computed it, if that is another one.
        touched_by: See `FileOriginView`.
        command: The lines of the task's command.
        inputs: See `FileOriginView`.
        is_edited: Whether the file on the disk is missing, or differs from what the task wrote.
        changes: Why it is out of date.
        unchecked: Why it may be out of date in other ways.
    """

    path: str
    run: str
    workflow: str
    task: str
    cached_from: str | None
    touched_by: str | None
    command: list[str]
    inputs: dict[str, str | None]
    is_edited: bool
    changes: list[str] = Field(default=[])
    unchecked: list[str] = Field(default=[])

    def format_lines(self) -> Iterator[str]:
        cached = f" (cached from run {self.cached_from})" if self.cached_from else ""
        if self.touched_by is None:
            yield f"{self.path} was made by the task {self.task} in run {self.run} of {self.workflow}{cached}."
        else:
            yield f"{self.path} is an output of the task {self.task} in run {self.run} of {self.workflow}."
            yield f"It was accepted by --touch in run {self.touched_by}, and not computed with this command and inputs."
        yield from format_command_lines(self.command)
        yield "Inputs:" if self.inputs else "Inputs: none"
        for path, task in islice(self.inputs.items(), _MAX_LISTED_INPUTS):
            yield f"  {path} (from {task})" if task else f"  {path}"
        if len(self.inputs) > _MAX_LISTED_INPUTS:
            yield f"  … and {len(self.inputs) - _MAX_LISTED_INPUTS:,} more; --json lists all"
        yield from self.format_param_lines()
        if self.is_edited:
            yield "It has been edited or deleted since."
        yield from (f"It is out of date: {change}." for change in self.changes)
        yield from (f"Not checked: {reason}." for reason in self.unchecked)
        if not (self.is_edited or self.changes):
            scope = " for the parameters of its run" if self.changed_params else ""
            yield "No other change was found." if self.unchecked else f"It is up to date{scope}."


def explain_file(client: Client, name: str) -> FileExplanation:
    """Explain a published file, a file in a run directory, or else the newest output with this path.

    Raises:
        NotFoundError: If no task is known to have written it.
    """
    file = Path(os.path.abspath(name))  # noqa: PTH100 - a published link must not be followed
    in_view = _RUN_DIRECTORY_PATTERN.search(os.path.realpath(file))
    published = find_publisher(file, {*file.parents, Path.cwd(), *Path.cwd().parents})
    place = published or (in_view and in_view.groups())
    run: RunView
    if published:
        path = published[1]
        run, origin = _find_in_chain(client, published[0], path, _hash_file(file))
    elif place:
        run = client.get_status(place[0], max_tasks=0)
        path = place[1]
        origin = client.get_file_origin(run.id, path)
    elif newest := _find_newest(client, path := os.path.normpath(name)):
        run, origin = newest
    elif file.is_dir():
        raise NotFoundError(f"{name} is a directory that no task has as an output; name one of its files")
    else:
        raise NotFoundError(
            f"{name} is not a published file, or an output of one of the last {_MAX_SEARCHED_RUNS} runs"
        )
    task = client.get_task(run.id, origin.task)
    found = FileExplanation(
        path=path, run=run.id, workflow=run.workflow, task=task.name, cached_from=task.cached_from,
        command=read_command(client, task), inputs=origin.inputs, touched_by=origin.touched_by,
        is_edited=bool(place or file.exists()) and _hash_file(file) != origin.digest,
    )  # fmt: skip
    try:
        stored = client.get_workflow(run.workflow, project=run.project, source_run=run.id, large_definition=True)
        workflow_file = _find_workflow_file(client, stored)
        directory = file.parents[len(Path(path).parts) - 1] if published else None
        _add_params(client, stored, workflow_file, directory, found)
        if changes := client.check_inputs(run.id, origin.lineage):
            found.changes.append(changes)
        elif place and (newest := _find_newest(client, path, run)) and newest[1].digest != origin.digest:
            found.changes.append(f"the later run {newest[0].id} has made another version")
        elif workflow_file is None:
            found.unchecked.append("edits to the workflow itself, which `warrener run --dry-run` shows")
        else:
            _check_workflow(client, run, stored, workflow_file, found)
    except WarrenerError as error:
        found.unchecked.append(str(error))
    return found


def _find_in_chain(client: Client, first_run: str, path: str, digest: str | None) -> tuple[RunView, FileOriginView]:
    """Return the latest run of a chain that has a file with this digest, or else the latest that has the file at all.

    The record of a published file names only the first run of the chain.
    """
    first = client.get_status(first_run, max_tasks=0)
    found: list[tuple[RunView, FileOriginView]] = []
    for run in reversed(first.chain):
        with suppress(NotFoundError):
            origin = client.get_file_origin(run.id, path)
            if origin.digest == digest:
                return run, origin
            found.append((run, origin))
    return found[0] if found else (first, client.get_file_origin(first.id, path))


def _find_newest(client: Client, path: str, like: RunView | None = None) -> tuple[RunView, FileOriginView] | None:
    """Return the newest run that has a file, or the newest one with the workflow and the parameters of `like`.

    As in publishing, the runs of a chain rank by the first one.
    """
    workflow = None if like is None else like.workflow
    params = None if like is None else client.get_status(like.id, max_tasks=0).params
    runs = client.list_runs(workflow=workflow, limit=_MAX_SEARCHED_RUNS, continued=True).runs
    for run in sorted(runs, key=lambda run: get_creation_key(run.first_run or run.id), reverse=True):
        with suppress(NotFoundError):
            origin = client.get_file_origin(run.id, path)
            if like is None or client.get_status(run.id, max_tasks=0).params == params:
                return run, origin
    return None


def _hash_file(path: Path) -> str | None:
    with suppress(OSError), path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
    return None


def _find_workflow_file(client: Client, stored: WorkflowDetailView) -> Path | None:
    """Return the YAML file of a workflow, if its directory is on this host and has exactly one."""
    definition = stored.definition or {}
    is_own = client._connection.is_local  # noqa: SLF001
    header = re.compile(rf"""^workflow: *["']?{re.escape(stored.name)}["']?\s""", re.MULTILINE)
    candidates = Path(definition["directory"]).glob("*.y*ml") if is_own and definition.get("directory") else ()
    files = [path for path in candidates if path.is_file() and header.search(path.read_text(errors="replace"))]
    return files[0] if len(files) == 1 else None


def _add_params(
    client: Client, stored: WorkflowDetailView, file: Path | None, directory: Path | None, found: FileExplanation
) -> None:
    """Compare the parameters of a file's run with the defaults in the workflow's `file`, and with the other results."""
    current = None
    with suppress(WarrenerError):  # The defaults of the run stand for those of a file that has become invalid.
        current = load_workflow(file).definition if file else None
    params = describe_params(
        client,
        client.get_status(found.run, max_tasks=0),
        fields=stored.definition,
        current=current,
        directory=directory,
        path=found.path,
        workflow_file=os.path.relpath(file) if file else "FILE",
    )
    found.changed_params = params.changed_params
    found.mixture = params.mixture


def _check_workflow(
    client: Client, run: RunView, stored: WorkflowDetailView, file: Path, found: FileExplanation
) -> None:
    """Add what a dry run of the workflow's current YAML file says about the task, with the parameters of its run."""
    definition = stored.definition or {}
    pairs = [f"{param.name}={param.value}" for param in stored.params if param.value is not None]
    workflow = read_workflow(str(file), None, definition.get("values_for"), pairs, (), is_remote=bool(run.target))
    current = client.upload_workflow(workflow, project=run.project, target=run.target or LOCAL_TARGET)
    options: dict[str, Any] = {
        "project": run.project,
        "target": run.target or LOCAL_TARGET,
        "logical_time": run.logical_time,
    }
    _add_prediction(client.dry_run(current, workflow.params, **options), file.name, found)


def _add_prediction(dry_run: DryRunView, workflow_file: str, found: FileExplanation) -> None:
    """Add what a dry run says about the task that has made a file, and what that assumes."""
    tasks = {task.name: task for task in dry_run.tasks}
    map_name, bracket, _ = found.task.partition("[")
    task = tasks.get(found.task) or tasks.get(map_name)
    other_item = next((one for one in dry_run.tasks if bracket and one.name.startswith(f"{map_name}[")), None)
    assumed = related.assumed_tables if (related := task or other_item) else ()
    found.unchecked += (
        f"whether {table.task}, which may run again, writes the same {table.path} as in its last run; this assumes so"
        for table in dry_run.assumed_tables
        if table.path in assumed
    )
    if task is None:
        if other_item is not None:
            found.changes.append(
                f"a new run would not make it, because {found.task} is no longer an item of {map_name}"
            )
        else:
            found.unchecked.append(f"edits to {workflow_file}, which no longer has the task {found.task}")
    elif task.action != "cached":
        while task.depends_on in tasks:
            task = tasks.pop(task.depends_on)
        if task.action == "unknown":
            found.unchecked.append(f"whether {task.name} would run again ({task.reason})")
        else:
            found.changes.append(f"a new run would {task.action} {task.name} ({task.reason})")
