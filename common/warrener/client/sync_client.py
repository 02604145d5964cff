"""The client of the gateway, for programs that wait for their answers; `AsyncClient` is for those on asyncio.

    from warrener import Client

    with Client() as client:
        run = client.submit("plots.yaml", params={"day": "2026-11-21"}, key="plots-2026-11-21")
        run.wait(timeout=600)
        print(run.outputs())

Without an address the client finds the gateway as WARRENER_GATEWAY says, else on the Unix socket of `warrener up`.
Repeating a submission with the same owner and key gives the same run. The client itself repeats safe requests, and
slows down while the gateway takes no more.

The methods of `Client` that call functions of users' own workers; `AsyncFunctionCallApi` in `calls.py` has the same.

The code behind them is loaded with the first call, because most commands make none.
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
    BulkCommandResult,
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
from warrener.core.json_utils import Json
from warrener.messages.control import RunCompletion

if TYPE_CHECKING:
    from warrener.client.async_client import AsyncClient
    from warrener.client.executor import FunctionCallThread, RemoteExecutor
if TYPE_CHECKING:
    from warrener.client.async_client import AsyncClient
    from warrener.workflow.builder import Workflow


class FunctionCallApi:
    """The calls of `Client`."""

    def __init__(self, connect: Callable[[], AsyncClient]) -> None:
        self._connect = connect
        self._thread: FunctionCallThread | None = None
        self._is_closed = False
        self._start_lock = Lock()

    def call(
        self, function: str, /, *, once: bool = False, task: Mapping[str, Any] | None = None, **args: Json
    ) -> Future[Json]:
        """Call `app.function` of a user's own worker: `client.call("images.thumbnail", path="a.png").result()`.

        `task` holds further fields of the task (`retry`, `timeout`, …). Cancelling the future cancels the call; a
        time-out of `result` does not. `result` raises TaskFailed, with cause and message, when the function fails.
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
        """Call a function for each value of its arguments; yield the results in this order.

        `client.map("images.thumbnail", path=paths, size=itertools.repeat(64))`. At most `in_flight` calls are under way
        or wait to be yielded. The first failure is raised, and ends the others.
        """
        from warrener.client.function_calls import RemoteFunction

        remote_function = RemoteFunction.create(function, once=once, task=task)
        return self._get_call_thread().map(remote_function, remote_function.zip_arguments(args, in_flight), in_flight)

    def create_executor(self, *, once: bool = False, task: Mapping[str, Any] | None = None) -> RemoteExecutor:
        """Return a `concurrent.futures.Executor` whose functions run on users' own workers."""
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
        """Give up the calls that have not ended; their runs go on."""
        with self._start_lock:
            thread, self._thread, self._is_closed = self._thread, None, True
        if thread is not None:
            thread.close()


class Client(FunctionCallApi, AdminApi, TaskListApi):
    """A connection to the gateway; safe to use from several threads."""

    def __init__(
        self,
        gateway: str | None = None,
        *,
        token: str | None = None,
        overload_timeout_s: float = responses.OVERLOAD_TIMEOUT_S,
        on_busy: Callable[[OverloadedError, float], None] | None = None,
    ) -> None:
        """`patience_s`: how long a call goes on trying while the gateway takes no more; Overloaded is raised then.

        `on_busy` hears of each such answer, and for how many seconds the call waits now.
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
        """Close the connections."""
        self._close_calls()
        self._http.close()

    # ── runs ────────────────────────────────────────────────────────────────────────────────────────────────────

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
        """Submit a workflow (built, a mapping, or the path of a YAML file); returns when its run is committed.

        The same owner (default: the user's name) and key give the same run. While the gateway takes no more,
        this waits and tries again. Raises InvalidWorkflow, GatewayUnavailable, Overloaded.

        `rescue`: what an earlier run has done (see `rescue_file`), and this one need not do again.
        `more`: `task_class`, `project`, `strict`, `not_before` and `expires`, as `RunRequest` has them.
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
        """Submit many runs of one workflow in one transaction: all are accepted, or none.

        Each is a `RunRequest`, or a mapping with any of its fields: `{"params": {"day": 1}, "key": "day-1"}`.
        """
        response = self._send(requests.build_submission(workflow, owner=owner, runs=runs))
        return [Run(self, run) for run in responses.parse_view(SubmitResponse, response).runs]

    def get_run(self, run: str) -> Run:
        """Find a run by its id or the beginning of one; raises NotFound, Conflict."""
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
        """List runs, newest first; give `next` of the page as `before` for the following one.

        A run is listed if it has all of `tags`, was given all of `params`, and its tasks have all of `outputs`. For one
        page, only some thousand runs are searched: a page may be empty, so go on until `next` is None.
        """
        request = requests.build_list_runs(
            state=state, owner=owner, workflow=workflow, tags=tags, params=params, outputs=outputs,
            before=before, limit=limit,
        )  # fmt: skip
        return responses.parse_view(RunPage, self._send(request))

    def get_status(self, run: str, *, wait_s: float = 0, etag: str = "", max_tasks: int | None = None) -> RunDetailView:
        """Look at a run; with `wait_s`, wait that long for a picture other than `seen`.

        `most` bounds the tasks of a large run; the failed and the running ones come first.
        """
        return responses.parse_view(
            RunDetailView, self._send(requests.build_get_run(run, wait_s=wait_s, etag=etag, max_tasks=max_tasks))
        )

    def get_outputs(self, run: str) -> dict[str, Json]:
        """Return the outputs of the tasks that succeeded, by name."""
        outputs: dict[str, Json] = self._send(HttpRequest("GET", requests.build_path("runs", run, "outputs")))
        return outputs

    def get_rescue_file(self, run: str) -> dict[str, Json]:
        """Return the rescue file of a run, for `submit(rescue=…)`; raises NotFound, Conflict."""
        found: dict[str, Json] = self._send(HttpRequest("GET", requests.build_path("runs", run, "rescue")))
        return found

    def cancel(self, run: str, *, reason: str = "") -> RunView:
        """Ask for the end of a run, whose tasks show the reason; raises Conflict when it has ended."""
        return responses.parse_view(RunView, self._send(requests.build_cancel(run, reason)))

    def retry(self, run: str) -> RunCommandResponse:
        """Try the tasks again that did not succeed; raises Conflict unless the run has failed or was cancelled.

        Like every intervention, this waits a moment for the scheduler, and raises Conflict if that refuses. `pending`
        of the answer tells if the intent is only stored so far. A later `wait` sees the new end in either case.
        """
        return responses.parse_view(
            RunCommandResponse, self._send(HttpRequest("POST", requests.build_path("runs", run, "retry")))
        )

    def cancel_many(self, runs: Sequence[str | HasRunId], *, reason: str = "") -> list[BulkCommandResult]:
        """Cancel up to 10,000 runs, by id or as submitted, in one go; each answer has a problem if there is one."""
        return [
            responses.parse_view(BulkCommandResult, item)
            for item in self._send(requests.build_bulk_command("cancel", runs, reason))
        ]

    def retry_many(self, runs: Sequence[str | HasRunId]) -> list[BulkCommandResult]:
        """Retry up to 10,000 runs, by id or as submitted; each answer has a problem if there is one.

        Like `retry`, this waits a moment for the schedulers. A retry that is queued or still undecided has `pending`.
        """
        return [
            responses.parse_view(BulkCommandResult, item)
            for item in self._send(requests.build_bulk_command("retry", runs))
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
        """Run tasks of a run again, and all that follows them; without names, those that failed.

        `alone`: no tasks that follow. `cancel`: the present attempts of these tasks are cancelled first. `workflow`: a
        mended definition; tasks that it changes run again, too. `fresh_items`: maps find their items anew.
        """
        extra: dict[str, Json] = {
            "tasks": list(tasks),
            "alone": skip_downstream,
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
        """Change the parameters or the priority of a run, or the fields of a task, for tasks that have not begun.

        Raises InvalidWorkflow if they do not fit, and Conflict for a run that is over.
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
        """Add the tasks of a definition to a run; they may need those that it has. Raises InvalidWorkflow, Conflict."""
        return responses.parse_view(
            RunCommandResponse, self._send(requests.build_run_command("add", run, reason, workflow=dict(workflow)))
        )

    def skip(
        self, run: str, task: str, *, succeeded: bool = False, output: Json = None, reason: str = ""
    ) -> RunCommandResponse:
        """Pass over a task that waits or has failed; `succeeded`: as if it had succeeded with this output."""
        extra = {"task": task, "succeeded": succeeded, "output": output}
        return responses.parse_view(
            RunCommandResponse, self._send(requests.build_run_command("skip", run, reason, **extra))
        )

    def approve(
        self, run: str, task: str, answer: Mapping[str, Json] | None = None, *, rejected: bool = False, reason: str = ""
    ) -> RunCommandResponse:
        """Approve a task that waits for a person, or reject it: then it has failed.

        `answer`: values for the fields that the task asks for. Raises InvalidWorkflow if they do not fit.
        """
        extra = {"task": task, "rejected": rejected, "answer": dict(answer or {})}
        return responses.parse_view(
            RunCommandResponse, self._send(requests.build_run_command("approve", run, reason, **extra))
        )

    def pause(self, run: str, *, reason: str = "") -> RunCommandResponse:
        """Pause a run: nothing new begins, and what runs goes on."""
        return responses.parse_view(RunCommandResponse, self._send(requests.build_run_command("pause", run, reason)))

    def resume(self, run: str, *, reason: str = "") -> RunCommandResponse:
        """Let a paused run go on."""
        return responses.parse_view(RunCommandResponse, self._send(requests.build_run_command("resume", run, reason)))

    def list_run_ends(self, runs: Sequence[str | HasRunId]) -> list[RunCompletion]:
        """Return which of up to 10,000 runs, by id or as submitted, are over; runs that left the store are missing."""
        return [responses.parse_view(RunCompletion, item) for item in self._send(requests.build_list_ends(runs))]

    def list_dependencies(self, run: str) -> list[DependencyView]:
        """Return which tasks of a run need which."""
        return responses.parse_view(
            DependencyPage, self._send(HttpRequest("GET", requests.build_path("runs", run, "needs")))
        ).needs

    def explain_run(self, run: str) -> RunExplanationView:
        """Say what a run and its tasks wait for."""
        return responses.parse_view(
            RunExplanationView, self._send(HttpRequest("GET", requests.build_path("runs", run, "why")))
        )

    # ── tasks ───────────────────────────────────────────────────────────────────────────────────────────────────

    def get_task(self, run: str, task: str, *, attempt: int | None = None) -> TaskDetailView:
        """Look at a task with its output and history, and at what one attempt was told to do."""
        return responses.parse_view(TaskDetailView, self._send(requests.build_get_task(run, task, attempt)))

    def explain_task(self, run: str, task: str) -> TaskExplanationView:
        """Say what a task waits for."""
        return responses.parse_view(
            TaskExplanationView, self._send(HttpRequest("GET", requests.build_path("runs", run, "tasks", task, "why")))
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
        """Read a part of a task's log, from an offset; ask again from `next` while `open`."""
        request = requests.build_get_log_page(run, task, stream=stream, attempt=attempt, start=start)
        return responses.parse_view(LogPage, self._send(request))

    def get_logs(
        self, run: str, task: str, *, stream: Literal["stdout", "stderr"] = "stdout", attempt: int | None = None
    ) -> str:
        """Return the log of a task so far, of one stream."""
        chunks: list[str] = []
        start = 0
        while True:
            page = self.get_log_page(run, task, stream=stream, attempt=attempt, start=start)
            if not page.pieces:
                return "".join(chunks)
            chunks += [chunk.text for chunk in page.pieces]
            start = page.next

    def get_full_log_page(self, run: str, task: str, *, attempt: int | None = None, start: int = 0) -> FullLogPageView:
        """Read the whole log of a job, from its site; ask again from `next` until that is None.

        Raises NotFound when the site keeps no more than the store, and Conflict when no worker answers there.
        """
        request = requests.build_get_full_log_page(run, task, attempt=attempt, start=start)
        return responses.parse_view(FullLogPageView, self._send(request))

    def get_health(self) -> GatewayHealthView:
        """Tell whether store and broker are there; raises GatewayUnavailable."""
        import httpx

        try:
            return responses.parse_view(GatewayHealthView, self._http.get("/health", timeout=requests.TIMEOUT_S).json())
        except (httpx.TransportError, ValueError) as error:
            raise responses.build_unavailable_error(self._address, error) from None

    # ── asking ──────────────────────────────────────────────────────────────────────────────────────────────────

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
                request.path,
                params=request.query,
                **request.body_kwargs,
                timeout=httpx.Timeout(request.timeout_s, pool=None),
            )
        except httpx.TransportError as error:
            raise responses.build_unavailable_error(self._address, error) from None
        return responses.parse_response(response, self._address)


class Run:
    """A run that was accepted.

    `new` tells whether this submission made the run; otherwise its key was known. `note` then says how the run differs
    from the request.
    """

    def __init__(self, client: Client, run: SubmittedRun) -> None:
        self._client = client
        self.id, self.key, self.new, self.note = run.id, run.key, run.new, run.note

    def __repr__(self) -> str:
        return f"Run({self.id!r}, key={self.key!r})"

    def status(self) -> RunDetailView:
        """Look at the run and its tasks."""
        return self._client.get_status(self.id)

    def watch(self) -> Iterator[RunDetailView]:
        """Yield the run now and after each change; the last picture is its end."""
        detail = self.status()
        yield detail
        while not detail.is_finished:
            newer = self._client.get_status(self.id, wait_s=requests.LONG_POLL_S, etag=detail.seen)
            if newer.seen != detail.seen:
                yield newer
            detail = newer

    def wait(self, timeout: timedelta | float | None = None) -> RunDetailView:
        """Wait for the end of the run, at most `timeout` (seconds); raises TimeoutError, and the run goes on.

        This also waits for a gateway that is away meanwhile.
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
                raise TimeoutError(f"run {self.id} is still {detail.state}; it goes on")
            etag = detail.seen

    def result(self, timeout: timedelta | float | None = None) -> dict[str, Json]:
        """Wait for the end and return the outputs; raises TaskFailed when the run did not succeed."""
        detail = self.wait(timeout)
        failure = responses.build_run_error(detail)
        if failure is not None:
            raise failure
        return self.outputs()

    def outputs(self) -> dict[str, Json]:
        """Return the outputs of the tasks that succeeded, by name."""
        return self._client.get_outputs(self.id)

    def logs(self, task: str, *, stream: Literal["stdout", "stderr"] = "stdout", attempt: int | None = None) -> str:
        """Return the log of a task so far."""
        return self._client.get_logs(self.id, task, stream=stream, attempt=attempt)

    def cancel(self) -> RunView:
        """Ask for the end of the run; raises Conflict when it has ended."""
        return self._client.cancel(self.id)

    def retry(self) -> RunCommandResponse:
        """Try the tasks again that did not succeed."""
        return self._client.retry(self.id)

    def explain(self) -> RunExplanationView:
        """Say what the run and its tasks wait for."""
        return self._client.explain_run(self.id)
