"""The client of the gateway, for programs that wait for their answers; `AsyncClient` is for those on asyncio.

    from warrener import Client

    with Client() as client:
        run = client.submit("plots.yaml", params={"day": "2026-11-21"}, key="plots-2026-11-21")
        run.wait(timeout=600)
        print(run.outputs())

Without an address the client finds the gateway as WARRENER_GATEWAY says, else on the Unix socket of `warrener up`.
Repeating a submission with the same owner and key gives the same run. The client itself repeats safe requests, and
slows down while the gateway takes no more.

The methods of `Client` that call functions of users' own workers; `AsyncCalling` in `calls.py` has the same.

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

from warrener.api.admin import Health
from warrener.api.runs import Intended, Intervened, RunAsked, RunDetail, RunPage, RunView, Submitted, SubmittedRun
from warrener.api.tasks import LogPage, NeedsPage, NeedView, TaskDetail, Waiting, WaitingPage, WholeLogPage
from warrener.client import address, requests, responses
from warrener.client.endpoints.admin import DeploymentQuestions
from warrener.client.endpoints.tasks import Pages
from warrener.client.requests import IN_FLIGHT, Ask, Identified
from warrener.core.errors import ClientClosedError, GatewayUnavailable, Overloaded, Unavailable
from warrener.core.json_utils import Json
from warrener.messages.control import RunEnd

if TYPE_CHECKING:
    from warrener.client.async_client import AsyncClient
    from warrener.client.executor import CallExecutor, CallThread
if TYPE_CHECKING:
    from warrener.client.async_client import AsyncClient
    from warrener.workflow.builder import Workflow


class Calling:
    """The calls of `Client`."""

    def __init__(self, connect: Callable[[], AsyncClient]) -> None:
        self._connect = connect
        self._thread: CallThread | None = None
        self._is_closed = False
        self._starting = Lock()

    def call(
        self, function: str, /, *, once: bool = False, task: Mapping[str, Any] | None = None, **args: Json
    ) -> Future[Json]:
        """Call `app.function` of a user's own worker: `client.call("images.thumbnail", path="a.png").result()`.

        `task` holds further fields of the task (`retry`, `timeout`, …). Cancelling the future cancels the call; a
        time-out of `result` does not. `result` raises TaskFailed, with cause and message, when the function fails.
        """
        from warrener.client.function_calls import Function

        return self._calls().call(Function.of(function, once=once, task=task), args)

    def map(
        self,
        function: str,
        /,
        *,
        in_flight: int = IN_FLIGHT,
        once: bool = False,
        task: Mapping[str, Any] | None = None,
        **args: Iterable[Json],
    ) -> Iterator[Json]:
        """Call a function for each value of its arguments; yield the results in this order.

        `client.map("images.thumbnail", path=paths, size=itertools.repeat(64))`. At most `in_flight` calls are under way
        or wait to be yielded. The first failure is raised, and ends the others.
        """
        from warrener.client.function_calls import Function

        called = Function.of(function, once=once, task=task)
        return self._calls().map(called, called.each(args, in_flight), in_flight)

    def executor(self, *, once: bool = False, task: Mapping[str, Any] | None = None) -> CallExecutor:
        """Return a `concurrent.futures.Executor` whose functions run on users' own workers."""
        from warrener.client.executor import CallExecutor

        return CallExecutor(self._calls(), once=once, task=task)

    def _calls(self) -> CallThread:
        from warrener.client.executor import CallThread

        with self._starting:
            if self._is_closed:
                raise ClientClosedError
            if self._thread is None:
                self._thread = CallThread(self._connect())
            return self._thread

    def _end_calls(self) -> None:
        """Give up the calls that have not ended; their runs go on."""
        with self._starting:
            thread, self._thread, self._is_closed = self._thread, None, True
        if thread is not None:
            thread.close()


class Client(Calling, DeploymentQuestions, Pages):
    """A connection to the gateway; safe to use from several threads."""

    def __init__(
        self,
        gateway: str | None = None,
        *,
        token: str | None = None,
        patience_s: float = responses.PATIENCE_S,
        on_busy: Callable[[Overloaded, float], None] | None = None,
    ) -> None:
        """`patience_s`: how long a call goes on trying while the gateway takes no more; Overloaded is raised then.

        `on_busy` hears of each such answer, and for how many seconds the call waits now.
        """
        import httpx

        def for_calls() -> AsyncClient:
            from warrener.client.async_client import AsyncClient

            return AsyncClient(gateway, token=token, patience_s=patience_s, on_busy=on_busy)

        super().__init__(for_calls)
        self._at = address.read_address(gateway, token)
        self._patience_s, self._on_busy = patience_s, on_busy
        self._http = httpx.Client(
            base_url=self._at.base_url,
            headers=self._at.headers,
            transport=httpx.HTTPTransport(verify=self._at.has_certificate, uds=self._at.socket),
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
        self._end_calls()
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
        **more: Any,
    ) -> Run:
        """Submit a workflow (built, a mapping, or the path of a YAML file); returns when its run is committed.

        The same owner (default: the user's name) and key give the same run. While the gateway takes no more,
        this waits and tries again. Raises InvalidWorkflow, GatewayUnavailable, Overloaded.

        `rescue`: what an earlier run has done (see `rescue_file`), and this one need not do again.
        `more`: `task_class`, `project`, `strict`, `not_before` and `expires`, as `RunAsked` has them.
        """
        one = requests.one_run(
            params, key=key, priority=priority, logical_time=logical_time, tags=tags, note=note, rescue=rescue, **more
        )
        return self.submit_many(workflow, [one], owner=owner)[0]

    def submit_many(
        self,
        workflow: Workflow | Mapping[str, Json] | Path | str,
        runs: Sequence[RunAsked | Mapping[str, Any]],
        *,
        owner: str | None = None,
    ) -> list[Run]:
        """Submit many runs of one workflow in one transaction: all are accepted, or none.

        Each is a `RunAsked`, or a mapping with any of its fields: `{"params": {"day": 1}, "key": "day-1"}`.
        """
        answer = self._ask(requests.submission(workflow, owner=owner, runs=runs))
        return [Run(self, run) for run in responses.read(Submitted, answer).runs]

    def run(self, run: str) -> Run:
        """Find a run by its id or the beginning of one; raises NotFound, Conflict."""
        found = self.status(run)
        return Run(self, SubmittedRun(id=found.id, key=found.key, new=False))

    def runs(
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
        ask = requests.list_runs(
            state=state, owner=owner, workflow=workflow, tags=tags, params=params, outputs=outputs,
            before=before, limit=limit,
        )  # fmt: skip
        return responses.read(RunPage, self._ask(ask))

    def status(self, run: str, *, wait_s: float = 0, seen: str = "", most: int | None = None) -> RunDetail:
        """Look at a run; with `wait_s`, wait that long for a picture other than `seen`.

        `most` bounds the tasks of a large run; the failed and the running ones come first.
        """
        return responses.read(RunDetail, self._ask(requests.show_run(run, wait_s=wait_s, seen=seen, most=most)))

    def outputs(self, run: str) -> dict[str, Json]:
        """Return the outputs of the tasks that succeeded, by name."""
        outputs: dict[str, Json] = self._ask(Ask("GET", requests.path_of("runs", run, "outputs")))
        return outputs

    def rescue_file(self, run: str) -> dict[str, Json]:
        """Return the rescue file of a run, for `submit(rescue=…)`; raises NotFound, Conflict."""
        found: dict[str, Json] = self._ask(Ask("GET", requests.path_of("runs", run, "rescue")))
        return found

    def cancel(self, run: str, *, reason: str = "") -> RunView:
        """Ask for the end of a run, whose tasks show the reason; raises Conflict when it has ended."""
        return responses.read(RunView, self._ask(requests.cancel(run, reason)))

    def retry(self, run: str) -> Intervened:
        """Try the tasks again that did not succeed; raises Conflict unless the run has failed or was cancelled.

        Like every intervention, this waits a moment for the scheduler, and raises Conflict if that refuses. `pending`
        of the answer tells if the intent is only stored so far. A later `wait` sees the new end in either case.
        """
        return responses.read(Intervened, self._ask(Ask("POST", requests.path_of("runs", run, "retry"))))

    def cancel_many(self, runs: Sequence[str | Identified], *, reason: str = "") -> list[Intended]:
        """Cancel up to 10,000 runs, by id or as submitted, in one go; each answer has a problem if there is one."""
        return [responses.read(Intended, one) for one in self._ask(requests.intend("cancel", runs, reason))]

    def retry_many(self, runs: Sequence[str | Identified]) -> list[Intended]:
        """Retry up to 10,000 runs, by id or as submitted; each answer has a problem if there is one.

        Like `retry`, this waits a moment for the schedulers. A retry that is queued or still undecided has `pending`.
        """
        return [responses.read(Intended, one) for one in self._ask(requests.intend("retry", runs))]

    def rerun(
        self,
        run: str,
        tasks: Sequence[str] = (),
        *,
        alone: bool = False,
        cancel: bool = False,
        fresh_items: bool = False,
        workflow: Workflow | Mapping[str, Json] | Path | str | None = None,
        reason: str = "",
    ) -> Intervened:
        """Run tasks of a run again, and all that follows them; without names, those that failed.

        `alone`: no tasks that follow. `cancel`: the present attempts of these tasks are cancelled first. `workflow`: a
        mended definition; tasks that it changes run again, too. `fresh_items`: maps find their items anew.
        """
        more: dict[str, Json] = {"tasks": list(tasks), "alone": alone, "cancel": cancel, "fresh_items": fresh_items}
        if workflow is not None:
            more["workflow"] = requests.definition_of(workflow)
        return responses.read(Intervened, self._ask(requests.intervene("rerun", run, reason, **more)))

    def change(
        self,
        run: str,
        *,
        params: Mapping[str, Json] | None = None,
        priority: int | None = None,
        task: str | None = None,
        fields: Mapping[str, Json] | None = None,
        reason: str = "",
    ) -> Intervened:
        """Change the parameters or the priority of a run, or the fields of a task, for tasks that have not begun.

        Raises InvalidWorkflow if they do not fit, and Conflict for a run that is over.
        """
        more = {
            "params": requests.as_dict("params", params),
            "priority": priority,
            "task": task,
            "fields": requests.as_dict("fields", fields),
        }
        return responses.read(Intervened, self._ask(requests.intervene("change", run, reason, **more)))

    def add(self, run: str, workflow: Mapping[str, Json], *, reason: str = "") -> Intervened:
        """Add the tasks of a definition to a run; they may need those that it has. Raises InvalidWorkflow, Conflict."""
        return responses.read(Intervened, self._ask(requests.intervene("add", run, reason, workflow=dict(workflow))))

    def skip(
        self, run: str, task: str, *, succeeded: bool = False, output: Json = None, reason: str = ""
    ) -> Intervened:
        """Pass over a task that waits or has failed; `succeeded`: as if it had succeeded with this output."""
        more = {"task": task, "succeeded": succeeded, "output": output}
        return responses.read(Intervened, self._ask(requests.intervene("skip", run, reason, **more)))

    def approve(
        self, run: str, task: str, answer: Mapping[str, Json] | None = None, *, rejected: bool = False, reason: str = ""
    ) -> Intervened:
        """Approve a task that waits for a person, or reject it: then it has failed.

        `answer`: values for the fields that the task asks for. Raises InvalidWorkflow if they do not fit.
        """
        more = {"task": task, "rejected": rejected, "answer": dict(answer or {})}
        return responses.read(Intervened, self._ask(requests.intervene("approve", run, reason, **more)))

    def pause(self, run: str, *, reason: str = "") -> Intervened:
        """Pause a run: nothing new begins, and what runs goes on."""
        return responses.read(Intervened, self._ask(requests.intervene("pause", run, reason)))

    def resume(self, run: str, *, reason: str = "") -> Intervened:
        """Let a paused run go on."""
        return responses.read(Intervened, self._ask(requests.intervene("resume", run, reason)))

    def ends(self, runs: Sequence[str | Identified]) -> list[RunEnd]:
        """Return which of up to 10,000 runs, by id or as submitted, are over; runs that left the store are missing."""
        return [responses.read(RunEnd, one) for one in self._ask(requests.ends(runs))]

    def needs(self, run: str) -> list[NeedView]:
        """Return which tasks of a run need which."""
        return responses.read(NeedsPage, self._ask(Ask("GET", requests.path_of("runs", run, "needs")))).needs

    def why(self, run: str) -> WaitingPage:
        """Say what a run and its tasks wait for."""
        return responses.read(WaitingPage, self._ask(Ask("GET", requests.path_of("runs", run, "why"))))

    # ── tasks ───────────────────────────────────────────────────────────────────────────────────────────────────

    def task(self, run: str, task: str, *, attempt: int | None = None) -> TaskDetail:
        """Look at a task with its output and history, and at what one attempt was told to do."""
        return responses.read(TaskDetail, self._ask(requests.task(run, task, attempt)))

    def why_task(self, run: str, task: str) -> Waiting:
        """Say what a task waits for."""
        return responses.read(Waiting, self._ask(Ask("GET", requests.path_of("runs", run, "tasks", task, "why"))))

    def log_page(
        self,
        run: str,
        task: str,
        *,
        stream: Literal["stdout", "stderr"] = "stdout",
        attempt: int | None = None,
        start: int = 0,
    ) -> LogPage:
        """Read a part of a task's log, from an offset; ask again from `next` while `open`."""
        ask = requests.log_page(run, task, stream=stream, attempt=attempt, start=start)
        return responses.read(LogPage, self._ask(ask))

    def logs(
        self, run: str, task: str, *, stream: Literal["stdout", "stderr"] = "stdout", attempt: int | None = None
    ) -> str:
        """Return the log of a task so far, of one stream."""
        pieces: list[str] = []
        start = 0
        while True:
            page = self.log_page(run, task, stream=stream, attempt=attempt, start=start)
            if not page.pieces:
                return "".join(pieces)
            pieces += [piece.text for piece in page.pieces]
            start = page.next

    def whole_log_page(self, run: str, task: str, *, attempt: int | None = None, start: int = 0) -> WholeLogPage:
        """Read the whole log of a job, from its site; ask again from `next` until that is None.

        Raises NotFound when the site keeps no more than the store, and Conflict when no worker answers there.
        """
        ask = requests.whole_log_page(run, task, attempt=attempt, start=start)
        return responses.read(WholeLogPage, self._ask(ask))

    def health(self) -> Health:
        """Tell whether store and broker are there; raises GatewayUnavailable."""
        import httpx

        try:
            return responses.read(Health, self._http.get("/health", timeout=requests.TIMEOUT_S).json())
        except (httpx.TransportError, ValueError) as error:
            raise responses.unavailable(self._at, error) from None

    # ── asking ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _ask(self, ask: Ask) -> Json:
        tries = responses.Tries(ask, self._patience_s)
        while True:
            try:
                return self._ask_once(ask)
            except (GatewayUnavailable, Overloaded) as error:
                pause_s = tries.pause_s(error)
                if pause_s is None:
                    raise
                if isinstance(error, Overloaded) and self._on_busy is not None:
                    self._on_busy(error, pause_s)
            time.sleep(pause_s)

    def _ask_once(self, ask: Ask) -> Json:
        import httpx

        if self._http.is_closed:
            raise ClientClosedError
        try:
            response = self._http.request(
                ask.method, ask.path, params=ask.query, **ask.sent, timeout=httpx.Timeout(ask.timeout_s, pool=None)
            )
        except httpx.TransportError as error:
            raise responses.unavailable(self._at, error) from None
        return responses.check(response, self._at)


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

    def status(self) -> RunDetail:
        """Look at the run and its tasks."""
        return self._client.status(self.id)

    def changes(self) -> Iterator[RunDetail]:
        """Yield the run now and after each change; the last picture is its end."""
        detail = self.status()
        yield detail
        while not detail.is_over:
            newer = self._client.status(self.id, wait_s=requests.LONG_POLL_S, seen=detail.seen)
            if newer.seen != detail.seen:
                yield newer
            detail = newer

    def wait(self, timeout: timedelta | float | None = None) -> RunDetail:
        """Wait for the end of the run, at most `timeout` (seconds); raises TimeoutError, and the run goes on.

        This also waits for a gateway that is away meanwhile.
        """
        until = responses.deadline(timeout)
        seen = ""
        while True:
            left_s = until - time.monotonic()
            wait_s = round(max(0.0, min(requests.LONG_POLL_S, left_s)), 3)
            try:
                detail = self._client.status(self.id, wait_s=wait_s if seen else 0, seen=seen)
            except Unavailable:
                if left_s <= 0:
                    raise
                time.sleep(min(1.0, left_s))
                continue
            if detail.is_over:
                return detail
            if left_s <= 0:
                raise TimeoutError(f"run {self.id} is still {detail.state}; it goes on")
            seen = detail.seen

    def result(self, timeout: timedelta | float | None = None) -> dict[str, Json]:
        """Wait for the end and return the outputs; raises TaskFailed when the run did not succeed."""
        detail = self.wait(timeout)
        failure = responses.failure(detail)
        if failure is not None:
            raise failure
        return self.outputs()

    def outputs(self) -> dict[str, Json]:
        """Return the outputs of the tasks that succeeded, by name."""
        return self._client.outputs(self.id)

    def logs(self, task: str, *, stream: Literal["stdout", "stderr"] = "stdout", attempt: int | None = None) -> str:
        """Return the log of a task so far."""
        return self._client.logs(self.id, task, stream=stream, attempt=attempt)

    def cancel(self) -> RunView:
        """Ask for the end of the run; raises Conflict when it has ended."""
        return self._client.cancel(self.id)

    def retry(self) -> Intervened:
        """Try the tasks again that did not succeed."""
        return self._client.retry(self.id)

    def why(self) -> WaitingPage:
        """Say what the run and its tasks wait for."""
        return self._client.why(self.id)
