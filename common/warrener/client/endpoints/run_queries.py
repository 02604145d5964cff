"""The client methods that `warrener status`, `runs`, `logs` and `why` need.

They refer to their models by name, so that these commands can share the methods without importing the models.
"""

# mypy: disable-error-code="no-any-return"

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any

from warrener.client.endpoints.base import ClientApiBase
from warrener.client.requests import TIMEOUT_S, HttpRequest, as_list, build_path, build_results_request
from warrener.client.responses import parse_view
from warrener.core.errors import InvalidRequestError
from warrener.formats.json_utils import Json, dump_json

if TYPE_CHECKING:
    from warrener.api.runs import RunDetailView, RunPage, RunView
    from warrener.api.tasks import (
        DependencyView,
        FullLogPageView,
        LogPage,
        RunExplanationView,
        TaskDetailView,
        TaskExplanationView,
        TaskPage,
        TaskSortOrder,
    )


class RunQueryApi(ClientApiBase):
    """The most common client methods that read runs, tasks and logs."""

    async def list_runs(
        self,
        *,
        state: Sequence[str] = (),
        owner: str | None = None,
        project: str | None = None,
        workflow: str | None = None,
        tags: Sequence[str] = (),
        params: Mapping[str, Json] | None = None,
        outputs: Mapping[str, Json] | None = None,
        since: datetime | timedelta | None = None,
        until: datetime | timedelta | None = None,
        before: str | None = None,
        limit: int = 50,
        continued: bool = False,
        progress: bool = False,
        wait_reason: bool = False,
    ) -> RunPage:
        """Return a page of runs, newest first.

        With `since` or `until`, or with states that exclude `succeeded`, runs are sorted by their end, with unfinished
        runs first. Each failed run has its first failed task and that task's error in `failure`.

        The gateway examines only a few thousand runs per request. This method repeats the request until it has found
        `limit` runs or examined all of them, so a search for a rare parameter or output can take a while.

        Args:
            state: The run states to list. The default is all states.
            owner: List only the runs of this owner.
            project: List only the runs of this project. The default is the client's project, if it has one.
            workflow: List only the runs of the workflow with this name.
            tags: List only runs that have all of these tags.
            params: List only runs that were given all of these parameter values.
            outputs: List only runs whose tasks' outputs contain all of these values.
            since: List only unfinished runs and those that ended at or after this time, or at most this long ago.
            until: List only runs that ended before this time, or more than this long ago.
            before: The `next` value of the previous page.
            limit: The maximum number of runs.
            continued: Whether to list the runs that a linked run continues, and not only the latest of each chain.
            progress: Whether to set each run's `progress`.
            wait_reason: Whether to set the `wait_reason` of the unfinished runs.
        """
        fetch = partial(
            self._query,
            "runs.RunPage",
            "/runs",
            state=as_list(state),
            owner=owner,
            project=project,
            workflow=workflow,
            tag=as_list(tags),
            param=_format_pairs(params),
            output=_format_pairs(outputs),
            since=format_past_time("since", since),
            until=format_past_time("until", until),
            continued=continued or None,
            progress=progress or None,
            wait_reason=wait_reason or None,
        )
        found: list[RunView] = []
        while True:
            page = await fetch(before=before, limit=limit - len(found))
            found = [*found, *page.runs]
            before = page.next
            if before is None or len(found) >= limit:
                return self._parse("runs.RunPage", {"runs": found, "next": before, "searched_until": None})

    async def has_finished(self, run: str, *, wait_s: float = 0) -> bool:
        """Return whether a run has finished, after waiting up to `wait_s` seconds for that. Its tasks are not read."""
        return bool(await self._connection.send(build_results_request([run], wait_s, outputs=False)))

    async def get_status(
        self,
        run: str,
        *,
        wait_s: float = 0,
        etag: str = "",
        max_tasks: int | None = None,
        progress: bool = False,
        tasks: bool = True,
    ) -> RunDetailView:
        """Return the current state of a run and its tasks.

        Args:
            run: The ID of the run.
            wait_s: How many seconds to wait for the run to differ from the version identified by `etag`.
            etag: The `etag` value of an earlier response.
            max_tasks: The maximum number of tasks to return. Failed and running tasks are returned first.
            progress: Whether to count the run's tasks as its summary does.
            tasks: Whether to set `tasks`, `counts`, `cached` and `omitted`. Without them, a large run is read quickly.
        """
        query = {"wait_s": wait_s or None, "etag": etag or None, "max_tasks": max_tasks, "progress": progress or None}
        query["tasks"] = None if tasks else False
        request = HttpRequest("GET", build_path("runs", run), query, timeout_s=TIMEOUT_S + wait_s)
        return self._parse("runs.RunDetailView", await self._connection.send(request))

    async def list_dependencies(self, run: str) -> list[DependencyView]:
        """Return the dependencies between the tasks of a run."""
        page = await self._query("tasks.DependencyPage", build_path("runs", run, "dependencies"))
        return page.needs

    async def explain_run(self, run: str, *, max_tasks: int | None = None) -> RunExplanationView:
        """Explain what a run and its first `max_tasks` unfinished tasks (up to 100) are waiting for."""
        return await self._query(
            "tasks.RunExplanationView", build_path("runs", run, "explanation"), max_tasks=max_tasks
        )

    async def list_tasks(
        self,
        run: str,
        *,
        group: str = "",
        state: Sequence[str] = (),
        after: int | None = None,
        since: str | None = None,
        limit: int = 100,
        search: str = "",
        has_note: bool = False,
        wait_reason: bool = False,
        results: bool = False,
        sort: TaskSortOrder | None = None,
        offset: int = 0,
    ) -> TaskPage:
        """Return a page of a run's tasks, including map items.

        Args:
            run: The ID of the run.
            group: List only the tasks of this group, or the items of this map.
            state: The task states to list. The default is all states.
            after: The `next` value of the previous page.
            since: The `changed` value of an earlier first page, to list only the tasks that have changed since.
            limit: The maximum number of tasks.
            search: List only the tasks whose name contains this text, in any case.
            has_note: List only the tasks that have succeeded with a warning.
            wait_reason: Give the first 100 tasks that are waiting their `wait_reason`.
            results: Put the outputs of the first 100 succeeded tasks into the page's `results`.
            sort: `number`, `state` (failed tasks first, then those in flight) or `duration` (longest first). It cannot
                be combined with `after` or `since`.
            offset: With `sort`, the number of tasks to skip, which is the `next` value of the previous page.

        Raises:
            ConflictError: If `since` is no longer valid, so that all tasks must be read again.
        """
        path = build_path("runs", run, "tasks")
        return await self._query(
            "tasks.TaskPage",
            path,
            group=group,
            state=as_list(state),
            after=after,
            since=since,
            limit=limit,
            search=search or None,
            has_note=has_note or None,
            wait_reason=wait_reason or None,
            results=results or None,
            sort=sort,
            offset=offset or None,
        )

    async def get_task(self, run: str, task: str, *, attempt: int | None = None) -> TaskDetailView:
        """Return a task with its output and earlier attempts. With `attempt`, include the spec sent to that attempt."""
        return await self._query("tasks.TaskDetailView", build_path("runs", run, "tasks", task), attempt=attempt)

    async def explain_task(self, run: str, task: str) -> TaskExplanationView:
        """Return an explanation of what a task is waiting for."""
        return await self._query("tasks.TaskExplanationView", build_path("runs", run, "tasks", task, "explanation"))

    async def get_log_page(
        self,
        run: str,
        task: str,
        *,
        attempt: int | None = None,
        stdout_start: int = 0,
        stderr_start: int = 0,
        tail: int | None = None,
        wait_s: float = 0,
    ) -> LogPage:
        """Return a page of a task's stdout and stderr, in the order in which they were printed.

        Args:
            run: The ID of the run.
            task: The name of the task.
            attempt: The number of the attempt. The default is the latest attempt.
            stdout_start: The `next_stdout` value of the previous page.
            stderr_start: The `next_stderr` value of the previous page.
            tail: The number of characters to return from the end of the log instead.
            wait_s: The maximum time to wait for output in seconds, up to 60.

        Returns:
            The page. While its `open` field is true, more output may follow.
        """
        starts = {"stdout_start": stdout_start, "stderr_start": stderr_start}
        query = {"attempt": attempt, **starts, "tail": tail, "wait_s": wait_s or None}
        path = build_path("runs", run, "tasks", task, "logs")
        request = HttpRequest("GET", path, query, timeout_s=TIMEOUT_S + wait_s)
        return self._parse("tasks.LogPage", await self._connection.send(request))

    async def get_full_log_page(
        self, run: str, task: str, *, attempt: int | None = None, start: int = 0
    ) -> FullLogPageView:
        """Return a page of a job's full log, which is read from the job's site.

        Pass the page's `next` as `start` to get the next page, until `next` is `None`.

        Raises:
            NotFoundError: If the site has no more of the log than the database has.
            ConflictError: If no worker at the site responds.
        """
        path = build_path("runs", run, "tasks", task, "logs", "full")
        return await self._query("tasks.FullLogPageView", path, attempt=attempt, start=start)

    async def _query(self, model: str, path: str, /, **query: Any) -> Any:
        return self._parse(model, await self._connection.send(HttpRequest("GET", path, query)))

    def _parse(self, model: str, body: Json) -> Any:
        """Validate a response. `model` is a name within `warrener.api`, such as `runs.RunPage`."""
        module, _, name = model.partition(".")
        return parse_view(getattr(import_module(f"warrener.api.{module}"), name), body)


def format_past_time(name: str, value: object) -> str | None:
    """Return a time, or the time that lies a duration in the past, in ISO 8601 format."""
    if value is None:
        return None
    moment = datetime.now(UTC) - value if isinstance(value, timedelta) else value
    if not isinstance(moment, datetime) or moment.tzinfo is None:
        raise InvalidRequestError(f"{name} must be a timedelta or a datetime with a time zone, got {value!r:.60}")
    return moment.isoformat()


def _format_pairs(values: Mapping[str, Json] | None) -> list[str]:
    return [f"{name}={value if isinstance(value, str) else dump_json(value)}" for name, value in (values or {}).items()]
