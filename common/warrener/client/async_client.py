"""The client of the gateway on asyncio; see `warrener.client.sync_client`.

async with AsyncClient() as client:
    run = await client.submit("plots.yaml", params={"day": "2026-11-21"})
    print(await run.result(timeout=600))
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from datetime import datetime, timedelta
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, Self

from warrener.api.admin import Health
from warrener.api.runs import Intended, Intervened, RunAsked, RunDetail, RunPage, RunView, Submitted, SubmittedRun
from warrener.api.tasks import LogPage, NeedsPage, NeedView, TaskDetail, Waiting, WaitingPage, WholeLogPage
from warrener.client import address, requests, responses
from warrener.client.batching import Together
from warrener.client.endpoints.admin import AsyncDeploymentQuestions
from warrener.client.endpoints.tasks import AsyncPages
from warrener.client.function_calls import AsyncCalling, Calls
from warrener.client.requests import Ask, Identified
from warrener.core.errors import ClientClosedError, GatewayUnavailable, Overloaded, Unavailable
from warrener.core.json_utils import Json
from warrener.messages.control import RunEnd

if TYPE_CHECKING:
    from warrener.workflow.builder import Workflow


class AsyncClient(AsyncCalling, AsyncDeploymentQuestions, AsyncPages):
    """A connection to the gateway, for programs on asyncio; the methods are those of `Client`."""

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

        self._at = address.read_address(gateway, token)
        self._patience_s, self._on_busy = patience_s, on_busy
        self._owner = address.default_owner()
        self._together = Together(self._ask)
        self.calls = Calls(self._ask, self._together, owner=self._owner, patience_s=patience_s)
        self._http = httpx.AsyncClient(
            base_url=self._at.base_url,
            headers=self._at.headers,
            transport=httpx.AsyncHTTPTransport(verify=self._at.has_certificate, uds=self._at.socket),
            trust_env=False,
        )

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the connections."""
        await self.calls.close()
        await self._http.aclose()

    # ── runs ────────────────────────────────────────────────────────────────────────────────────────────────────

    async def submit(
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
    ) -> AsyncRun:
        """Submit a workflow (built, a mapping, or the path of a YAML file); returns when its run is committed.

        The same owner (default: the user's name) and key give the same run. While the gateway takes no more,
        this waits and tries again. Runs of a workflow that are submitted at the same time share requests. `more`
        are further fields of `RunAsked`, such as `task_class`. Raises InvalidWorkflow, GatewayUnavailable, Overloaded.
        """
        one = requests.one_run(
            params, key=key, priority=priority, logical_time=logical_time, tags=tags, note=note, rescue=rescue, **more
        )
        definition = requests.definition_text(workflow)
        return AsyncRun(self, await self._together.submit(definition, owner or self._owner, one))

    async def submit_many(
        self,
        workflow: Workflow | Mapping[str, Json] | Path | str,
        runs: Sequence[RunAsked | Mapping[str, Any]],
        *,
        owner: str | None = None,
    ) -> list[AsyncRun]:
        """Submit many runs of one workflow in one transaction: all are accepted, or none.

        Each is a `RunAsked`, or a mapping with any of its fields: `{"params": {"day": 1}, "key": "day-1"}`.
        """
        answer = await self._ask(requests.submission(workflow, owner=owner, runs=runs))
        return [AsyncRun(self, run) for run in responses.read(Submitted, answer).runs]

    async def run(self, run: str) -> AsyncRun:
        """Find a run by its id or the beginning of one; raises NotFound, Conflict."""
        found = await self.status(run)
        return AsyncRun(self, SubmittedRun(id=found.id, key=found.key, new=False))

    async def runs(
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
        return responses.read(RunPage, await self._ask(ask))

    async def status(self, run: str, *, wait_s: float = 0, seen: str = "", most: int | None = None) -> RunDetail:
        """Look at a run; with `wait_s`, wait that long for a picture other than `seen`.

        `most` bounds the tasks of a large run; the failed and the running ones come first.
        """
        return responses.read(RunDetail, await self._ask(requests.show_run(run, wait_s=wait_s, seen=seen, most=most)))

    async def outputs(self, run: str) -> dict[str, Json]:
        """Return the outputs of the tasks that succeeded, by name."""
        outputs: dict[str, Json] = await self._ask(Ask("GET", requests.path_of("runs", run, "outputs")))
        return outputs

    async def rescue_file(self, run: str) -> dict[str, Json]:
        """Return the rescue file of a run, for `submit(rescue=…)`; raises NotFound, Conflict."""
        found: dict[str, Json] = await self._ask(Ask("GET", requests.path_of("runs", run, "rescue")))
        return found

    async def cancel(self, run: str, *, reason: str = "") -> RunView:
        """Ask for the end of a run, whose tasks show the reason; raises Conflict when it has ended."""
        return responses.read(RunView, await self._ask(requests.cancel(run, reason)))

    async def retry(self, run: str) -> Intervened:
        """Try the tasks again that did not succeed; raises Conflict unless the run has failed or was cancelled.

        Like every intervention, this waits a moment for the scheduler, and raises Conflict if that refuses. `pending`
        of the answer tells if the intent is only stored so far. A later `wait` sees the new end in either case.
        """
        return responses.read(Intervened, await self._ask(Ask("POST", requests.path_of("runs", run, "retry"))))

    async def cancel_many(self, runs: Sequence[str | Identified], *, reason: str = "") -> list[Intended]:
        """Cancel up to 10,000 runs, by id or as submitted, in one go; each answer has a problem if there is one."""
        return [responses.read(Intended, one) for one in await self._ask(requests.intend("cancel", runs, reason))]

    async def retry_many(self, runs: Sequence[str | Identified]) -> list[Intended]:
        """Retry up to 10,000 runs, by id or as submitted; each answer has a problem if there is one.

        Like `retry`, this waits a moment for the schedulers. A retry that is queued or still undecided has `pending`.
        """
        return [responses.read(Intended, one) for one in await self._ask(requests.intend("retry", runs))]

    async def rerun(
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
        return responses.read(Intervened, await self._ask(requests.intervene("rerun", run, reason, **more)))

    async def change(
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
        return responses.read(Intervened, await self._ask(requests.intervene("change", run, reason, **more)))

    async def add(self, run: str, workflow: Mapping[str, Json], *, reason: str = "") -> Intervened:
        """Add the tasks of a definition to a run; they may need those that it has. Raises InvalidWorkflow, Conflict."""
        return responses.read(
            Intervened, await self._ask(requests.intervene("add", run, reason, workflow=dict(workflow)))
        )

    async def skip(
        self, run: str, task: str, *, succeeded: bool = False, output: Json = None, reason: str = ""
    ) -> Intervened:
        """Pass over a task that waits or has failed; `succeeded`: as if it had succeeded with this output."""
        more = {"task": task, "succeeded": succeeded, "output": output}
        return responses.read(Intervened, await self._ask(requests.intervene("skip", run, reason, **more)))

    async def approve(
        self, run: str, task: str, answer: Mapping[str, Json] | None = None, *, rejected: bool = False, reason: str = ""
    ) -> Intervened:
        """Approve a task that waits for a person, or reject it: then it has failed.

        `answer`: values for the fields that the task asks for. Raises InvalidWorkflow if they do not fit.
        """
        more = {"task": task, "rejected": rejected, "answer": dict(answer or {})}
        return responses.read(Intervened, await self._ask(requests.intervene("approve", run, reason, **more)))

    async def pause(self, run: str, *, reason: str = "") -> Intervened:
        """Pause a run: nothing new begins, and what runs goes on."""
        return responses.read(Intervened, await self._ask(requests.intervene("pause", run, reason)))

    async def resume(self, run: str, *, reason: str = "") -> Intervened:
        """Let a paused run go on."""
        return responses.read(Intervened, await self._ask(requests.intervene("resume", run, reason)))

    async def ends(self, runs: Sequence[str | Identified]) -> list[RunEnd]:
        """Return which of up to 10,000 runs, by id or as submitted, are over; runs that left the store are missing."""
        return [responses.read(RunEnd, one) for one in await self._ask(requests.ends(runs))]

    async def needs(self, run: str) -> list[NeedView]:
        """Return which tasks of a run need which."""
        return responses.read(NeedsPage, await self._ask(Ask("GET", requests.path_of("runs", run, "needs")))).needs

    async def why(self, run: str) -> WaitingPage:
        """Say what a run and its tasks wait for."""
        return responses.read(WaitingPage, await self._ask(Ask("GET", requests.path_of("runs", run, "why"))))

    # ── tasks ───────────────────────────────────────────────────────────────────────────────────────────────────

    async def task(self, run: str, task: str, *, attempt: int | None = None) -> TaskDetail:
        """Look at a task with its output and history, and at what one attempt was told to do."""
        return responses.read(TaskDetail, await self._ask(requests.task(run, task, attempt)))

    async def why_task(self, run: str, task: str) -> Waiting:
        """Say what a task waits for."""
        return responses.read(Waiting, await self._ask(Ask("GET", requests.path_of("runs", run, "tasks", task, "why"))))

    async def log_page(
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
        return responses.read(LogPage, await self._ask(ask))

    async def logs(
        self, run: str, task: str, *, stream: Literal["stdout", "stderr"] = "stdout", attempt: int | None = None
    ) -> str:
        """Return the log of a task so far, of one stream."""
        pieces: list[str] = []
        start = 0
        while True:
            page = await self.log_page(run, task, stream=stream, attempt=attempt, start=start)
            if not page.pieces:
                return "".join(pieces)
            pieces += [piece.text for piece in page.pieces]
            start = page.next

    async def whole_log_page(self, run: str, task: str, *, attempt: int | None = None, start: int = 0) -> WholeLogPage:
        """Read the whole log of a job, from its site; ask again from `next` until that is None.

        Raises NotFound when the site keeps no more than the store, and Conflict when no worker answers there.
        """
        ask = requests.whole_log_page(run, task, attempt=attempt, start=start)
        return responses.read(WholeLogPage, await self._ask(ask))

    async def health(self) -> Health:
        """Tell whether store and broker are there; raises GatewayUnavailable."""
        import httpx

        try:
            return responses.read(Health, (await self._http.get("/health", timeout=requests.TIMEOUT_S)).json())
        except (httpx.TransportError, ValueError) as error:
            raise responses.unavailable(self._at, error) from None

    # ── asking ──────────────────────────────────────────────────────────────────────────────────────────────────

    async def _ask(self, ask: Ask) -> Json:
        tries = responses.Tries(ask, self._patience_s)
        while True:
            try:
                return await self._ask_once(ask)
            except (GatewayUnavailable, Overloaded) as error:
                pause_s = tries.pause_s(error)
                if pause_s is None:
                    raise
                if isinstance(error, Overloaded) and self._on_busy is not None:
                    self._on_busy(error, pause_s)
            await asyncio.sleep(pause_s)

    async def _ask_once(self, ask: Ask) -> Json:
        import httpx

        if self._http.is_closed:
            raise ClientClosedError
        try:
            response = await self._http.request(
                ask.method, ask.path, params=ask.query, **ask.sent, timeout=httpx.Timeout(ask.timeout_s, pool=None)
            )
        except httpx.TransportError as error:
            raise responses.unavailable(self._at, error) from None
        return responses.check(response, self._at)


class AsyncRun:
    """A run that was accepted.

    `new` tells whether this submission made the run; otherwise its key was known. `note` then says how the run differs
    from the request.
    """

    def __init__(self, client: AsyncClient, run: SubmittedRun) -> None:
        self._client = client
        self.id, self.key, self.new, self.note = run.id, run.key, run.new, run.note

    def __repr__(self) -> str:
        return f"AsyncRun({self.id!r}, key={self.key!r})"

    async def status(self) -> RunDetail:
        """Look at the run and its tasks."""
        return await self._client.status(self.id)

    async def changes(self) -> AsyncIterator[RunDetail]:
        """Yield the run now and after each change; the last picture is its end."""
        detail = await self.status()
        yield detail
        while not detail.is_over:
            newer = await self._client.status(self.id, wait_s=requests.LONG_POLL_S, seen=detail.seen)
            if newer.seen != detail.seen:
                yield newer
            detail = newer

    async def wait(self, timeout: timedelta | float | None = None) -> RunDetail:  # noqa: ASYNC109 - as Run.wait
        """Wait for the end of the run, at most `timeout` (seconds); raises TimeoutError, and the run goes on.

        This also waits for a gateway that is away meanwhile.
        """
        until = responses.deadline(timeout)
        seen = ""
        while True:
            left_s = until - time.monotonic()
            wait_s = round(max(0.0, min(requests.LONG_POLL_S, left_s)), 3)
            try:
                detail = await self._client.status(self.id, wait_s=wait_s if seen else 0, seen=seen)
            except Unavailable:
                if left_s <= 0:
                    raise
                await asyncio.sleep(min(1.0, left_s))
                continue
            if detail.is_over:
                return detail
            if left_s <= 0:
                raise TimeoutError(f"run {self.id} is still {detail.state}; it goes on")
            seen = detail.seen

    async def result(self, timeout: timedelta | float | None = None) -> dict[str, Json]:  # noqa: ASYNC109
        """Wait for the end and return the outputs; raises TaskFailed when the run did not succeed."""
        detail = await self.wait(timeout)
        failure = responses.failure(detail)
        if failure is not None:
            raise failure
        return await self.outputs()

    async def outputs(self) -> dict[str, Json]:
        """Return the outputs of the tasks that succeeded, by name."""
        return await self._client.outputs(self.id)

    async def logs(
        self, task: str, *, stream: Literal["stdout", "stderr"] = "stdout", attempt: int | None = None
    ) -> str:
        """Return the log of a task so far."""
        return await self._client.logs(self.id, task, stream=stream, attempt=attempt)

    async def cancel(self) -> RunView:
        """Ask for the end of the run; raises Conflict when it has ended."""
        return await self._client.cancel(self.id)

    async def retry(self) -> Intervened:
        """Try the tasks again that did not succeed."""
        return await self._client.retry(self.id)

    async def why(self) -> WaitingPage:
        """Say what the run and its tasks wait for."""
        return await self._client.why(self.id)
