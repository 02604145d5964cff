"""Runs a workflow to its end, as `warrener run` and `my_workflow.run()` do."""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import threading
import warnings
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from typing import Any, NamedTuple, TextIO

from warrener.api.descriptions.pilots import MIN_SHORT_JOBS, format_pilot_hint, is_short_job
from warrener.api.runs import DryRunView
from warrener.client.overrides import add_overrides, warn_of_unused
from warrener.client.remote.locations import remember_run
from warrener.client.sync_client import Client
from warrener.client.workflow_files import LoadedWorkflow
from warrener.config.config_file import list_search_directories, load_configuration
from warrener.config.settings import Settings
from warrener.config.state_directory import MIN_FREE_BYTES, STATE_DIR_NAME, StateDirectoryLostError, find_project_state
from warrener.core.errors import InvalidWorkflowError
from warrener.local.embedded import Connection, connect
from warrener.local.in_place_runs import receive_results
from warrener.local.published_files import download_results
from warrener.local.resuming import RunStarter, StartedRun, is_interrupted
from warrener.local.run_progress.follower import RunFollower
from warrener.local.run_progress.updates import ProgressCallback
from warrener.local.run_summary import RunSummary, list_all_tasks, summarize_run
from warrener.local.ui_links import describe_run_page
from warrener.model.ids import RunId
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import LOCAL_TARGET
from warrener.model.task_states import TaskState
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.spec.overrides import OVERRIDES_FIELD


@dataclass(frozen=True)
class FinishedRun:
    """A run that has ended, and the connection to its server, which is still open."""

    connection: Connection
    summary: RunSummary
    command_prefix: str = ""
    """The result of `_format_command_prefix`."""

    @property
    def client(self) -> Client:
        return self.connection.client

    @property
    def id(self) -> str:
        return self.summary.run.id

    @property
    def ui_hint(self) -> str:
        """Says how to see the run in a browser if its server stops by itself, and is otherwise empty."""
        if self.connection.location is None and not self.connection.is_embedded:
            return ""
        return f"To see it in a browser: {self.command_prefix}warrener ui {self.id}"


class DetachedRun(NamedTuple):
    """A run that continues without its command, and the result of `_format_command_prefix` for it."""

    run: StartedRun
    command_prefix: str


def _format_command_prefix(connection: Connection, workflow: LoadedWorkflow) -> str:
    """Return `cd DIRECTORY && ` if commands in the current directory would not find a run, and else an empty string."""
    state = connection.state_dir
    if connection.location is not None:
        project = workflow.project or workflow.directory
        is_elsewhere = project.resolve() not in list_search_directories(None)
    elif state is not None and connection.is_embedded:
        project = state.parent
        is_elsewhere = state.name == STATE_DIR_NAME and state != find_project_state()
    else:
        return ""
    try:
        path = os.path.relpath(project)
    except FileNotFoundError:  # The working directory was deleted.
        path = str(project)
    return f"cd {shlex.quote(path)} && " if is_elsewhere else ""


@contextmanager
def run_to_end(
    workflow: LoadedWorkflow,
    *,
    jobs: int | None = None,
    force: bool = False,
    on_progress: ProgressCallback | None = None,
    show_output: bool = True,
    link_stream: TextIO | None = None,
    **options: Any,
) -> Iterator[FinishedRun]:
    """Run a workflow until it has ended, on the configured, running or embedded server.

    An unfinished run of the same definition and parameters is continued instead of starting a new one.
    Ctrl-C, SIGTERM and SIGHUP stop the run's tasks, unless it is detached or another command is following it.
    On another host, only Ctrl-C does so, because closing a laptop must not stop a run.

    Args:
        workflow: The workflow with its code and parameters.
        jobs: The maximum number of tasks that run at once. By default, only the workers' slots limit it.
        force: Whether to start a new run in any case, and to run the tasks whose results are cached.
        on_progress: Receives updates while the run is active. `ProgressPrinter()` prints them to standard error.
        show_output: Whether the updates include what the tasks print.
        link_stream: The stream to which `on_progress` prints, if the updates are to link to the run's page. Only a
            terminal gets a login code.
        **options: `profile`, `target`, `batch_options`, `pilots` and `on` for `connect`, and further arguments for
            `Client.submit`, such as `priority` and `tags`. The latter apply only to a new run. `choose` is for
            `Client.rerun`, if an interrupted run is resumed. `stops_early=False` starts even a run that must fail.

    Yields:
        The finished run. An embedded server stays up until the context ends, so that results can be fetched.

    Raises:
        InvalidWorkflowError: If the parameters are invalid, the server rejects the workflow, or a dry run foresees
            that the run must fail.
        UnavailableError: If the server cannot be reached at first. Later outages are waited out.
        KeyboardInterrupt: After one of the signals, once the tasks have stopped.
    """
    workflow, connect_options = _prepare(workflow, options)
    with connect(workflow.project or workflow.directory, **connect_options, slots=jobs) as connection:
        follower = _create_follower(connection, on_progress, show_output=show_output)
        is_remote = connection.location is not None
        signals = nullcontext() if is_remote else _interrupt_on_signals()
        with _create_starter(connection, follower, workflow, options) as starter, signals:
            start = partial(starter.start, jobs=jobs, force=force, detach=is_remote)
            if not connection.is_embedded:  # A server that is down from the start is an error, not an outage.
                connection.client.list_runs(limit=1)
            run: StartedRun | None = None
            try:
                while True:
                    started_at = datetime.now(UTC)
                    run = follower.retry(start)
                    remember_run(workflow.project or workflow.directory, run.id, connection.location)
                    follower.retry(partial(connection.supply_env, run.id))
                    _notify_of_page(follower, run, None if connection.location else link_stream)
                    # An earlier command may have requested the run's cancellation just before this one took it over.
                    detail = follower.follow(run.id, output_since=None if run.is_new else started_at)
                    if not is_interrupted(detail):
                        break
                download = partial(download_results, connection.client, workflow.directory, follower.notify)
                summary = follower.retry(partial(summarize_run, connection.client, run.id, download, detail))
            except StateDirectoryLostError:
                raise  # The run has stopped with its server, and taking its locks would recreate the directory.
            except BaseException as error:
                if is_remote and isinstance(error, KeyboardInterrupt):
                    starter.adopt_new_run()
                if run is not None or isinstance(error, KeyboardInterrupt):
                    starter.stop(partial(_notify_if_possible, follower))
                raise
            starter.finish(run)
        receive = partial(receive_results, connection.client, summary, follower.notify, options.get("choose", ()))
        summary = follower.retry(
            partial(receive, workflow.project or workflow.directory, definition=workflow.definition)
        )
        if workflow.function and (overrides := workflow.definition.definition.get(OVERRIDES_FIELD)):
            calls = follower.retry(partial(list_all_tasks, connection.client, run.id))
            warn_of_unused(
                overrides, [call.name for call in calls if call.is_dynamic and call.kind == "job"], are_calls=True
            )
        if connection.suggests_pilots and summary.counts["ran"] >= MIN_SHORT_JOBS:
            _suggest_pilots(follower, run.id, is_python=workflow.function is not None)
        yield FinishedRun(connection, summary, _format_command_prefix(connection, workflow))


def start_detached(
    workflow: LoadedWorkflow,
    *,
    jobs: int | None = None,
    force: bool = False,
    on_progress: ProgressCallback | None = None,
    link_stream: TextIO | None = None,
    **options: Any,
) -> DetachedRun:
    """Start or resume a run like `run_to_end`, but return at once. An embedded server stays up for the run."""
    workflow, connect_options = _prepare(workflow, options)
    with connect(workflow.project or workflow.directory, **connect_options, slots=jobs) as connection:
        follower = _create_follower(connection, on_progress)
        with _create_starter(connection, follower, workflow, options) as starter:
            run = starter.start(jobs=jobs, force=force, detach=True)
        remember_run(workflow.project or workflow.directory, run.id, connection.location)
        connection.supply_env(run.id)
        connection.keep_running()
        _notify_of_page(follower, run, None if connection.location else link_stream)
        return DetachedRun(run, _format_command_prefix(connection, workflow))


def preview_run(workflow: LoadedWorkflow, **options: Any) -> DryRunView:
    """Return which tasks a new run would execute, and why. The `options` are for `connect` and `Client.dry_run`."""
    workflow, connect_options = _prepare(workflow, options)
    with connect(workflow.project or workflow.directory, **connect_options, read_only=True) as connection:
        _reject_other_targets(workflow, connection)
        definition = connection.client.upload_workflow(
            workflow, project=options.get("project"), target=connection.target, choose=options.pop("choose", ())
        )
        options.setdefault("check_inputs", connection.check_inputs)
        predict = partial(connection.client.dry_run, definition, workflow.params, target=connection.target, **options)
        if workflow.function is None:
            return predict()
        from warrener.local.dry_runs import preview_calls

        if connection.location is not None and connection.location.host:
            warnings.warn(
                "a dry run executes the workflow function on this machine, so it misses the calls that depend on "
                f"files on {connection.location.host}",
                stacklevel=1,
            )
        get_state = partial(
            connection.client.get_workflow_state, workflow.definition.name, project=options.get("project")
        )
        return preview_calls(workflow, lambda calls: predict(calls=calls), lambda: get_state().value)


def _prepare(workflow: LoadedWorkflow, options: dict[str, Any]) -> tuple[LoadedWorkflow, dict[str, Any]]:
    """Return the checked workflow with its overrides, and the arguments for `connect`, which leave `options`."""
    connect_options = {name: options.pop(name, None) for name in ("profile", "target", "batch_options", "pilots", "on")}
    workflow = add_overrides(
        workflow, load_configuration(workflow.project or workflow.directory, connect_options["profile"])
    )
    # Invalid parameters are reported before a server starts.
    workflow.definition.plan(workflow.params, run=RunAttributes(RunId("0" * 16), "local", options.get("logical_time")))
    return workflow, connect_options


def _suggest_pilots(follower: RunFollower, run: str, *, is_python: bool) -> None:
    """Suggest pilots if many of the first tasks of a finished run were short jobs."""
    page = follower.retry(partial(follower.client.list_tasks, run, state=[TaskState.SUCCEEDED], limit=1_000))
    if sum(map(is_short_job, page.tasks)) >= MIN_SHORT_JOBS:
        follower.notify(format_pilot_hint("--pilots 4" + " or .options(pilots=4)" * is_python))


def _notify_of_page(follower: RunFollower, run: StartedRun, stream: TextIO | None) -> None:
    """Report the link to a run's page, if there is one."""
    lines = [] if stream is None else describe_run_page(follower.client, run.id, stream)
    for line in lines:
        follower.notify(line)


def _create_starter(
    connection: Connection, follower: RunFollower, workflow: LoadedWorkflow, options: dict[str, Any]
) -> RunStarter:
    _reject_other_targets(workflow, connection)
    if connection.has_server_job and workflow.function is not None:
        _warn_of_replays(workflow.function.function)
    workflow = _store_variables(connection, workflow, options.get("project"))
    state_dir = connection.state_dir or Settings.read().state
    options = options | {"target": connection.target}
    choose = options.pop("choose", ())
    goes_on = workflow.definition.definition.get("on_failure") == "continue"  # Its author wants what can be computed.
    stops_early = options.pop("stops_early", True) and not goes_on
    return RunStarter(
        follower,
        workflow,
        state_dir,
        {"check_inputs": connection.check_inputs} | options,
        is_target_chosen=connection.is_target_chosen,
        target_description=connection.target_description,
        host=connection.location.host if connection.location else "",
        supply_env=connection.supply_env,
        choose=choose,
        stops_early=stops_early,
    )


def _warn_of_replays(function: Callable[..., Any]) -> None:
    from warrener.packaging.user_code import list_replay_warnings

    if problems := list_replay_warnings(function, with_effects=True):
        heading = "with `server_job`, each handover of the server replays the workflow function, which may fail the run"
        warnings.warn("\n  ".join([f"{heading}:", *problems]), stacklevel=1)


def _store_variables(connection: Connection, workflow: LoadedWorkflow, project: str | None) -> LoadedWorkflow:
    """Put the caller's values into the store of the user's own server, and return a workflow that uploads the rest."""
    package = workflow.package
    if package is None or not package.variables or connection.site is None:
        return workflow
    from warrener.files.workspace import open_store

    store = open_store(connection.site, project or connection.client.get_identity().project)
    # A cleanup keeps the values only if it finds their manifest, and no worker has fetched that while the run waits.
    store.add_missing({**package.variables, package.digest: package.manifest_bytes})
    return replace(workflow, package=replace(package, are_variables_stored=True))


def _reject_local_tasks(workflow: LoadedWorkflow, host: str) -> None:
    """Raise `InvalidWorkflowError` if a task asks for the user's machine, which a server on `host` cannot use."""
    fields = [f"{line}: target" for line in workflow.local_tasks]
    for task in workflow.definition.task_templates:
        is_job = task.kind == TaskKind.JOB and not task.policy.is_workflow_function
        if is_job and task.spec.get("template", task.spec).get("target") == LOCAL_TARGET:
            fields.append(f"tasks.{task.name}.target")
    if fields:
        problem = (
            f"`local` asks for your own machine, but with --on, the whole run is on {host}. Remove it, or use "
            f"--target slurm+ssh://{host} instead of --on"
        )
        raise InvalidWorkflowError([f"{field}: {problem}" for field in fields])


def _reject_other_targets(workflow: LoadedWorkflow, connection: Connection) -> None:
    """Raise `InvalidWorkflowError` if a task would wait forever, because no worker can join an embedded server."""
    if not connection.is_embedded and connection.location is None:
        return
    if connection.location is not None and connection.location.host:
        _reject_local_tasks(workflow, connection.location.host)
    for task in workflow.definition.task_templates:
        kind, _, name = task.scheduling_key.task_queue.partition(".")
        if kind in (TaskKind.JOB, TaskKind.ENV) and name not in ("", LOCAL_TARGET, connection.target):
            message = (
                f"tasks.{task.name}.target: there is no target '{name}'. Remove this field to use the target of "
                f'--target, or set `target` and `target_name = "{name}"` in warrener.toml'
            )
            raise InvalidWorkflowError([message])


def _create_follower(
    connection: Connection, on_progress: ProgressCallback | None, *, show_output: bool = True
) -> RunFollower:
    return RunFollower(
        connection.client, on_progress, show_output=show_output, check_server=partial(_check_disk, connection)
    )


def _check_disk(connection: Connection) -> str:
    """Return a message if a local server cannot work because its disk is full, and otherwise an empty string."""
    with suppress(OSError):
        if connection.state_dir is not None and shutil.disk_usage(connection.state_dir).free < MIN_FREE_BYTES:
            return f"The disk that holds {connection.state_dir} is full. The run continues once there is space."
    return ""


def _notify_if_possible(follower: RunFollower, message: str) -> None:
    with suppress(OSError, SystemExit):  # The terminal or pipe is closed. Rich exits in that case.
        follower.notify(message)


@contextmanager
def _interrupt_on_signals() -> Iterator[None]:
    """Treat the first SIGTERM or SIGHUP like Ctrl-C, unless the program handles or ignores that signal itself."""
    has_interrupted = False

    def interrupt(number: int, _: object) -> None:
        nonlocal has_interrupted
        # Closing a terminal can send SIGHUP twice, which must not count as a second Ctrl-C.
        if not (has_interrupted and number == signal.SIGHUP):
            has_interrupted = True
            raise KeyboardInterrupt

    with ExitStack() as handlers:
        for number in (signal.SIGTERM, signal.SIGHUP):
            if threading.current_thread() is threading.main_thread() and signal.getsignal(number) == signal.SIG_DFL:
                handlers.callback(signal.signal, number, signal.signal(number, interrupt))
        yield
