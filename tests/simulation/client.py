"""Those who submit and intervene: by message with a reply, by message without one, and through the store."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any, Literal

from tests.simulation import schedules
from tests.simulation.broker import SimBroker
from tests.simulation.events import producers
from tests.simulation.invariants import BY_HAND, Checks
from tests.simulation.store import SimStore
from tests.simulation.trace import Trace
from warrener.api.runs import AddAsked, ChangeAsked
from warrener.broker.base import Message, Queue
from warrener.core.cpu_limit import stopped_cpu_clock
from warrener.core.errors import (
    BrokerUnavailable,
    Conflict,
    InvalidMessage,
    InvalidWorkflow,
    StoreRefused,
    StoreUnavailable,
)
from warrener.core.ids import RunId, RunKey, new_token
from warrener.core.json_utils import compact
from warrener.core.run_states import FINAL
from warrener.db.base import Changes, Transaction
from warrener.db.rows.commands import What, Wish
from warrener.db.rows.host_restrictions import Drain
from warrener.messages.base import Body, decode, encode
from warrener.messages.control import Wake
from warrener.messages.signing import HEADER, SubmitKey
from warrener.messages.submissions import Accepted, CancelRuns, RunRequest, Submit
from warrener.messages.topology import CONTROL, REPORTS, SUBMISSIONS
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.submission import Planner, definition_row
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.middleware.auth import HOLDER
from warrener_services.gateway.routes import revisions
from warrener_services.gateway.submissions.admission import checked

OWNER = "tester"
_REPLIES = Queue("replies.client", exclusive=True)


class Client:
    """One client; it never crashes, but its connections do."""

    def __init__(
        self, broker: SimBroker, store: SimStore, checks: Checks,
        *, key: SubmitKey, rng: Random, trace: Trace, clock: Any, shards: int,
    ) -> None:  # fmt: skip
        self._broker, self._store, self._key, self._checks = broker, store, key, checks
        self._rng, self._trace, self._now, self._shards = rng, trace, clock.now, shards
        self._gateway = Gateway(store, broker, clock, rng, "gateway", shards=shards, cpu_clock=stopped_cpu_clock)
        self._answered = asyncio.Condition()
        self.confirmed: set[str] = set()
        """Keys of submissions that the broker confirmed, and that nobody repeats."""

    async def listen(self) -> None:
        """Take the replies in, for ever."""
        subscription = None
        while subscription is None:
            try:
                subscription = await self._broker.subscribe([_REPLIES], prefetch=10)
            except BrokerUnavailable:
                await asyncio.sleep(1)
        while True:
            deliveries = await subscription.take(10)
            for delivery in deliveries:
                with suppress(InvalidMessage):  # a stranger's
                    for result in decode(delivery.kind, delivery.body, Accepted).results:
                        assert result.run is not None, result.problems
                        self._checks.was_accepted(OWNER, result.key, result.run)
            await subscription.settle(deliveries)
            async with self._answered:
                self._answered.notify_all()

    # ── submitting ───────────────────────────────────────────────────────────────────────────────────────────

    async def submit(self, workflow: dict[str, Any], keys: list[str], way: str) -> None:
        """Submit until accepted."""
        self._trace.add("client", "submit", way, *keys)
        if way == "store":
            for key in keys:
                await self._insert(Definition.parse(workflow), key)
        elif way == "blind":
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
        body = Submit(owner=OWNER, workflow=workflow, runs=[RunRequest(key=key) for key in keys])
        return self._message(REPORTS, "submissions", body, reply_to=_REPLIES.name if reply else None)

    async def _insert(self, definition: Definition, key: str) -> None:
        """Accept a run as the gateway does."""

        def add(tx: Transaction) -> RunId:
            known = tx.runs.known([RunKey(OWNER, key)])
            if known:
                return known[RunKey(OWNER, key)].id
            request = RunRequest(key=key)
            row = Planner(definition).run(
                OWNER, request, now=self._now(), shards=self._shards, rng=self._rng, project="default"
            )
            tx.write(Changes(definitions=[definition_row(definition, self._now())], new_runs=[row]))
            return row.id

        run = await self._write(add)
        self._checks.was_accepted(OWNER, key, run)
        await self._publish(self._message(CONTROL, "wake", Wake(shards=list(range(self._shards))), durable=False))

    # ── changing one's mind ──────────────────────────────────────────────────────────────────────────────────

    async def cancel(self, key: str, way: str) -> None:
        """Ask until the run is final."""
        run = self._checks.accepted.get((OWNER, key))
        if run is None:
            return
        self._trace.add("client", "cancel", way, run)
        if way == "store":
            await self.intend(run, "cancel")
            return
        while self._checks.state_of(run) not in FINAL:
            await self._publish(self._message(REPORTS, "submissions", CancelRuns(owner=OWNER, runs=[RunId(run)])))
            await asyncio.sleep(5)

    async def retry(self, key: str) -> None:
        """Give a run that ended badly another go."""
        run = self._checks.accepted.get((OWNER, key))
        if run is not None and self._checks.state_of(run) in ("failed", "cancelled"):
            self._trace.add("client", "retry", run)
            self._checks.reopened.add(run)
            await self.intend(run, "retry")

    async def intervene(self, key: str, what: Literal["rerun", "pause"]) -> None:
        """Run a task of a run again, and all that follows it; or let the run rest for a while."""
        run = self._checks.accepted.get((OWNER, key))
        if run is None:
            return
        self._trace.add("client", what, run)
        if what == "pause":
            await self.intend(run, "pause")
            await asyncio.sleep(self._rng.uniform(0, 9))
            await self.intend(run, "resume")
        else:
            self._checks.reopened.add(run)
            await self.intend(run, "rerun", compact({"tasks": ["t0"], "cancel": self._rng.random() < 0.5}))

    async def revise(self, key: str, what: Literal["change", "add", "skip"], task: str) -> None:
        """Change the parameter of a run, add a task behind this one, or pass this one over."""
        run, number = self._checks.accepted.get((OWNER, key)), self._rng.randrange(1, 10**6)
        if run is None:
            return
        self._trace.add("client", what, run, task)
        if what == "skip":
            self._checks.reopened.add(run)
            await self.intend(run, "skip", compact({"tasks": [task], "succeeded": number % 2 == 0, "output": BY_HAND}))
            return
        # The run may be over; nothing can follow a closing task; a person gives up when the store is away.
        with suppress(Conflict, InvalidWorkflow, StoreUnavailable):
            if what == "change":
                await revisions.change(run, ChangeAsked(params={"p": number}), HOLDER, self._gateway)
            else:
                more = {f"more-{number}": {"call": {"function": "app.f"}, "needs": [task]}}
                await revisions.add(run, AddAsked(workflow={"tasks": more}, reason=min(more)), HOLDER, self._gateway)

    async def rescue(self, key: str, workflow: dict[str, Any]) -> None:
        """Let a new run do the rest of one that ended badly."""
        run, name = self._checks.accepted.get((OWNER, key)), RunKey(OWNER, f"{key}-rescued")
        if run is None or self._checks.state_of(run) not in ("failed", "cancelled"):
            return
        self._trace.add("client", "rescue", run)
        with suppress(Conflict, StoreUnavailable):
            file = await revisions.rescue(run, self._gateway)
            body = compact({"workflow": workflow, "owner": OWNER, "key": name.key, "rescue": file})
            new = await checked(self._gateway, HOLDER, body.encode())
            changes = Changes(definitions=[new.definition], new_runs=[*new.rows], wanted=[*new.wishes])
            await self._write(lambda tx: tx.runs.known([name]) or tx.write(changes))
            self._checks.was_accepted(OWNER, name.key, new.rows[0].id)

    async def answer(self) -> None:
        """Approve or reject the tasks that wait for a person, for ever; some answers come late, or twice."""
        while True:
            await asyncio.sleep(self._rng.uniform(2, 12))
            for run, task in self._checks.asking():
                what: What = "approve" if self._rng.random() < 0.8 else "reject"
                self._trace.add("client", what, run, task)
                await self.intend(run, what, compact({"tasks": [task]}))

    async def intend(self, run: str, what: What, detail: str | None = None) -> None:
        await self._write(lambda tx: tx.write(Changes(wanted=[Wish(RunId(run), what, self._now(), None, detail)])))

    async def deploy(self, seed: int) -> None:
        await self._write(lambda tx: schedules.deploy(seed, self._shards, tx))

    async def complete(self, tokens: list[str]) -> None:
        await producers.complete(self._gateway, self._rng, tokens)

    async def feed(self) -> None:
        await producers.feed(self._gateway, self._rng)

    async def drain(self, worker: str) -> None:
        await self._write(lambda tx: tx.restraints.drain(Drain("worker", worker, "somebody", "", self._now())))

    async def undrain(self, worker: str) -> None:
        await self._write(lambda tx: tx.restraints.undrain("worker", worker))

    async def _write(self, work: Callable[[Transaction], Any]) -> Any:
        while True:
            try:
                return await self._store.transact(work)
            except (StoreUnavailable, StoreRefused):
                await asyncio.sleep(1)

    # ── sending ──────────────────────────────────────────────────────────────────────────────────────────────

    def _message(
        self, exchange: str, key: str, body: Body, *, durable: bool = True, reply_to: str | None = None
    ) -> Message:
        raw = encode(body)
        return Message(
            exchange, key, body.KIND, raw, new_token(self._rng), durable=durable, mandatory=durable,
            reply_to=reply_to, headers={HEADER: self._key.sign(raw)},
        )  # fmt: skip

    async def _publish(self, message: Message) -> bool:
        try:
            await self._broker.declare([SUBMISSIONS])
            await self._broker.publish(message)
        except BrokerUnavailable:
            return False
        return True
