"""The blocking client for the gateway. For asyncio, use `AsyncClient`.

    from warrener import Client

    with Client() as client:
        run = client.submit("plots.yaml", params={"day": "2026-11-21"}, key="plots-2026-11-21")
        run.wait(timeout=600)
        print(run.outputs())

By default, the client connects to the address in `WARRENER_GATEWAY`, or else to the Unix socket of `warrener up`.
Submitting again with the same owner and key returns the same run. The client retries idempotent requests automatically,
and backs off while the gateway is overloaded.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from datetime import datetime, timedelta
from pathlib import Path
from threading import Lock
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, Self

from warrener.api.admin import GatewayHealthView
from warrener.api.runs import (
    BulkCancelResult,
    RunCommandResponse,
    RunDetailView,
    RunPage,
    RunRequest,
    RunView,
    SubmitResponse,
    SubmittedRun,
)
from warrener.api.tasks import (
    DependencyPage,
    DependencyView,
    FullLogPageView,
    LogPage,
    RunExplanationView,
    TaskDetailView,
    TaskExplanationView,
)
from warrener.client import address, requests, responses
from warrener.client.endpoints.admin import AdminApi
from warrener.client.endpoints.tasks import TaskListApi
from warrener.client.requests import DEFAULT_IN_FLIGHT, HasRunId, HttpRequest
from warrener.core.errors import ClientClosedError, GatewayUnavailableError, OverloadedError, UnavailableError
from warrener.core.ids import LAST_RUN_NAME
from warrener.core.json_utils import Json
from warrener.messages.control import RunCompletion

if TYPE_CHECKING:
    from warrener.client.async_client import AsyncClient
    from warrener.client.executor import FunctionCallThread, RemoteExecutor
if TYPE_CHECKING:
    from warrener.client.async_client import AsyncClient
    from warrener.workflow.builder import Workflow


class FunctionCallApi:
    """The methods of `Client` that call functions on users' own workers.

    Their implementation is imported on first use, because most CLI commands do not need it.
    """

    def __init__(self, connect: Callable[[], AsyncClient]) -> None:
        self._connect = connect
        self._thread: FunctionCallThread | None = None
        self._is_closed = False
        self._start_lock = Lock()

    def call(
        self, function: str, /, *, once: bool = False, task: Mapping[str, Any] | None = None, **args: Json
    ) -> Future[Json]:
        """Call a function on a user's own worker, for example `client.call("images.thumbnail", path="a.png")`.

        Args:
            function: The name of the function, as `app.function`.
            once: Whether each attempt must be claimed before it starts, so that it cannot start twice.
            task: Additional task fields, such as `retry` and `timeout`.
            **args: The function's arguments, which must be JSON values.

        Returns:
            A future for the function's return value. If the function fails, the future raises `TaskFailedError` with
            the cause and the message. Cancelling the future cancels the call, but a timeout of a blocking `result()`
            does not.
        """
        from warrener.client.function_calls import RemoteFunction

        return self._get_call_thread().call(RemoteFunction.create(function, once=once, task=task), args)

    def map(
        self,
        function: str,
        /,
        *,
        in_flight: int = DEFAULT_IN_FLIGHT,
        once: bool = False,
        task: Mapping[str, Any] | None = None,
        **args: Iterable[Json],
    ) -> Iterator[Json]:
        """Call a function once for each set of argument values, and yield the results in order.

        An example is `client.map("images.thumbnail", path=paths, size=itertools.repeat(64))`.

        Args:
            function: The name of the function, as `app.function`.
            in_flight: The maximum number of calls that are running or whose results have not been yielded yet.
            once: Whether each attempt must be claimed before it starts, so that it cannot start twice.
            task: Additional task fields, such as `retry` and `timeout`.
            **args: One iterable of values per argument. The calls stop when the shortest iterable ends.

        Raises:
            TaskFailedError: During iteration, for the first call that failed. The remaining calls are cancelled.
        """
        from warrener.client.function_calls import RemoteFunction

        remote_function = RemoteFunction.create(function, once=once, task=task)
        return self._get_call_thread().map(remote_function, remote_function.zip_arguments(args, in_flight), in_flight)

    def create_executor(self, *, once: bool = False, task: Mapping[str, Any] | None = None) -> RemoteExecutor:
        """Return a `concurrent.futures.Executor` that runs functions on users' own workers.

        `once` and `task` apply to every call, and have the same meaning as in `call`.
        """
        from warrener.client.executor import RemoteExecutor

        return RemoteExecutor(self._get_call_thread(), once=once, task=task)

    def _get_call_thread(self) -> FunctionCallThread:
        from warrener.client.executor import FunctionCallThread

        with self._start_lock:
            if self._is_closed:
                raise ClientClosedError
            if self._thread is None:
                self._thread = FunctionCallThread(self._connect())
            return self._thread

    def _close_calls(self) -> None:
        """Stop waiting for unfinished function calls. Their runs continue."""
        with self._start_lock:
            thread, self._thread, self._is_closed = self._thread, None, True
        if thread is not None:
            thread.close()


class Client(FunctionCallApi, AdminApi, TaskListApi):
    """A blocking client for the gateway. It is safe to use from several threads."""

    def __init__(
        self,
        gateway: str | None = None,
        *,
        token: str | None = None,
        overload_timeout_s: float = responses.OVERLOAD_TIMEOUT_S,
        on_busy: Callable[[OverloadedError, float], None] | None = None,
    ) -> None:
        """Create a client. It connects to the gateway on first use.

        Args:
            gateway: The gateway's address, as `unix:/path` or an HTTP or HTTPS URL. The default is `WARRENER_GATEWAY`,
                or else the Unix socket of `warrener up`.
            token: The gateway's bearer token. The default is `WARRENER_TOKEN`.
            overload_timeout_s: How many seconds to keep retrying a request while the gateway is overloaded. After that,
                the method raises `OverloadedError`.
            on_busy: Called before each such retry, with the error and the seconds that the client will wait.
        """
        import httpx

        def create_async_client() -> AsyncClient:
            from warrener.client.async_client import AsyncClient

            return AsyncClient(gateway, token=token, overload_timeout_s=overload_timeout_s, on_busy=on_busy)

        super().__init__(create_async_client)
        self._address = address.resolve_gateway_address(gateway, token)
        self._overload_timeout_s, self._on_busy = overload_timeout_s, on_busy
        self._http = httpx.Client(
            base_url=self._address.base_url,
            headers=self._address.headers,
            transport=httpx.HTTPTransport(verify=self._address.uses_tls, uds=self._address.socket),
            trust_env=False,
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the client's connections. The runs of unfinished function calls continue."""
        self._close_calls()
        self._http.close()

    # Runs

    def submit(
        self,
        workflow: Workflow | Mapping[str, Json] | Path | str,
        params: Mapping[str, Json] | None = None,
        *,
        key: str | None = None,
        owner: str | None = None,
        priority: int | None = None,
        logical_time: datetime | None = None,
        tags: Sequence[str] = (),
        note: str = "",
        rescue: Mapping[str, Json] | None = None,
        **extra: Any,
    ) -> Run:
        """Submit one run of a workflow, and return when the run is committed.

        If the gateway is overloaded, this method waits and retries.

        Args:
            workflow: A `Workflow`, a definition as a mapping, or the path of a YAML file.
            params: The values of the workflow's parameters.
            key: An idempotency key. Submitting again with the same owner and key returns the same run.
            owner: The owner of the run. The default is the current user's name.
            priority: A priority from 0 to 9, where 9 starts first. It overrides the priority of every task.
            logical_time: The point in time that the run is about, such as the day whose data it processes.
            tags: Tags by which `list_runs` can find the run.
            note: A free-text note for users.
            rescue: The completed work of an earlier run, from `get_rescue_file`. This run does not repeat it.
            **extra: Further fields of `RunRequest`: `task_class`, `project`, `strict`, `not_before` and `expires`.

        Returns:
            A handle for the run.

        Raises:
            InvalidWorkflowError: If the workflow or an argument is invalid.
            GatewayUnavailableError: If the gateway is unreachable.
            OverloadedError: If the gateway is still overloaded after `overload_timeout_s`.
        """
        run_request = requests.build_run_request(
            params, key=key, priority=priority, logical_time=logical_time, tags=tags, note=note, rescue=rescue, **extra
        )
        return self.submit_many(workflow, [run_request], owner=owner)[0]

    def submit_many(
        self,
        workflow: Workflow | Mapping[str, Json] | Path | str,
        runs: Sequence[RunRequest | Mapping[str, Any]],
        *,
        owner: str | None = None,
    ) -> list[Run]:
        """Submit several runs of one workflow in one transaction, so that either all or none are accepted.

        Args:
            workflow: A `Workflow`, a definition as a mapping, or the path of a YAML file.
            runs: One `RunRequest` per run, or a mapping of its fields such as `{"params": {"day": 1}, "key": "day-1"}`.
            owner: The owner of the runs. The default is the current user's name.

        Returns:
            A handle for each run, in the order of `runs`.

        Raises:
            InvalidWorkflowError: If the workflow or one of the runs is invalid.
        """
        response = self._send(requests.build_submission(workflow, owner=owner, runs=runs))
        return [Run(self, run) for run in responses.parse_view(SubmitResponse, response).runs]

    def get_run(self, run: str) -> Run:
        """Return a handle for an existing run, given its ID, a unique prefix of its ID, or `last`.

        Raises:
            NotFoundError: If no run matches.
            ConflictError: If several runs match the prefix.
        """
        found = self.get_status(run)
        return Run(self, SubmittedRun(id=found.id, key=found.key, new=False))

    def list_runs(
        self,
        *,
        state: Sequence[str] = (),
        owner: str | None = None,
        workflow: str | None = None,
        tags: Sequence[str] = (),
        params: Mapping[str, Json] | None = None,
        outputs: Mapping[str, Json] | None = None,
        before: str | None = None,
        limit: int = 50,
    ) -> RunPage:
        """Return a page of runs, newest first.

        A search by tags, parameters or outputs scans only a few thousand runs per page. A page can therefore be empty
        although more matches follow, so continue until its `next` is `None`.

        Args:
            state: The run states to list. The default is all states.
            owner: List only the runs of this owner.
            workflow: List only the runs of the workflow with this name.
            tags: List only runs that have all of these tags.
            params: List only runs that were given all of these parameter values.
            outputs: List only runs whose tasks' outputs contain all of these values.
            before: The `next` value of the previous page.
            limit: The maximum number of runs.
        """
        request = requests.build_list_runs(
            state=state, owner=owner, workflow=workflow, tags=tags, params=params, outputs=outputs,
            before=before, limit=limit,
        )  # fmt: skip
        return responses.parse_view(RunPage, self._send(request))

    def get_status(self, run: str, *, wait_s: float = 0, etag: str = "", max_tasks: int | None = None) -> RunDetailView:
        """Return the current state of a run and its tasks.

        Args:
            run: The ID of the run.
            wait_s: How many seconds to wait for the run to differ from the version identified by `etag`.
            etag: The `seen` value of an earlier response.
            max_tasks: The maximum number of tasks to return. Failed and running tasks are returned first.
        """
        return responses.parse_view(
            RunDetailView, self._send(requests.build_get_run(run, wait_s=wait_s, etag=etag, max_tasks=max_tasks))
        )

    def get_outputs(self, run: str) -> dict[str, Json]:
        """Return the outputs of a run's succeeded tasks, by task name."""
        outputs: dict[str, Json] = self._send(HttpRequest("GET", requests.build_path("runs", run, "outputs")))
        return outputs

    def get_rescue_file(self, run: str) -> dict[str, Json]:
        """Return a run's rescue file, which lists its completed work. Pass it to `submit` as `rescue`.

        Raises:
            NotFoundError: If there is no such run.
            ConflictError: If a rescue file cannot be created for the run.
        """
        found: dict[str, Json] = self._send(HttpRequest("GET", requests.build_path("runs", run, "rescue")))
        return found

    def cancel(self, run: str, *, reason: str = "") -> RunView:
        """Request the cancellation of a run. The `reason` is shown on its cancelled tasks.

        Raises:
            ConflictError: If the run has already finished.
        """
        return responses.parse_view(RunView, self._send(requests.build_cancel(run, reason)))

    def cancel_many(self, runs: Sequence[str | HasRunId], *, reason: str = "") -> list[BulkCancelResult]:
        """Cancel up to 10,000 runs in one request.

        Args:
            runs: The IDs of the runs, or the handles that `submit` returned.
            reason: The reason to show on the cancelled tasks.

        Returns:
            One result per run. Its `problem` field is set if the run could not be cancelled.
        """
        return [
            responses.parse_view(BulkCancelResult, item)
            for item in self._send(requests.build_bulk_command("cancel", runs, reason))
        ]

    def rerun(
        self,
        run: str,
        tasks: Sequence[str] = (),
        *,
        skip_downstream: bool = False,
        cancel: bool = False,
        fresh_items: bool = False,
        workflow: Workflow | Mapping[str, Json] | Path | str | None = None,
        reason: str = "",
    ) -> RunCommandResponse:
        """Run some tasks of a run again, together with their downstream tasks.

        Args:
            run: The ID of the run.
            tasks: The names of the tasks. The default is all failed tasks.
            skip_downstream: Whether to rerun only these tasks, and not the tasks that depend on them.
            cancel: Whether to cancel the current attempts of these tasks first.
            fresh_items: Whether maps among these tasks determine their items again.
            workflow: A corrected definition. The tasks that it changes are also run again.
            reason: The reason to record in the run's audit log.
        """
        extra: dict[str, Json] = {
            "tasks": list(tasks),
            "skip_downstream": skip_downstream,
            "cancel": cancel,
            "fresh_items": fresh_items,
        }
        if workflow is not None:
            extra["workflow"] = requests.load_definition(workflow)
        return responses.parse_view(
            RunCommandResponse, self._send(requests.build_run_command("rerun", run, reason, **extra))
        )

    def change(
        self,
        run: str,
        *,
        params: Mapping[str, Json] | None = None,
        priority: int | None = None,
        task: str | None = None,
        fields: Mapping[str, Json] | None = None,
        reason: str = "",
    ) -> RunCommandResponse:
        """Change a run's parameters or priority, or a task's fields. Only tasks that have not started are affected.

        Args:
            run: The ID of the run.
            params: New values for some of the parameters.
            priority: A new priority from 0 to 9.
            task: The name of the task whose fields are changed.
            fields: The task's new fields. A value of `None` removes a field.
            reason: The reason to record in the run's audit log.

        Raises:
            InvalidWorkflowError: If the changes are invalid for this workflow.
            ConflictError: If the run has finished.
        """
        extra = {
            "params": requests.as_dict("params", params),
            "priority": priority,
            "task": task,
            "fields": requests.as_dict("fields", fields),
        }
        return responses.parse_view(
            RunCommandResponse, self._send(requests.build_run_command("change", run, reason, **extra))
        )

    def add(self, run: str, workflow: Mapping[str, Json], *, reason: str = "") -> RunCommandResponse:
        """Add the tasks of a definition to a run. The new tasks may depend on the run's existing tasks.

        Raises:
            InvalidWorkflowError: If the new tasks are invalid.
            ConflictError: If the run's state does not allow adding tasks.
        """
        return responses.parse_view(
            RunCommandResponse, self._send(requests.build_run_command("add", run, reason, workflow=dict(workflow)))
        )

    def skip(
        self, run: str, task: str, *, succeeded: bool = False, output: Json = None, reason: str = ""
    ) -> RunCommandResponse:
        """Skip a task that is waiting or has failed.

        Args:
            run: The ID of the run.
            task: The name of the task.
            succeeded: Whether the run continues as if the task had succeeded.
            output: The task's output, if `succeeded` is true.
            reason: The reason to record in the run's audit log.
        """
        extra = {"task": task, "succeeded": succeeded, "output": output}
        return responses.parse_view(
            RunCommandResponse, self._send(requests.build_run_command("skip", run, reason, **extra))
        )

    def approve(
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
        extra = {"task": task, "rejected": rejected, "answer": dict(answer or {})}
        return responses.parse_view(
            RunCommandResponse, self._send(requests.build_run_command("approve", run, reason, **extra))
        )

    def pause(self, run: str, *, reason: str = "") -> RunCommandResponse:
        """Pause a run. No new tasks start, and running tasks continue."""
        return responses.parse_view(RunCommandResponse, self._send(requests.build_run_command("pause", run, reason)))

    def resume(self, run: str, *, reason: str = "") -> RunCommandResponse:
        """Resume a paused run."""
        return responses.parse_view(RunCommandResponse, self._send(requests.build_run_command("resume", run, reason)))

    def list_run_completions(self, runs: Sequence[str | HasRunId]) -> list[RunCompletion]:
        """Return the completion status of up to 10,000 runs, given as IDs or as the handles that `submit` returned.

        Runs that are no longer in the database are omitted.
        """
        return [responses.parse_view(RunCompletion, item) for item in self._send(requests.build_list_completions(runs))]

    def list_dependencies(self, run: str) -> list[DependencyView]:
        """Return the dependencies between the tasks of a run."""
        return responses.parse_view(
            DependencyPage, self._send(HttpRequest("GET", requests.build_path("runs", run, "dependencies")))
        ).needs

    def explain_run(self, run: str) -> RunExplanationView:
        """Return an explanation of what a run and its unfinished tasks are waiting for."""
        return responses.parse_view(
            RunExplanationView, self._send(HttpRequest("GET", requests.build_path("runs", run, "explanation")))
        )

    # Tasks

    def get_task(self, run: str, task: str, *, attempt: int | None = None) -> TaskDetailView:
        """Return a task with its output and earlier attempts. With `attempt`, include the spec sent to that attempt."""
        return responses.parse_view(TaskDetailView, self._send(requests.build_get_task(run, task, attempt)))

    def explain_task(self, run: str, task: str) -> TaskExplanationView:
        """Return an explanation of what a task is waiting for."""
        return responses.parse_view(
            TaskExplanationView,
            self._send(HttpRequest("GET", requests.build_path("runs", run, "tasks", task, "explanation"))),
        )

    def get_log_page(
        self,
        run: str,
        task: str,
        *,
        stream: Literal["stdout", "stderr"] = "stdout",
        attempt: int | None = None,
        start: int = 0,
    ) -> LogPage:
        """Return a page of a task's log.

        Args:
            run: The ID of the run.
            task: The name of the task.
            stream: The output stream to read.
            attempt: The number of the attempt. The default is the latest attempt.
            start: The offset in characters at which to start.

        Returns:
            The page. While its `open` field is true, more output may follow at the offset `next`.
        """
        request = requests.build_get_log_page(run, task, stream=stream, attempt=attempt, start=start)
        return responses.parse_view(LogPage, self._send(request))

    def get_logs(
        self, run: str, task: str, *, stream: Literal["stdout", "stderr"] = "stdout", attempt: int | None = None
    ) -> str:
        """Return everything that a task has written to one stream so far, by default in its latest attempt."""
        if run == LAST_RUN_NAME:  # Read all pages from the same run, even if another is submitted meanwhile.
            run = (self.get_status(run, max_tasks=0)).id
        chunks: list[str] = []
        start = 0
        while True:
            page = self.get_log_page(run, task, stream=stream, attempt=attempt, start=start)
            if not page.chunks:
                return "".join(chunks)
            chunks += [chunk.text for chunk in page.chunks]
            start = page.next

    def get_full_log_page(self, run: str, task: str, *, attempt: int | None = None, start: int = 0) -> FullLogPageView:
        """Return a page of a job's full log, which is read from the job's site.

        Pass the page's `next` as `start` to get the next page, until `next` is `None`.

        Raises:
            NotFoundError: If the site has no more of the log than the database has.
            ConflictError: If no worker at the site responds.
        """
        request = requests.build_get_full_log_page(run, task, attempt=attempt, start=start)
        return responses.parse_view(FullLogPageView, self._send(request))

    def get_health(self) -> GatewayHealthView:
        """Return whether the gateway can reach the database and the broker.

        Raises:
            GatewayUnavailableError: If the gateway itself is unreachable.
        """
        import httpx

        try:
            return responses.parse_view(GatewayHealthView, self._http.get("/health", timeout=requests.TIMEOUT_S).json())
        except (httpx.TransportError, ValueError) as error:
            raise responses.build_unavailable_error(self._address, error) from None

    # Sending requests

    def _send(self, request: HttpRequest) -> Json:
        retrier = responses.RequestRetrier(request, self._overload_timeout_s)
        while True:
            try:
                return self._send_once(request)
            except (GatewayUnavailableError, OverloadedError) as error:
                delay_s = retrier.next_delay_s(error)
                if delay_s is None:
                    raise
                if isinstance(error, OverloadedError) and self._on_busy is not None:
                    self._on_busy(error, delay_s)
            time.sleep(delay_s)

    def _send_once(self, request: HttpRequest) -> Json:
        import httpx

        if self._http.is_closed:
            raise ClientClosedError
        try:
            response = self._http.request(
                request.method,
                request.full_path,
                params=request.query,
                **request.body_kwargs,
                timeout=httpx.Timeout(request.timeout_s, pool=None),
            )
        except httpx.TransportError as error:
            raise responses.build_unavailable_error(self._address, error) from None
        return responses.parse_response(response, self._address)


class Run:
    """A handle for a run that the gateway has accepted.

    Attributes:
        id: The ID of the run.
        key: The run's idempotency key.
        new: Whether this submission created the run. It is false if a run with the same key already existed.
        note: A description of how the existing run differs from this submission, or a warning.
    """

    def __init__(self, client: Client, run: SubmittedRun) -> None:
        self._client = client
        self.id, self.key, self.new, self.note = run.id, run.key, run.new, run.note

    def __repr__(self) -> str:
        return f"Run({self.id!r}, key={self.key!r})"

    def status(self) -> RunDetailView:
        """Return the current state of the run and its tasks."""
        return self._client.get_status(self.id)

    def watch(self) -> Iterator[RunDetailView]:
        """Yield the run's current state, and then its state after each change, until it has finished."""
        detail = self.status()
        yield detail
        while not detail.is_finished:
            newer = self._client.get_status(self.id, wait_s=requests.LONG_POLL_S, etag=detail.etag)
            if newer.etag != detail.etag:
                yield newer
            detail = newer

    def wait(self, timeout: timedelta | float | None = None) -> RunDetailView:
        """Wait until the run has finished, and return its final state.

        This method keeps waiting if the gateway is temporarily unavailable.

        Args:
            timeout: The maximum time to wait, as a `timedelta` or in seconds. By default, there is no limit.

        Raises:
            TimeoutError: If the run has not finished in time. The run is not cancelled.
        """
        deadline_s = responses.compute_deadline(timeout)
        etag = ""
        while True:
            remaining_s = deadline_s - time.monotonic()
            wait_s = round(max(0.0, min(requests.LONG_POLL_S, remaining_s)), 3)
            try:
                detail = self._client.get_status(self.id, wait_s=wait_s if etag else 0, etag=etag)
            except UnavailableError:
                if remaining_s <= 0:
                    raise
                time.sleep(min(1.0, remaining_s))
                continue
            if detail.is_finished:
                return detail
            if remaining_s <= 0:
                raise TimeoutError(f"timed out while run {self.id} is still {detail.state}; the run was not cancelled")
            etag = detail.etag

    def result(self, timeout: timedelta | float | None = None) -> dict[str, Json]:
        """Wait until the run has finished, and return the outputs of its tasks by name.

        Args:
            timeout: The maximum time to wait, as a `timedelta` or in seconds. By default, there is no limit.

        Raises:
            TaskFailedError: If the run failed or was cancelled.
            TimeoutError: If the run has not finished in time. The run is not cancelled.
        """
        detail = self.wait(timeout)
        failure = responses.build_run_error(detail)
        if failure is not None:
            raise failure
        return self.outputs()

    def outputs(self) -> dict[str, Json]:
        """Return the outputs of the run's succeeded tasks, by task name."""
        return self._client.get_outputs(self.id)

    def logs(self, task: str, *, stream: Literal["stdout", "stderr"] = "stdout", attempt: int | None = None) -> str:
        """Return everything that a task has written to one stream so far, by default in its latest attempt."""
        return self._client.get_logs(self.id, task, stream=stream, attempt=attempt)

    def cancel(self) -> RunView:
        """Request the cancellation of the run.

        Raises:
            ConflictError: If the run has already finished.
        """
        return self._client.cancel(self.id)

    def rerun(self) -> RunCommandResponse:
        """Run the failed and cancelled tasks of the run again."""
        return self._client.rerun(self.id)

    def explain(self) -> RunExplanationView:
        """Return an explanation of what the run and its unfinished tasks are waiting for."""
        return self._client.explain_run(self.id)
