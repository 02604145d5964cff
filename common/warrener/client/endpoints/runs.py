"""The client methods that submit, inspect and control runs, and the handle for one run."""

from __future__ import annotations

import json
import math
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Generic, Literal, Protocol, TypeVar

from warrener.api.runs import (
    BulkCommandResult,
    ChangedInputs,
    DeletedRunView,
    DryRunCall,
    DryRunView,
    RunCommandResponse,
    RunDetailView,
    RunRequest,
    RunResult,
    RunView,
    SubmitResponse,
    SubmittedRun,
)
from warrener.api.tables import MAX_ROWS, RowList, TableRow, render_fields
from warrener.api.tasks import (
    RunExplanationView,
    StatsView,
    TaskDependenciesView,
    TimedTaskList,
)
from warrener.client import api_models as api
from warrener.client.connection import GatewayConnection
from warrener.client.endpoints.base import warn_of_undeliverable
from warrener.client.endpoints.run_files import RunFileApi
from warrener.client.endpoints.run_queries import RunQueryApi, format_past_time
from warrener.client.endpoints.uploads import UploadApi
from warrener.client.requests import (
    LARGE_TIMEOUT_S,
    LONG_POLL_S,
    HttpRequest,
    as_dict,
    as_list,
    build_path,
    build_raw_submission,
    build_results_request,
    build_run_request,
    build_submission,
    is_python_workflow,
    load_definition,
    serialize_definition,
    serialize_run,
    validate_run_request,
)
from warrener.client.responses import build_run_error, parse_view
from warrener.core.errors import ForbiddenError, NotFoundError, UnavailableError
from warrener.formats.json_utils import Json
from warrener.model.ids import LAST_RUN_NAME
from warrener.model.run_states import RunState

if TYPE_CHECKING:
    from warrener.api.run_files import CleanupView, UsageReportView
    from warrener.client.requests import WorkflowSource

T = TypeVar("T")
RunHandle = TypeVar("RunHandle", bound=TableRow)
"""The handle for a run: `Run` for `Client`, and `AsyncRun` for `AsyncClient`."""


class _FoundRun(SubmittedRun):
    """A run that the client has not submitted, so that it does not know the definition."""


class HasRunId(Protocol):
    """An object with a run ID, such as the `Run` that a submission returns."""

    id: str


class RunApi(RunQueryApi, UploadApi, RunFileApi, ABC, Generic[RunHandle]):
    """The client methods for runs and their tasks."""

    async def submit(
        self,
        /,
        workflow: WorkflowSource,
        params: Mapping[str, Json] | None = None,
        *,
        key: str | None = None,
        owner: str | None = None,
        priority: int | None = None,
        logical_time: datetime | None = None,
        tags: Sequence[str] = (),
        note: str = "",
        force: bool = False,
        **extra: Any,
    ) -> RunHandle:
        """Submit one run of a workflow, and return when the run is committed.

        If the gateway is overloaded, this method waits and retries.

        Args:
            workflow: A `@workflow` function, the path of a YAML or Python file, or a definition as
                a mapping. The code of a Python workflow is uploaded, and so are the files that a workflow reads from
                its directory, if the workers cannot read that.
            params: The values of the workflow's parameters.
            key: An idempotency key. Submitting again with the same owner and key returns the same run.
            owner: The owner of the run. The default is the current user's name.
            priority: A priority from 0 to 9, where 9 starts first. It overrides the priority of every task.
            logical_time: The point in time that the run is about, such as the day whose data it processes.
            tags: Tags by which `list_runs` can find the run.
            note: A free-text note for users.
            force: Whether to run every task even if its result is cached. The new results replace the cached ones.
            **extra: Further fields of `RunRequest`: `task_class`, `project`, `strict`, `max_parallel`,
                `target`, `check_inputs`, `not_before` and `expires`.

        Returns:
            A handle for the run.

        Raises:
            InvalidWorkflowError: If the workflow or an argument is invalid.
            GatewayUnavailableError: If the gateway is unreachable.
            OverloadedError: If the gateway is still overloaded after `overload_timeout_s`.
        """
        self._connection.expect_workflow(submits=True)
        is_python = is_python_workflow(workflow)
        workflow, params = await self._prepare_run(workflow, params, extra.get("project"))
        run_request = build_run_request(
            params, key=key, priority=priority, logical_time=logical_time, tags=tags, note=note,
            force=force, **extra,
        )  # fmt: skip
        run_request = await self._encrypt_request(workflow, run_request)
        owner = owner or await self._find_run_owner()
        run = await self._submit_run(serialize_definition(workflow), owner, run_request)
        warn_of_undeliverable(run.note.splitlines())
        return self._create_handle(run, is_python=is_python)

    async def submit_many(
        self,
        workflow: WorkflowSource,
        runs: Sequence[RunRequest | Mapping[str, Any]],
        *,
        owner: str | None = None,
    ) -> list[RunHandle]:
        """Submit several runs of one workflow in one transaction, so that either all or none are accepted.

        Args:
            workflow: Anything that `submit` accepts.
            runs: One `RunRequest` per run, or a mapping of its fields such as `{"params": {"day": 1}, "key": "day-1"}`.
            owner: The owner of the runs. The default is the current user's name.

        Returns:
            A handle for each run, in the order of `runs`.

        Raises:
            InvalidWorkflowError: If the workflow or one of the runs is invalid.
        """
        self._connection.expect_workflow(submits=True)
        is_python = is_python_workflow(workflow)
        if is_python or isinstance(workflow, (str, Path)):
            source = workflow
            requests = [*map(validate_run_request, runs)]
            for project in {request.project for request in requests}:
                workflow = await self._prepare_file(source, [request.params for request in requests], project)
        runs = [await self._encrypt_request(workflow, validate_run_request(run)) for run in runs]
        owner = owner or await self._find_run_owner()
        response = await self._send(SubmitResponse, build_submission(workflow, owner=owner, runs=runs))
        warn_of_undeliverable(response.runs[0].note.splitlines())
        return RowList(self._create_handle(run, is_python=is_python) for run in response.runs)

    async def dry_run(
        self,
        /,
        workflow: WorkflowSource,
        params: Mapping[str, Json] | None = None,
        *,
        force: bool = False,
        owner: str | None = None,
        calls: Sequence[DryRunCall] = (),
        **extra: Any,
    ) -> DryRunView:
        """Return which tasks of a run would run and why, and which are cached. Nothing is run or stored.

        The arguments are the same as for `submit`. A job worker reads the input files, which can take a while if
        large ones have changed. For a Python workflow, the result covers only the given `calls` of its function;
        `warrener run --dry-run` finds these.

        Raises:
            InvalidWorkflowError: If the workflow or an argument is invalid.
            ConflictError: If the run is too large for a dry run.
        """
        self._connection.expect_workflow()
        workflow, params = await self._prepare_run(workflow, params, extra.get("project"))
        run_request = build_run_request(params, force=force, **extra)
        owner = owner or await self._find_run_owner()
        submission = build_submission(workflow, owner=owner, runs=[run_request])
        if calls:
            body = json.loads(submission.body) | {"calls": [call.model_dump() for call in calls]}
            submission = replace(submission, body=body)
        return await self._send(DryRunView, replace(submission, path="/dry-runs", timeout_s=LARGE_TIMEOUT_S))

    async def get_run(self, run: str) -> RunHandle:
        """Return a handle for an existing run, given its ID, a unique prefix of its ID, or `last`.

        Raises:
            NotFoundError: If no run matches.
            ConflictError: If several runs match the prefix.
        """
        found = await self.get_status(run, max_tasks=0)
        return self._create_handle(_FoundRun(id=found.id, key=found.key, new=False))

    async def get_deleted_run(self, run: str) -> DeletedRunView:
        """Return the workflow and the final state of a deleted run, given its full ID.

        Raises:
            NotFoundError: If nothing is known about such a run.
        """
        return await self._get(DeletedRunView, build_path("deleted-runs", run))

    async def get_params(self, run: str) -> dict[str, Json]:
        """Return the value of each of a run's parameters, including those that were left at their defaults."""
        return await self._get(dict[str, Json], build_path("runs", run, "params"))

    async def get_outputs(self, run: str) -> dict[str, Json]:
        """Return the outputs of a run's succeeded tasks, by task name."""
        return await self._get(dict[str, Json], build_path("runs", run, "outputs"))

    async def cancel(self, run: str, *, reason: str = "") -> RunView:
        """Request the cancellation of a run. The `reason` is shown on its cancelled tasks.

        Raises:
            ConflictError: If the run has already finished.
        """
        is_idempotent = run != LAST_RUN_NAME  # By the time of a retry, `last` may be another run.
        return await self._post(
            RunView, build_path("runs", run, "cancel"), idempotent=is_idempotent, reason=reason or None
        )

    async def cancel_many(
        self, runs: Sequence[str | HasRunId], *, reason: str = "", dry_run: bool = False
    ) -> list[BulkCommandResult]:
        """Cancel up to 10,000 runs in one request.

        Args:
            runs: The IDs of the runs, or the handles that `submit` returned.
            reason: The reason to show on the cancelled tasks.
            dry_run: Whether to only report what would happen.

        Returns:
            One result per run. Its `problem` field is set if the run could not be cancelled.
        """
        names = _get_run_ids(runs)
        body = {"runs": names, "name": self._owner, "reason": reason, "dry_run": dry_run}
        return await self._post(list[BulkCommandResult], "/runs/cancel", body, idempotent=LAST_RUN_NAME not in names)

    async def rerun_many(
        self, runs: Sequence[str | HasRunId], *, choose: Sequence[str] = (), reason: str = "", dry_run: bool = False
    ) -> list[BulkCommandResult]:
        """Rerun the failed and cancelled tasks of up to 10,000 runs in one request.

        Unlike `rerun`, this method does not wait for the schedulers. If one rejects a command, the run's audit log
        says why.

        Args:
            runs: The IDs of the runs, or the handles that `submit` returned.
            choose: The choices for all of the runs, as for `rerun`.
            reason: The reason to record in the audit logs of the runs.
            dry_run: Whether to only report what would happen.

        Returns:
            One result per run. Its `problem` field is set if the run has nothing to rerun, or needs one of `choices`.
        """
        body = {"runs": _get_run_ids(runs), "name": self._owner, "reason": reason, "dry_run": dry_run}
        body |= {"choose": as_list(choose)} if choose else {}
        return await self._post(list[BulkCommandResult], "/runs/rerun", body, idempotent=dry_run)

    async def rerun(
        self,
        run: str,
        tasks: Sequence[str] = (),
        *,
        skip_downstream: bool = False,
        workflow: WorkflowSource | None = None,
        params: Mapping[str, Json] | None = None,
        key: str | None = None,
        max_parallel: int | None = None,
        choose: Sequence[str] = (),
        variables: Mapping[str, str] | None = None,
        params_source: Mapping[str, Json] | None = None,
        reason: str = "",
    ) -> RunCommandResponse:
        """Start a linked run that continues a finished one, and return the new run.

        Succeeded tasks keep their results, unless their inputs have changed. `skip_downstream` omits that check. If the
        run has already been continued, the latest run of its chain is.

        Args:
            run: The ID of the run.
            tasks: The names of the tasks. The default is all failed and cancelled tasks.
            skip_downstream: Whether to rerun only these tasks, and not the tasks that depend on them.
            workflow: An edited definition.
            params: New values for some parameters. Mappings are merged, and all other values are kept.
            key: An idempotency key for the linked run.
            max_parallel: Replaces the `max_parallel` with which the earlier run was submitted.
            choose: What to do if there are two readings: `keep-work` or `repeat-work` after a cleanup, an upgrade or
                a change to an undeclared file, `old-config` or `new-config` after an edit of a configuration file, and
                `without-variables`.
            variables: Values for those variables of the run's local command that are no longer known.
            params_source: The files from which `params` were read, so that a later rerun notices an edit.
            reason: The reason to record in the run's audit log.

        Raises:
            ChoiceRequiredError: If there are two readings, and none was chosen. It lists the `choices`.
            ConflictError: If the run has not finished, or there is nothing to rerun.
        """
        from warrener.client.secret_params import encrypt_params, find_secret_params
        from warrener.workflows.param_layers import merge_params, update_params

        if workflow is not None and is_python_workflow(workflow):
            current = await self.get_status(run, max_tasks=0)
            run = current.id
            given = as_dict("params", params)
            workflow, params = await self._prepare_python(
                workflow,
                lambda declared: update_params(declared, current.params, given),
                current.project,
            )
        elif isinstance(workflow, (str, Path)):
            current = await self.get_status(run, max_tasks=0)
            param_sets = [merge_params(current.params, as_dict("params", params)), None]
            run = current.id
            workflow = await self._prepare_file(workflow, param_sets, current.project)
        if params and find_secret_params(as_dict("params", params)):
            current = await self.get_status(run, max_tasks=0)
            definition = await self._load_run_definition(current) if workflow is None else load_definition(workflow)
            params = await encrypt_params(definition, params, partial(self._seal_once, project=current.project))
        return await self._send_command(
            "rerun",
            run,
            reason,
            tasks=as_list(tasks),
            skip_downstream=skip_downstream,
            workflow=None if workflow is None else load_definition(workflow),
            params=as_dict("params", params),
            key=key,
            max_parallel=max_parallel,
            **({"params_source": dict(params_source)} if params_source else {}),
            **await self._build_answers(run, choose, variables),
        )

    async def _build_answers(self, run: str, choose: Sequence[str], variables: Mapping[str, str] | None) -> Json:
        """Return the fields of a `ContinueRequest` that are not empty."""
        texts = {} if self._connection.is_embedded else await self._read_configuration(run)
        fields = {"choose": as_list(choose), "variables": as_dict("variables", variables), "config_texts": texts}
        return {name: value for name, value in fields.items() if value}

    async def _read_configuration(self, run: str) -> dict[str, str]:
        """Return the texts of a run's configuration files on this host, which a server elsewhere cannot see."""
        from warrener.api.users import IdentityView
        from warrener.workflows.configuration_files import (
            CONFIGURATION_FIELD,
            list_configuration_paths,
            read_configuration_files,
        )

        try:
            current = await self.get_status(run, max_tasks=0)
            path = build_path("workflows", current.workflow)
            query = {"project": current.project, "source_run": current.latest_run or current.id}
            workflow = await self._get(api.workflows.WorkflowDetailView, path, large_definition=True, **query)
        except (ForbiddenError, NotFoundError):  # The request itself reports that, if it matters.
            return {}
        paths = list_configuration_paths((workflow.definition or {}).get(CONFIGURATION_FIELD, ()))
        # Another user's definition could name any of this user's files.
        if not paths or current.owner != (await self._find_run_owner() or (await self._get(IdentityView, "/me")).user):
            return {}
        return await self._connection.run_blocking(partial(read_configuration_files, paths))

    async def check_inputs(self, run: str, tasks: Sequence[int] = ()) -> str:
        """Return a text that names the changed inputs of a run's succeeded and running tasks, or an empty string.

        `tasks` limits the check to the tasks with these numbers.

        Raises:
            ConflictError: If no worker can examine the inputs.
        """
        path = build_path("runs", run, "check-inputs")
        request = HttpRequest("POST", path, body={"name": self._owner, "tasks": [*tasks]}, timeout_s=LARGE_TIMEOUT_S)
        return (await self._send(ChangedInputs, request)).summary

    async def change(
        self,
        run: str,
        *,
        params: Mapping[str, Json] | None = None,
        priority: int | None = None,
        task: str | None = None,
        reason: str = "",
    ) -> RunCommandResponse:
        """Change the priority of a run or a task, or the parameters of a run that is still queued.

        Args:
            run: The ID of the run.
            params: New values for some parameters of a queued run. For a run that has started, use `rerun`.
            priority: A new priority from 0 to 9.
            task: The name of the only task whose priority changes.
            reason: The reason to record in the run's audit log.

        Raises:
            ConflictError: If the run's state, its workflow or the scheduling policy does not allow the change.
        """
        return await self._send_command(
            "change",
            run,
            reason,
            params=as_dict("params", params),
            priority=priority,
            task=task,
        )

    async def drive(
        self,
        run: str,
        tasks: Mapping[str, Json] | None = None,
        *,
        code: Mapping[str, Json] | None = None,
        result: Literal["succeeded", "failed"] | None = None,
        reason: str = "",
    ) -> RunCommandResponse:
        """Renew the lease of a run's `driver` task, and optionally start tasks or end the run.

        Args:
            run: The ID of the run.
            tasks: Up to 200 independent tasks by name, written as in a workflow. Names that the run already has are
                ignored, so a request can be repeated safely.
            code: The `code` of these tasks, instead of that of the run.
            result: Ends the run with this result, and cancels its unfinished tasks.
            reason: The message of the driver task, if the result is `failed`.

        Raises:
            InvalidWorkflowError: If a submission of these tasks would be rejected. None of them is added.
            ConflictError: If the run has no active driver task, or the scheduler rejects the tasks.
        """
        return await self._send_command("drive", run, reason, tasks=dict(tasks or {}), code=code, result=result)

    async def skip(
        self,
        run: str,
        task: str,
        *,
        succeeded: bool = False,
        output: Json = None,
        choose: Sequence[str] = (),
        variables: Mapping[str, str] | None = None,
        reason: str = "",
    ) -> RunCommandResponse:
        """Skip a waiting task of an active run, or continue a finished run without one of its failed tasks.

        In the second case, the response describes the linked run that has been started.

        Args:
            run: The ID of the run.
            task: The name of the task.
            succeeded: Whether the run continues as if the task had succeeded.
            output: The task's output, if `succeeded` is true.
            choose: As for `rerun`, if the run has finished.
            variables: Likewise.
            reason: The reason to record in the run's audit log.
        """
        answers = await self._build_answers(run, choose, variables)
        return await self._send_command("skip", run, reason, task=task, succeeded=succeeded, output=output, **answers)

    async def approve(
        self, run: str, task: str, answer: Mapping[str, Json] | None = None, *, rejected: bool = False, reason: str = ""
    ) -> RunCommandResponse:
        """Approve or reject a task that is waiting for a person's decision.

        Args:
            run: The ID of the run.
            task: The name of the task.
            answer: The values of the fields that the task requests.
            rejected: Whether to reject the task, which makes it fail.
            reason: The reason to record in the run's audit log.

        Raises:
            InvalidWorkflowError: If `answer` does not match the requested fields.
        """
        return await self._send_command("approve", run, reason, task=task, rejected=rejected, answer=dict(answer or {}))

    async def throttle(self, run: str, max_parallel: int, *, reason: str = "") -> RunCommandResponse:
        """Change how many of a run's tasks may be active at once. Tasks that are already active continue.

        Raises:
            ConflictError: If the run was submitted without `max_parallel`.
        """
        return await self._send_command("throttle", run, reason, max_parallel=max_parallel)

    async def clean(
        self,
        *,
        older_than_s: float | None = None,
        dry_run: bool = False,
        force: bool = False,
        project: str | None = None,
    ) -> CleanupView:
        """Delete the files of a project's old runs, as `warrener clean` does with the same options."""
        from warrener.api.run_files import CleanupView

        body = {"older_than_s": older_than_s, "dry_run": dry_run, "force": force}
        request = HttpRequest("POST", "/cleanups", {"project": project}, body, timeout_s=6 * LARGE_TIMEOUT_S)
        return await self._send(CleanupView, request)

    async def delete_run(self, run: str) -> CleanupView:
        """Delete a finished run with its logs and files. Raises `ConflictError` if the run is still needed."""
        from warrener.api.run_files import CleanupView

        request = HttpRequest("POST", build_path("runs", run, "delete"), timeout_s=6 * LARGE_TIMEOUT_S)
        return await self._send(CleanupView, request)

    async def get_usage(self, since: datetime) -> UsageReportView:
        """Return the CPU time of the runs since a time, and the present storage, for each project and owner."""
        from warrener.api.run_files import UsageReportView

        request = HttpRequest("GET", "/usage", {"since": since.isoformat()}, timeout_s=6 * LARGE_TIMEOUT_S)
        return await self._send(UsageReportView, request)

    async def list_all_tasks(
        self, *, state: Sequence[str] = ("running",), workflow: str | None = None, limit: int = 100
    ) -> TimedTaskList:
        """Return the tasks of all runs that have been running or waiting longest or, if finished, that ran longest.

        Args:
            state: The task states to list.
            workflow: List only the tasks of the workflow with this name.
            limit: The maximum number of tasks.
        """
        return await self._get(TimedTaskList, "/tasks", state=as_list(state), workflow=workflow, limit=limit)

    async def get_stats(self, workflow: str | None = None, *, since: datetime | timedelta | None = None) -> StatsView:
        """Return the counts, run times and queue times of each task in the latest runs.

        Args:
            workflow: The name of a workflow. The default is all workflows.
            since: Count only the tasks that ended at or after this time, or at most this long ago.
        """
        return await self._get(StatsView, "/stats", workflow=workflow, since=format_past_time("since", since))

    async def get_graph(self, run: str) -> api.run_graphs.RunGraphView:
        """Return a run's tasks as at most 60 groups, with their counts by state and the edges between them."""
        return await self._get(api.run_graphs.RunGraphView, build_path("runs", run, "graph"))

    async def get_timeline(
        self, run: str, *, group: str = "", from_s: float | None = None, to_s: float | None = None
    ) -> api.run_graphs.RunTimelineView:
        """Return when a run's tasks were queued and running, and its critical path.

        Args:
            run: The ID of the run.
            group: The name of a group from `get_graph`, to get rows for its tasks.
            from_s: The start of the window, in seconds since the run was accepted.
            to_s: The end of the window.

        Raises:
            NotFoundError: If the run or the group does not exist.
        """
        path = build_path("runs", run, "timeline")
        return await self._get(api.run_graphs.RunTimelineView, path, group=group, from_s=from_s, to_s=to_s)

    async def get_resources(self, run: str) -> api.run_graphs.RunResourcesView:
        """Return the CPU time, memory and disk traffic of each group of a run, together with its requests."""
        return await self._get(api.run_graphs.RunResourcesView, build_path("runs", run, "resources"))

    async def get_task_dependencies(self, run: str, task: str, *, limit: int = 20) -> TaskDependenciesView:
        """Return up to `limit` tasks that a task depends on directly, and as many that depend on it."""
        return await self._get(
            TaskDependenciesView, build_path("runs", run, "tasks", task, "dependencies"), limit=limit
        )

    async def get_logs(
        self, run: str, task: str, *, stream: Literal["stdout", "stderr"] | None = "stdout", attempt: int | None = None
    ) -> str:
        """Return everything that a task has printed so far. A very long log is read from the job's site.

        A line in square brackets marks each place where text is missing. The log is held in memory; to read it in
        parts, use `get_full_log_page`.

        Args:
            run: The ID of the run.
            task: The name of the task.
            stream: The output stream to read, or `None` for both in the order in which they were printed.
            attempt: The number of the attempt. The default is the latest attempt.

        Raises:
            NotFoundError: If the run, the task or the attempt does not exist.
        """
        path = build_path("runs", run, "tasks", task, "logs", "text")
        query = {"attempt": attempt, "stream": stream}
        return await self._send(str, HttpRequest("GET", path, query, returns_text=True))

    @abstractmethod
    def _create_handle(self, run: SubmittedRun, *, is_python: bool = False) -> RunHandle: ...

    async def _load_run_definition(self, run: RunDetailView) -> dict[str, Json]:
        """Return the definition of a run's workflow, or nothing if it is gone."""
        path = build_path("workflows", run.workflow)
        try:
            found = await self._get(
                api.workflows.WorkflowDetailView, path, project=run.project, source_run=run.id, large_definition=True
            )
        except NotFoundError:
            return {}
        return found.definition or {}

    async def _encrypt_request(self, workflow: WorkflowSource, run: RunRequest) -> RunRequest:
        """Return the request for a run in which the secret parameters of a Python workflow are encrypted."""
        if not (run.params and isinstance(workflow, Mapping)):
            return run
        from warrener.client.secret_params import encrypt_params

        params = await encrypt_params(workflow, run.params, partial(self._seal_once, project=run.project))
        return run if params is run.params else run.model_copy(update={"params": params})

    async def _submit_run(self, definition: str, owner: str | None, run: RunRequest) -> SubmittedRun:
        response = await self._send(SubmitResponse, build_raw_submission(definition, owner, [serialize_run(run)]))
        return response.runs[0]

    async def _send_command(self, action: str, run: str, reason: str, **fields: Json) -> RunCommandResponse:
        """Send a command such as rerun or skip for a run. It is not retried, because it could then apply twice."""
        body = {"name": self._owner, "reason": reason, **fields}
        request = HttpRequest("POST", build_path("runs", run, action), body=body, idempotent=False)
        # Before a rerun, workers may have to read all inputs of the run.
        return await self._send(
            RunCommandResponse, replace(request, timeout_s=LARGE_TIMEOUT_S) if action == "rerun" else request
        )


class AsyncRun:
    """A handle for a run that the gateway has accepted.

    Attributes:
        id: The ID of the run.
        key: The run's idempotency key.
        new: Whether this submission created the run. It is false if a run with the same key already existed.
        note: A description of how the existing run differs from this submission, or a warning.
    """

    def __init__(
        self,
        client: RunApi[Any],
        connection: GatewayConnection,
        run: SubmittedRun,
        *,
        is_python: bool = False,
    ) -> None:
        self._client = client
        self._connection = connection
        self._is_python = is_python
        self._is_found = isinstance(run, _FoundRun)
        self.id = run.id
        self.key = run.key
        self.new = run.new
        self.note = run.note

    def __repr__(self) -> str:
        return f"AsyncRun({self.id!r}, key={self.key!r})"

    def _get_cells(self) -> Mapping[str, object]:
        return {"Run": self.id, "Key": self.key, "New": "yes" if self.new else "no", "Note": self.note}

    def _repr_html_(self) -> str:
        return render_fields(self._get_cells())  # Reading the state would need an `await`.

    async def _render_status(self) -> str:
        return (await self._client.get_status(self.id, max_tasks=MAX_ROWS))._repr_html_()

    async def status(self) -> RunDetailView:
        """Return the current state of the run and its tasks."""
        return await self._client.get_status(self.id)

    async def watch(self) -> AsyncIterator[RunDetailView]:
        """Yield the run's current state, and then its state after each change, until it has finished."""
        detail = await self.status()
        yield detail
        while not detail.is_finished:
            newer = await self._client.get_status(self.id, wait_s=LONG_POLL_S, etag=detail.etag)
            if newer.etag != detail.etag:
                yield newer
            detail = newer

    async def wait(self, timeout: timedelta | float | None = None) -> RunDetailView:  # noqa: ASYNC109
        """Wait until the run has finished, and return its final state.

        This method keeps waiting if the gateway is temporarily unavailable.

        Args:
            timeout: The maximum time to wait, as a `timedelta` or in seconds. By default, there is no limit.

        Raises:
            TimeoutError: If the run has not finished in time. The run is not cancelled.
        """
        deadline_s = compute_deadline(timeout)
        await self._wait_for_result(deadline_s, outputs=False)
        return await self._get_final_status(deadline_s)

    async def _wait_for_result(self, deadline_s: float, *, outputs: bool) -> RunResult | None:
        """Wait until the run has finished, and return its result, or `None` once the deadline has passed."""

        def poll() -> Awaitable[Json]:
            wait_s = round(max(0.0, min(LONG_POLL_S, deadline_s - time.monotonic())), 3)
            return self._connection.send(build_results_request([self.id], wait_s, outputs=outputs))

        while not (results := parse_view(list[RunResult], await self._retry_until(deadline_s, poll))):
            if time.monotonic() >= deadline_s:
                return None
        return results[0]

    async def _get_final_status(self, deadline_s: float) -> RunDetailView:
        """Return the state of a run that has finished. If a rerun has reopened it in the meantime, wait again."""
        while not (detail := await self._retry_until(deadline_s, self.status)).is_finished:
            if time.monotonic() >= deadline_s:
                raise TimeoutError(f"timed out while run {self.id} is still {detail.state}; the run was not cancelled")
            await self._wait_for_result(deadline_s, outputs=False)
        return detail

    async def _retry_until(self, deadline_s: float, request: Callable[[], Awaitable[T]]) -> T:
        """Make a request, and repeat it until the deadline while the gateway is unavailable."""
        while True:
            remaining_s = deadline_s - time.monotonic()
            try:
                return await request()
            except UnavailableError:
                if remaining_s <= 0:
                    raise
            await self._connection.sleep(min(1.0, remaining_s))

    async def result(self, timeout: timedelta | float | None = None) -> Any:  # noqa: ASYNC109
        """Wait until the run has finished, and return its result.

        For a Python workflow, the result is the return value of the workflow function.
        Otherwise, it is the outputs of the tasks by name, as from `outputs`.

        Args:
            timeout: The maximum time to wait, as a `timedelta` or in seconds. By default, there is no limit.

        Raises:
            TaskFailedError: If the run failed or was cancelled. For a Python workflow, its `__cause__` is the exception
                of the task or of the workflow function.
            SerializationError: If a return value cannot be decoded, for example because its files are gone.
            TimeoutError: If the run has not finished in time. The run is not cancelled.
        """
        deadline_s = compute_deadline(timeout)
        result = await self._wait_for_result(deadline_s, outputs=not self._is_python)
        has_succeeded = result is not None and result.state == RunState.SUCCEEDED
        if not has_succeeded and (failure := build_run_error(await self._get_final_status(deadline_s))):
            from warrener.client.endpoints.return_values import read_run_exception

            raise failure from await read_run_exception(self._client, self.id)
        from warrener.client.workflow_files import has_driver

        if not (self._is_python or (self._is_found and has_driver(await self._load_definition()))):
            return result.outputs if has_succeeded and result and result.outputs is not None else await self.outputs()
        from warrener.client.endpoints.return_values import read_run_result

        return await read_run_result(self._client, self.id)

    async def _load_definition(self) -> dict[str, Json]:
        run = await self._client.get_status(self.id, max_tasks=0)
        return await self._client._load_run_definition(run)  # noqa: SLF001

    async def outputs(self) -> dict[str, Json]:
        """Return the outputs of the run's succeeded tasks, by task name."""
        return await self._client.get_outputs(self.id)

    async def logs(
        self, task: str, *, stream: Literal["stdout", "stderr"] = "stdout", attempt: int | None = None
    ) -> str:
        """Return everything that a task has written to one stream so far, by default in its latest attempt."""
        return await self._client.get_logs(self.id, task, stream=stream, attempt=attempt)

    async def cancel(self) -> RunView:
        """Request the cancellation of the run.

        Raises:
            ConflictError: If the run has already finished.
        """
        return await self._client.cancel(self.id)

    async def rerun(
        self, *, choose: Sequence[str] = (), variables: Mapping[str, str] | None = None
    ) -> RunCommandResponse:
        """Run the failed and cancelled tasks again in a linked run, to which this handle then refers.

        The arguments are those of `Client.rerun`.
        """
        response = await self._client.rerun(self.id, choose=choose, variables=variables)
        self.id = response.id
        self.key = response.key
        return response

    async def explain(self) -> RunExplanationView:
        """Return an explanation of what the run and its unfinished tasks are waiting for."""
        return await self._client.explain_run(self.id)


def compute_deadline(timeout: timedelta | float | None) -> float:
    """Return the time on the monotonic clock at which a timeout expires, or infinity if there is no timeout."""
    if timeout is None:
        return math.inf
    return time.monotonic() + (timeout.total_seconds() if isinstance(timeout, timedelta) else timeout)


def _get_run_ids(runs: Sequence[str | HasRunId]) -> list[str]:
    return [run if isinstance(run, str) else run.id for run in runs]
