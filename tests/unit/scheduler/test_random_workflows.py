"""Runs of any workflow, whatever people and crashes do to them: each ends, and succeeds once nothing fails any more."""

from __future__ import annotations

import json
import os
from contextlib import nullcontext
from random import Random
from typing import Any

import pytest

from tests.support import random_workflows
from tests.support.sampling import case_count, some
from tests.support.scheduler_harness import Hand, Rig, in_parts
from warrener.core.errors import Cause
from warrener.core.ids import AttemptRef, RunId
from warrener.core.kinds import Kind
from warrener.core.run_states import FINAL, RunState
from warrener.db.base import Changes
from warrener.db.rows.commands import What, Wish
from warrener.messages.dispatches import Order
from warrener.messages.reports import Outcome
from warrener.messages.submissions import RunRequest, Submit

_SEEDS = range(int(os.environ.get("TEST_COURSES", "2000")))
_PATIENCE = 400
_WISHES: tuple[What, ...] = ("cancel", "pause", "resume", "rerun", "rerun", "skip", "change")


class Course:
    """One run, its worker, and the people who look after it."""

    def __init__(self, rig: Rig, caller: Hand, chance: Random) -> None:
        self._rig, self._caller, self._chance = rig, caller, chance
        self._stager = Hand("stager", Kind.STAGE, slots=50)
        rig.hire(self._stager)
        self._seen = 0
        self._taken: set[AttemptRef] = set()
        self._open: list[Order] = []
        self.fails = chance.choice([0, 0.2, 0.5])
        self.done: list[str] = []

    def begin(self) -> RunId | None:
        """Submit the workflow; None if it is refused."""
        workflow = random_workflows.workflow(self._chance)
        accepted = self._rig.reply(Submit(owner="me", workflow=workflow, runs=[RunRequest(key="k")])).results[0]
        return accepted.run

    def step(self) -> bool:
        """End one of the attempts that were ordered; return False if there is none."""
        for order in self._rig.orders[self._seen :]:
            if order.ref not in self._taken:  # an order may be repeated
                self._taken.add(order.ref)
                self._open.append(order)
        self._seen = len(self._rig.orders)
        if not self._open:
            return False
        order = self._open.pop(self._chance.randrange(len(self._open)))
        if order.task_kind is Kind.STAGE:
            self._read(order)
        elif order.ref in {stop.ref for stop in self._caller.stops}:
            self._rig.deliver(self._caller.report(order, Outcome.CANCELLED, cause=Cause.CANCELLED))
        elif self._chance.random() < self.fails:
            code = self._chance.choice([1, random_workflows.ABORTING_EXIT])
            self._rig.deliver(self._caller.report(order, Outcome.FAILED, cause=Cause.EXIT, exit_code=code))
        elif "adds" in order.body.get("args", ()):
            self._rig.deliver(self._caller.report(order, output=random_workflows.added(self._chance, order.task_name)))
        else:
            self._rig.deliver(self._caller.report(order, output=1))
        return True

    def _read(self, order: Order) -> None:
        """Read a page for a map, unless the order is refused by now."""
        self._rig.deliver(self._stager.claim(order))
        for grant in [grant for grant in self._stager.grants if grant.ref == order.ref]:
            if self._chance.random() < self.fails:
                self._rig.deliver(self._stager.report(grant, Outcome.FAILED, cause=Cause.ERROR))
            else:
                self._rig.deliver(self._stager.report(grant, output=random_workflows.page_for(order)))

    def pass_time(self, seconds: float = 1) -> None:
        self._rig.wait(seconds=seconds)
        self._rig.deliver(self._caller.beat(), self._stager.beat())

    def meddle(self, run: RunId) -> None:
        """Want something of the run, or of one of its tasks."""
        what = self._chance.choice(_WISHES)
        name = self._chance.choice([*self._rig.states(run)])
        if what == "skip" or (what == "rerun" and self._chance.random() < 0.6):
            self.want(run, what, tasks=[name], cancel=True, succeeded=self._chance.random() < 0.5)
        elif what == "change":
            new = self._chance.choice([{"params": {"p": len(self.done) + 1}}, {"priority": self._chance.randrange(10)}])
            digest = self._rig.run(run).digest
            self.want(run, what, digest=digest, was={"digest": digest}, **new)
        else:
            self.want(run, what)

    def want(self, run: RunId, what: What, **detail: Any) -> None:
        self.done.append(f"{what} {detail}")
        wish = Wish(run, what, self._rig.now, None, json.dumps(detail))
        self._rig.do(lambda tx: tx.write(Changes(wanted=[wish])))
        for _ in range(self._chance.choice([0, 2, 12])):
            self.pass_time()

    def crash(self) -> None:
        self.done.append("crash")
        self._rig.crash()
        self.pass_time()

    def end(self, run: RunId) -> str:
        """Do all work until the run is over and nobody wants anything of it."""
        idle = 0
        while idle < _PATIENCE:
            is_over = self._rig.run(run).state in FINAL
            if is_over and not self._rig.do(lambda tx: tx.intents.of_run(run)):
                return self._rig.run(run).state
            idle = 0 if self.step() else idle + 1
            if idle:
                self.pass_time(1 if idle < 50 else 20)
        raise AssertionError(f"it does not end after {self.done}: {self._rig.states(run)}")


@pytest.mark.parametrize("seed", some(_SEEDS, case_count(60)))
def test_every_run_ends_and_succeeds_once_nothing_fails(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    chance = Random(seed)
    rig, caller = Rig(seed=seed + 1), Hand("caller", slots=50)
    rig.hire(caller)
    with in_parts(monkeypatch) if seed % 2 else nullcontext():
        course = Course(rig, caller, chance)
        run = course.begin()
        if run is None:
            return
        for _ in range(chance.randrange(2, 25)):
            what = chance.random()
            if what < 0.6:
                course.step()
            elif what < 0.75:
                course.pass_time()
            elif what < 0.8:
                course.crash()
            else:
                course.meddle(run)
        course.want(run, "resume")
        state, course.fails = course.end(run), 0
        written = [name for name in rig.states(run) if "[" not in name]  # a map may have other items by now
        for again in ({}, {}, {"tasks": written}):  # the last one for what was passed over
            if state != RunState.SUCCEEDED:
                course.want(run, "rerun", **again)
                state = course.end(run)
        assert state == RunState.SUCCEEDED, (course.done, rig.states(run))
        rig.check()
