"""The simulated user, who submits runs and sends commands by message (with or without a reply) or via the store."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any, Literal

from tests.simulation import schedules
from tests.simulation.broker import SimBroker
from tests.simulation.events import producers
from tests.simulation.invariants import MANUAL_OUTPUT, InvariantChecker
from tests.simulation.store import SimStore
from tests.simulation.trace import Trace
from warrener.api.runs import RerunRequest, SkipTaskRequest
from warrener.broker.base import Message, QueueDeclaration
from warrener.broker.topology import CONTROL_EXCHANGE, REPORTS_EXCHANGE, SUBMISSIONS_QUEUE
from warrener.core.cpu_limit import stopped_cpu_clock
from warrener.core.errors import (
    BrokerUnavailableError,
    InvalidMessageError,
    InvalidRequestError,
    StoreRejectedError,
    StoreUnavailableError,
    UnavailableError,
)
from warrener.formats.json_utils import dump_json
from warrener.messages.base import MessageBody, decode, encode
from warrener.messages.control import SchedulerWakeupMessage
from warrener.messages.signing import SIGNATURE_HEADER, SubmissionSigningKey
from warrener.messages.submissions import CancelRunsMessage, RunSubmission, SubmitMessage, SubmitReply
from warrener.model.ids import RunId, RunIdempotencyKey, get_run_shard, new_token
from warrener.model.run_states import FINAL_RUN_STATES
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import CommandAction, NewRunCommand
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.suspensions import SuspensionRow
from warrener_services.control_plane.runs.run_admission import SubmissionPlanner, build_definition_row
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.queries.runs import find_latest_run
from warrener_services.gateway.runs.linked_runs import rerun_in_linked_run, skip_in_linked_run

OWNER = "tester"
_REPLIES = QueueDeclaration("replies.client", exclusive=True)


class SimClient:
    """The simulated client. It never crashes, but its connections can fail."""

    def __init__(
        self, broker: SimBroker, store: SimStore, checks: InvariantChecker,
        *, key: SubmissionSigningKey, rng: Random, trace: Trace, clock: Any, shards: int,
    ) -> None:  # fmt: skip
        self._broker, self._store, self._key, self._checks = broker, store, key, checks
        self._rng, self._trace, self._now, self._shards = rng, trace, clock.now, shards
        self._gateway = GatewayContext(store, broker, clock, rng, "gateway", shards=shards, cpu_clock=stopped_cpu_clock)
        self._answered = asyncio.Condition()
        self.confirmed: set[str] = set()
        """The keys of submissions that the broker confirmed and that the client will not resend."""

    async def listen(self) -> None:
        """Consume the replies to submissions, and commit the gateway's submissions, until cancelled."""
        await asyncio.gather(self._receive_replies(), self._gateway.submission_writer.run())

    async def _receive_replies(self) -> None:
        subscription = None
        while subscription is None:
            try:
                subscription = await self._broker.subscribe([_REPLIES], prefetch=10)
            except BrokerUnavailableError:
                await asyncio.sleep(1)
        while True:
            deliveries = await subscription.receive(10)
            for delivery in deliveries:
                with suppress(InvalidMessageError):  # The attacker sends invalid messages.
                    for result in decode(delivery.kind, delivery.body, SubmitReply).results:
                        assert result.run is not None, result.problems
                        self._checks.record_acceptance(OWNER, result.key, result.run)
            await subscription.ack(deliveries)
            async with self._answered:
                self._answered.notify_all()

    # ── Submissions ──────────────────────────────────────────────────────────────────────────────────────────

    async def submit(self, workflow: dict[str, Any], keys: list[str], transport: str) -> None:
        """Submit one run for each key, and retry until the submission is accepted."""
        self._trace.add("client", "submit", transport, *keys)
        if transport == "store":
            for key in keys:
                await self._insert(WorkflowDefinition.parse(workflow), key)
        elif transport == "blind":
            await self._publish_once(workflow, keys)
        else:
            await self._publish_until_answered(workflow, keys)

    async def _publish_once(self, workflow: dict[str, Any], keys: list[str]) -> None:
        while not await self._publish(self._submission(workflow, keys, reply=False)):
            await asyncio.sleep(1)
        self.confirmed.update(keys)

    async def _publish_until_answered(self, workflow: dict[str, Any], keys: list[str]) -> None:
        while not all((OWNER, key) in self._checks.accepted for key in keys):
            await self._publish(self._submission(workflow, keys, reply=True))
            try:
                async with asyncio.timeout(3), self._answered:
                    await self._answered.wait()
            except TimeoutError:
                pass

    def _submission(self, workflow: dict[str, Any], keys: list[str], *, reply: bool) -> Message:
        body = SubmitMessage(owner=OWNER, workflow=workflow, runs=[RunSubmission(key=key) for key in keys])
        return self._message(REPORTS_EXCHANGE, "submissions", body, reply_to=_REPLIES.name if reply else None)

    async def _insert(self, definition: WorkflowDefinition, key: str) -> None:
        """Accept a run by writing it to the store, as the gateway does."""

        def add(tx: Transaction) -> RunId:
            known = tx.runs.get_by_keys([RunIdempotencyKey(OWNER, key)])
            if known:
                return known[RunIdempotencyKey(OWNER, key)].id
            request = RunSubmission(key=key)
            row = SubmissionPlanner(definition).create_run(
                OWNER, request, now=self._now(), shards=self._shards, rng=self._rng, project="default"
            )
            tx.write(ChangeSet(runs=RunChanges(definitions=[build_definition_row(definition)], new=[row])))
            return row.id

        run = await self._write(add)
        self._checks.record_acceptance(OWNER, key, run)
        if self._rng.random() < 0.5:  # It is a lone run, whose wakeup only makes up for a lost notice.
            self._store.notify(get_run_shard(run))
            await asyncio.sleep(0.05)
        await self._publish(
            self._message(
                CONTROL_EXCHANGE, "wake", SchedulerWakeupMessage(shards=list(range(self._shards))), durable=False
            )
        )

    # ── Operator commands ────────────────────────────────────────────────────────────────────────────────────

    async def cancel(self, key: str, transport: str) -> None:
        """Cancel a run. A cancellation by message is repeated until the run has finished."""
        run = self._checks.accepted.get((OWNER, key))
        if run is None:
            return
        self._trace.add("client", "cancel", transport, run)
        if transport == "store":
            await self.send_command(run, "cancel")
            return
        while self._checks.get_run_state(run) not in FINAL_RUN_STATES:
            await self._publish(
                self._message(REPORTS_EXCHANGE, "submissions", CancelRunsMessage(owner=OWNER, runs=[RunId(run)]))
            )
            await asyncio.sleep(5)

    async def retry(self, key: str) -> None:
        """Continue a run if it has failed or was cancelled."""
        run = self._get_latest_run(key)
        if run is not None and self._checks.get_run_state(run) in ("failed", "cancelled"):
            self._trace.add("client", "retry", run)
            await self._continue(run, partial(rerun_in_linked_run, request=RerunRequest()))

    async def intervene(self, key: str, action: Literal["rerun", "pause"]) -> None:
        """Rerun the first task of a run and its downstream tasks, or pause the run for a few seconds."""
        run = self._get_latest_run(key)
        if run is None:
            return
        self._trace.add("client", action, run)
        if action == "pause":
            await self.send_command(run, "pause")
            await asyncio.sleep(self._rng.uniform(0, 9))
            await self.send_command(run, "resume")
        else:
            request = RerunRequest(tasks=["t0"], skip_downstream=self._rng.random() < 0.3)
            await self._continue(run, partial(rerun_in_linked_run, request=request))

    async def override(self, key: str, action: Literal["change", "skip"], task: str) -> None:
        """Change the run's priority, or skip `task`."""
        run = self._get_latest_run(key)
        number = self._rng.randrange(10)
        if run is None:
            return
        self._trace.add("client", action, run, task)
        if action == "change":
            await self.send_command(run, "change", dump_json({"priority": number}))
            return
        succeeded = number % 2 == 0
        if self._checks.get_run_state(run) in FINAL_RUN_STATES:
            request = SkipTaskRequest(task=task, succeeded=succeeded)
            await self._continue(run, partial(skip_in_linked_run, request=request, output=MANUAL_OUTPUT))
        else:
            detail = {"tasks": [task], "succeeded": succeeded, "output": MANUAL_OUTPUT}
            await self.send_command(run, "skip", dump_json(detail))

    def _get_latest_run(self, key: str) -> str | None:
        run = self._checks.accepted.get((OWNER, key))
        return None if run is None else self._checks.get_latest_run(run)

    async def _continue(self, run: str, start: Callable[[GatewayContext, RunRow], Awaitable[object]]) -> None:
        """Start a linked run with the gateway's code, unless that refuses or cannot reach the store."""
        with suppress(InvalidRequestError, UnavailableError):
            await start(self._gateway, await self._gateway.read(lambda tx: find_latest_run(tx, run)))

    async def answer_approvals(self) -> None:
        """Approve or reject the tasks that wait for approval, until cancelled. Some answers arrive late or twice."""
        while True:
            await asyncio.sleep(self._rng.uniform(2, 12))
            for run, task in self._checks.list_pending_approvals():
                action: CommandAction = "approve" if self._rng.random() < 0.8 else "reject"
                self._trace.add("client", action, run, task)
                await self.send_command(run, action, dump_json({"tasks": [task]}))

    async def send_command(self, run: str, action: CommandAction, detail: str | None = None) -> None:
        await self._write(
            lambda tx: tx.write(
                ChangeSet(
                    commands=RunCommandChanges(new=[NewRunCommand(RunId(run), action, self._now(), None, detail)])
                )
            )
        )

    async def deploy(self, seed: int) -> None:
        await self._write(lambda tx: schedules.deploy(seed, self._shards, tx))

    async def complete(self, tokens: list[str], corrupted_runs: set[str]) -> None:
        """Send the callbacks of deferred tasks, sometimes before their reports."""
        while True:
            await asyncio.sleep(self._rng.uniform(0, 4))
            while tokens:
                token = tokens.pop(0)
                try:
                    await producers.complete_deferred_task(self._gateway, token)
                except ValueError:
                    run = token.partition(".")[0]
                    if run not in corrupted_runs:
                        raise
                    # The gateway cannot read the task, and no scheduler would read it before its timeout.
                    await self.send_command(run, "cancel", None)

    async def feed(self) -> None:
        await producers.send_events(self._gateway, self._rng)

    async def drain(self, worker: str) -> None:
        await self._write(lambda tx: tx.suspensions.set(SuspensionRow("worker", worker, "somebody", "", self._now())))

    async def undrain(self, worker: str) -> None:
        await self._write(lambda tx: tx.suspensions.delete("worker", worker))

    async def _write(self, work: Callable[[Transaction], Any]) -> Any:
        while True:
            try:
                return await self._store.transact(work)
            except (StoreUnavailableError, StoreRejectedError):
                await asyncio.sleep(1)

    # ── Publishing ───────────────────────────────────────────────────────────────────────────────────────────

    def _message(
        self, exchange: str, key: str, body: MessageBody, *, durable: bool = True, reply_to: str | None = None
    ) -> Message:
        raw = encode(body)
        return Message(
            exchange, key, body.KIND, raw, new_token(self._rng), durable=durable, mandatory=durable,
            reply_to=reply_to, headers={SIGNATURE_HEADER: self._key.sign(raw)},
        )  # fmt: skip

    async def _publish(self, message: Message) -> bool:
        try:
            await self._broker.declare([SUBMISSIONS_QUEUE])
            await self._broker.publish(message)
        except BrokerUnavailableError:
            return False
        return True
