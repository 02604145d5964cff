"""A rig with the real routes of a gateway before its store, for deployed workflows."""

from __future__ import annotations

import asyncio
from datetime import datetime
from random import Random
from types import SimpleNamespace
from typing import Any

from tests.support.scheduler_harness import Hand, Rig, at_once, call
from warrener.api.schedules import BackfillAsked, BackfillView, DeployAsked, Deployed, SchedulePauseAsked
from warrener.core.field_types import LATEST
from warrener.core.ids import RunId
from warrener.db.rows.schedules import FireRow
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.middleware.auth import HOLDER
from warrener_services.gateway.routes import schedules as routes

NAME = "default/w"


class Office(Rig):
    """The workflow `w` has one call, which `hand` ends when the test says so."""

    def __init__(self, now: str = "2026-03-01T11:59:30Z", **more: Any) -> None:
        super().__init__(**more)
        self.now, self.hand = datetime.fromisoformat(now), Hand("hand", slots=2_000)
        self.crash()
        self.hire(self.hand)

    @property
    def gateway(self) -> Gateway:
        clock = SimpleNamespace(now=lambda: self.now)
        return Gateway(
            self.store,
            None,
            clock,
            Random(next(self._numbers)),
            "gateway",
            shards=self.terms.shards,
            cpu_clock=self.terms.cpu_clock,
        )

    def deploy(self, schedule: Any, **top: Any) -> Deployed:
        asked = DeployAsked(workflow={"workflow": "w", "schedule": schedule, "tasks": {"a": call()}, **top}, by="me")
        return asyncio.run(routes.deploy(asked, "default", HOLDER, self.gateway))

    def pause(self) -> None:
        at_once(routes.pause_schedule(NAME, SchedulePauseAsked(), self.gateway))

    def resume(self) -> None:
        at_once(routes.resume_schedule(NAME, self.gateway))

    def backfill(self, begins: str, ends: str, **more: Any) -> BackfillView:
        asked = BackfillAsked(**{"from": begins, "to": ends, **more})
        return asyncio.run(routes.backfill(NAME, asked, HOLDER, self.gateway))

    def progress(self, backfill: BackfillView) -> BackfillView:
        return at_once(routes.backfill_status(backfill.id, self.gateway))

    def go_to(self, moment: str) -> None:
        """Leap to a moment, or to a time of this day in UTC, and do all that is due."""
        self.now = datetime.fromisoformat(moment if "T" in moment else f"{self.now.date()}T{moment}Z")
        self.settle()

    def settle(self) -> None:
        """Tick until nothing is due."""
        for _ in range(200):
            self.deliver(self.hand.beat())
            if self.engine.book.look_at > self.now:
                return
        raise AssertionError("the scheduler finds no rest")

    def going(self) -> list[RunId]:
        return sorted(run for runs in self.do(lambda tx: tx.schedules.going([NAME])).values() for run in runs)

    def finish(self) -> None:
        """Let the calls that go on succeed, and a second pass."""
        flying = {row.attempt_ref for row in self.engine.book.in_flight.values()}
        orders = [one for one in self.orders if one.ref in flying]
        self.deliver(*(self.hand.report(one if one.token else self.grant(self.hand, one)) for one in orders))
        self.wait(seconds=1)
        self.settle()

    def fires(self, name: str = NAME) -> list[FireRow]:
        return [*reversed(self.do(lambda tx: tx.fires.history(name, LATEST, 100_000)))]

    def ledger(self, form: str = "%H:%M") -> list[str]:
        """Return each fire as its logical time, and why it was skipped, or else its state."""
        return [
            f"{one.logical_time:{form}} {one.reason if one.state == 'skipped' else one.state}" for one in self.fires()
        ]
