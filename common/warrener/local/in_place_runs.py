"""Works out which results were requested of a run that has worked in place on an SSH host, and brings them back."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from warrener.client.remote.locations import find_project
from warrener.core.errors import Choice, ChoiceRequiredError, ConflictError, NotFoundError
from warrener.core.shell_and_paths import is_url, normalize_path
from warrener.files.patterns import PathPatterns, is_selected
from warrener.local.published_files import list_published_files
from warrener.model.run_states import RunState
from warrener.model.task_kinds import PUBLISH_TASK_NAME, TaskKind

if TYPE_CHECKING:
    from warrener.api.runs import RunDetailView, RunView
    from warrener.api.workflows import WorkflowDetailView
    from warrener.client.in_place.synchronization import Synchronization
    from warrener.client.sync_client import Client
    from warrener.local.run_summary import RunSummary
    from warrener.workflows.planning.definition import WorkflowDefinition


class InPlaceRun(NamedTuple):
    """Where a run in place works.

    Attributes:
        workflow: Its workflow, as the server has it.
        remote_project: The project's directory on the host.
        directory: The workflow's directory, relative to the project.
        project: The project's directory on this machine, if the command was given there.
    """

    workflow: WorkflowDetailView
    remote_project: str
    directory: str
    project: Path | None


def find_in_place_run(client: Client, run: RunView, project: Path | None) -> InPlaceRun | None:
    """Return where a run works, if that is the project's directory on another host.

    `project`, or else the nearest one, counts only if it has exchanged files with that directory.
    """
    remote = client._connection.remote  # noqa: SLF001 - this module is part of the client
    if remote is None or not remote.location.host:
        return None
    from warrener.client.in_place.definitions import find_relative_directory
    from warrener.client.in_place.synchronization import is_synchronized

    view = client.get_workflow(run.workflow, project=run.project, source_run=run.id)
    if (directory := find_relative_directory(view.directory, remote.get_directory())) is None:
        return None
    project = project or find_project(None)
    is_own = project is not None and is_synchronized(remote, project)
    return InPlaceRun(view, remote.get_directory(), directory, project.resolve() if project and is_own else None)


def send_changes(
    client: Client,
    run: RunDetailView,
    choose: Sequence[str],
    notify: Callable[[str], None],
    project: Path | None = None,
) -> None:
    """Send what has changed in the project of a run that is about to be continued, if it has worked in place."""
    found = find_in_place_run(client, run, project)
    if found is None or found.project is None:
        return
    from warrener.packaging.uploads import list_declared_files

    def list_declared() -> list[str]:
        paths = list_declared_files(_load_definition(client, run, found), [run.params], {})
        return [posixpath.normpath(posixpath.join(found.directory, path)) for path in paths]

    client._synchronize(  # noqa: SLF001 - this module is part of the client
        found.project, lambda files: files.plan_sending(list_declared), choose=choose, on_progress=notify
    )


def receive_results(
    client: Client,
    summary: RunSummary,
    notify: Callable[[str], None],
    choose: Sequence[str] = (),
    project: Path | None = None,
    *,
    definition: WorkflowDefinition | None = None,
) -> RunSummary:
    """Bring back the requested results of a finished run, if it has worked in place, and return its summary with them.

    Args:
        client: The connection to the server.
        summary: The summary of the run.
        notify: Receives messages for the user.
        choose: The values of `--choose`.
        project: The project's directory on this machine. The default is the nearest one.
        definition: The run's workflow, if this command has loaded it.

    Raises:
        ConflictError: If a result has changed on both sides, or cannot be written.
    """
    run = summary.run
    found = find_in_place_run(client, run, project)
    if found is None:
        return summary
    definition = definition or _load_definition(client, run, found)
    requested, directories = _list_requested(client, run, found, definition, notify)
    logs = _list_logs(definition, run, found) if run.state == RunState.FAILED else []
    if not requested and not logs:
        return summary
    command = ["warrener", "status", run.id, "--watch"]
    if (project := found.project) is None:
        notify(
            f"The results stay on the host. To get them, use `{' '.join(command)}` in the project that sent its files."
        )
        return summary

    def plan(files: Synchronization) -> Synchronization:
        files.plan_receiving(requested, directories, logs)
        return files

    try:
        files = client._synchronize(project, plan, choose=choose, on_progress=notify)  # noqa: SLF001
    except ChoiceRequiredError as error:  # Repeating the user's own command could start another run.
        choices = [Choice.build(one.label, command, one.choose, ()) for one in error.choices]
        raise ConflictError(str(ChoiceRequiredError(f"run {run.id} has ended, but {error.cause}", choices))) from None
    except ConflictError as error:
        raise ConflictError(f"run {run.id} has ended, but {error}: {' '.join(command)}") from error
    if files.absent:
        from warrener.files.workspace import format_names

        notify(f"warning: these results are no longer on the host: {format_names(files.absent)}")
    if summary.published and not directories:  # They were published outside the project, and stay there.
        return summary
    return replace(summary, published=[str(project / name) for name in files.received], results_host="")


def _load_definition(client: Client, run: RunView, found: InPlaceRun) -> WorkflowDefinition:
    from warrener.workflows.planning.definition import WorkflowDefinition

    view = found.workflow
    if view.definition is None:
        view = client.get_workflow(run.workflow, project=run.project, source_run=run.id, large_definition=True)
    return WorkflowDefinition.parse(view.definition)


def _list_requested(
    client: Client,
    run: RunDetailView,
    found: InPlaceRun,
    definition: WorkflowDefinition,
    notify: Callable[[str], None],
) -> tuple[list[str], list[str]]:
    """Return the requested results, and the directory of `publish` if it is among them, relative to the project."""
    from warrener.client.in_place.definitions import find_relative_directory
    from warrener.client.workflow_files import has_driver
    from warrener.files.workspace import format_names

    fields = definition.definition
    if fields.get("selection", {}).get("touch"):
        return [], []
    files = _RunFiles(client, run.id)
    names = _list_reported(client, run) if has_driver(fields) else []
    paths = list[str]()
    directories = list[str]()
    private = list[str]()
    if (published := list_published_files(client, run.id)) is not None and not is_url(published.directory):
        results = [posixpath.relpath(path, published.directory) for path in published.paths]
        if published.omitted:
            patterns = client.get_task_inputs(run.id, PUBLISH_TASK_NAME).spec["publish"]["files"]
            results = [path for pattern in patterns for path in files.match(pattern)]
        if (to := find_relative_directory(published.directory, found.remote_project)) is not None:
            paths += (posixpath.join(to, name) for name in results)
            directories.append(to)
        if "selection" in fields:  # The user has named these, so they come back as they are.
            written = [pattern for job in _iter_jobs(definition, run) if job.is_in_project for pattern in job.outputs]
            names += (name for name in results if any(is_selected(name, pattern) for pattern in written))
    elif fields.get("publish") and run.state == RunState.FAILED and published is None:
        patterns = client.get_task_inputs(run.id, PUBLISH_TASK_NAME).spec["publish"]["files"]
        for job in _iter_jobs(definition, run):  # Nothing is published, so they come back where their jobs put them.
            outputs = (path for pattern in job.outputs for path in files.match(pattern))
            wanted = filter(PathPatterns(map(normalize_path, patterns)).overlaps, outputs)
            (names if job.is_in_project else private).extend(wanted)
    elif not fields.get("publish"):
        for job in _iter_jobs(definition, run):
            outputs = (path for pattern in job.outputs for path in files.match(pattern))
            final = (path for path in outputs if not any(is_selected(path, pattern) for pattern in job.consumed))
            (names if job.is_in_project else private).extend(final)
    if private:
        advice = "Use" if fields.get("publish") else "Add it to `publish`, or use"
        notify(
            f"Not brought back, because it was made in a private directory: {format_names(private)}. "
            f"{advice} `warrener runs download {run.id} PATH`."
        )
    paths += (posixpath.join(found.directory, name) for name in names)
    return sorted({*map(posixpath.normpath, paths)}), directories


def _list_logs(definition: WorkflowDefinition, run: RunDetailView, found: InPlaceRun) -> list[str]:
    """Return the patterns of the field `log` of the jobs in the project, relative to the project."""
    logs = (pattern for job in _iter_jobs(definition, run) if job.is_in_project for pattern in job.logs)
    return [posixpath.normpath(posixpath.join(found.directory, pattern)) for pattern in logs]


def _list_reported(client: Client, run: RunDetailView) -> list[str]:
    """Return the paths that a workflow function has reported, as a Snakefile's does.

    It either returns `{"results": [PATH, ...]}`, or raises an exception with the attribute `finished_results`.
    """
    from warrener.local.results import load_run_exception, load_run_result

    results = None
    if run.state == RunState.SUCCEEDED:
        value = load_run_result(client, run.id)
        results = value.get("results") if isinstance(value, dict) else None
    elif run.state == RunState.FAILED:
        results = getattr(load_run_exception(client, run.id), "finished_results", None)
    return [str(path) for path in results if isinstance(path, str | Path)] if isinstance(results, list) else []


class _Job(NamedTuple):
    """The patterns of a job's outputs, of those that are temporary or that the tasks after it read, and of its logs."""

    outputs: list[str]
    consumed: list[str]
    logs: list[str]
    is_in_project: bool


def _iter_jobs(definition: WorkflowDefinition, run: RunDetailView) -> Iterator[_Job]:
    from warrener.workflows.planning.item_paths import ItemPath
    from warrener.workflows.planning.plan import RunAttributes
    from warrener.workflows.spec.job_files import list_paths

    plan = definition.plan(run.params, run=RunAttributes(run.first_run or run.id, run.owner, run.logical_time))
    templates = definition.task_templates

    def render(n: int, field: str) -> list[str]:
        texts = list_paths(templates[n].spec.get(field))
        return [normalize_path(path) for text in texts for path in ItemPath(text, {"params": plan.params}).render({})]

    read: dict[int, list[str]] = {}
    for task in plan.tasks:
        inputs = render(task.n, "inputs")
        for n in {*task.needs, *task.file_needs}:
            read.setdefault(n, []).extend(inputs)
    for task in templates:
        if task.kind is TaskKind.JOB:
            consumed = [*read.get(task.n, ()), *render(task.n, "temporary")]
            yield _Job(
                render(task.n, "outputs"), consumed, render(task.n, "log"), task.spec.get("workdir") == "project"
            )


class _RunFiles:
    """Finds paths among the outputs of a run. A pattern alone would also match the data that lies beside them."""

    def __init__(self, client: Client, run: str) -> None:
        @cache
        def list_directory(path: str) -> dict[str, bool]:
            try:
                return {entry.name: entry.type == "directory" for entry in client.list_files(run, path)}
            except NotFoundError:
                return {}

        self._list_directory = list_directory

    def match(self, pattern: str) -> list[str]:
        matches = {"": True}
        for part in pattern.split("/"):
            matches = {
                posixpath.join(parent, name): is_directory
                for parent in matches
                if matches[parent]
                for name, is_directory in self._list_directory(parent).items()
                if is_selected(name, part)
            }
        return [*matches]
