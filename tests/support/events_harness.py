"""An office with a dispatcher, and with the real client and app of a gateway before its store."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from functools import cache
from typing import Any
from unittest.mock import AsyncMock, patch

import httpx

from tests.support.scheduler_harness import at_once, call
from tests.support.schedules_harness import Office
from warrener.client.endpoints.data import DataQuestions
from warrener.client.endpoints.schedules import ScheduleQuestions
from warrener.client.requests import Ask
from warrener.core.errors import Refused
from warrener.core.ids import RunId, shard_of
from warrener.core.json_utils import compact
from warrener.db.base import Changes
from warrener.db.rows.commands import What, Wish
from warrener.db.rows.runs import RunRow
from warrener.events.processor import Dispatcher
from warrener.messages.control import Wake
from warrener.messages.dispatches import Order
from warrener.messages.reports import Outcome
from warrener.messages.sensors import LookAt, Sighting
from warrener.messages.submissions import RunRequest, Submit
from warrener_services.gateway.app import make_app
from warrener_services.gateway.middleware.admission_control import Refusals
from warrener_services.gateway.middleware.auth import Tokens
from warrener_services.gateway.routes import circuits, subscriptions


class _Current:
    """Stands for the gateway of the present request: making an app takes longer than most tests."""

    gateway: Any = None

    def __getattr__(self, name: str) -> Any:
        return getattr(_Current.gateway, name)


@cache
def _app() -> Any:
    return make_app(_Current(), tokens=Tokens(""), refusals=Refusals())


class MillClient(DataQuestions, ScheduleQuestions):
    def __init__(self, mill: Mill) -> None:
        self._mill = mill

    def _ask(self, ask: Ask) -> Any:
        async def send() -> httpx.Response:
            async with httpx.AsyncClient(transport=httpx.ASGITransport(_app()), base_url="http://mill") as client:
                return await client.request(ask.method, ask.path, params=ask.query, **ask.sent)

        _Current.gateway = self._mill.gateway
        _Current.gateway.broker = AsyncMock()
        with patch.object(circuits, "HEEDED_WITHIN_S", 0), patch.object(subscriptions, "HEEDED_WITHIN_S", 0):
            answer = asyncio.run(send())
        if answer.is_error:
            raise Refused(f"{answer.status_code} {answer.json()['problems']}")
        return answer.json()


class Mill(Office):
    """`settle` lets ticks and dispatcher work until both rest."""

    def __init__(self, now: str = "2026-03-01T12:00:00Z", **more: Any) -> None:
        super().__init__(now, **more)
        self.client = MillClient(self)

    def crash(self) -> None:
        super().crash()
        self.dispatcher = Dispatcher(
            self.store, lambda: self.now, self.terms.shards, self.terms.rng, self.terms.cpu_clock
        )

    def settle(self) -> None:
        for _ in range(500):
            self.deliver(*(hand.beat() for hand in self.hands.values()), Wake(shards=[*self.epochs], dispatch=True))
            if min(self.do(lambda tx: tx.dispatch.agenda()).values(), default=self.now + timedelta(1)) <= self.now:
                at_once(self.dispatcher.step())
            elif self.engine.book.look_at > self.now:
                return
        raise AssertionError("the dispatcher finds no rest")

    def archive(self, run: RunId) -> None:
        """Take an ended run out of the store, with the others of its shard."""
        self.do(lambda tx: tx.past.drop(tx.past.find(shard_of(run), self.now, 100), self.now))
        assert not self.do(lambda tx: tx.runs.load([run]))

    def later(self, **length: float) -> None:
        self.settle()
        self.now += timedelta(**length or {"seconds": 1})
        self.settle()

    def begin(self, tasks: Any, name: str = "w", top: Any = None, owner: str = "me", **request: Any) -> RunId:
        workflow = {"workflow": name, "tasks": tasks, **(top or {})}
        asked = Submit(owner=owner, workflow=workflow, runs=[RunRequest(key=f"k{next(self._numbers)}", **request)])
        (result,) = self.reply(asked).results
        assert result.run, result.problems
        self.settle()
        return result.run

    def put_up(self, name: str, tasks: Any = None, **top: Any) -> None:
        self.client.deploy({"workflow": name, "tasks": tasks or {"a": call()}, **top})
        self.settle()

    def flying(self, run: str | None = None) -> list[Order]:
        held = {row.attempt_ref for row in self.engine.book.in_flight.values()}
        return [*{one.ref: one for one in self.orders if one.ref in held and run in (None, one.run)}.values()]

    def end(self, run: str | None = None, **report: Any) -> None:
        """End the attempts in flight; with a `cause` they fail."""
        outcome = Outcome.FAILED if "cause" in report else Outcome.SUCCEEDED
        for one in self.flying(run):
            hand = next(hand for hand in self.hands.values() if hand.kind == one.task_kind)
            self.deliver(hand.report(one if one.token else self.grant(hand, one), outcome, **report))
        self.settle()

    def wish(self, run: RunId, what: What, **detail: Any) -> None:
        self.do(
            lambda tx: tx.write(Changes(wanted=[Wish(run, what, self.now, detail=compact(detail) if detail else None)]))
        )
        self.settle()

    def see(self, state: str, **more: Any) -> list[LookAt]:
        """Answer the looks that the dispatcher wants, and return them."""
        wanted, self.dispatcher.lookout.wanted = self.dispatcher.lookout.wanted, {}
        at_once(self.dispatcher.hear({name: (one, Sighting(state=state, **more)) for name, one in wanted.items()}))
        self.settle()
        return [one.look for one in wanted.values()]

    def why(self, run: RunId, task: str = "a") -> str:
        return str(self.client._ask(Ask("GET", f"/runs/{run}/tasks/{task}/why")))

    def runs_of(self, workflow: str) -> list[RunRow]:
        runs = (run for run in map(self.run, self.all_runs()) if run.workflow == workflow)
        return sorted(runs, key=lambda run: (run.accepted_at, len(run.key), run.key))

    def alerted(self, kind: str) -> list[tuple[str, bool]]:
        """Return the texts of the alerts of a kind, each with whether it is an end."""
        rows = at_once(self.store.look(lambda db: db.exec_driver_sql("SELECT kind, text, over FROM alerts").all()))
        return [(text, bool(over)) for its, text, over in rows if its == kind]
