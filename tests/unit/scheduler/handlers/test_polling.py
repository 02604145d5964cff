"""The look into the store: intents in their order, and what age does to ready tasks."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import Hand, Rig, call
from warrener.core.ids import TaskRef
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish
from warrener.messages.submissions import RunRequest
from warrener_services.scheduler.handlers import polling
from warrener_services.scheduler.state.scheduler_state import ASIDE
from warrener_services.scheduler.state.validation import set_aside


def test_an_intent_waits_for_the_one_before_it_also_if_that_is_left_aside(rig: Rig) -> None:
    run = rig.submit({"a": call()})
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, what, rig.now) for what in ("pause", "resume")])))
    first, _ = rig.do(lambda tx: tx.intents.of_run(run))
    set_aside(rig.engine.book, (run, first.id), "its row cannot be read", rig.now)
    rig.wait(seconds=2)
    assert len(rig.do(lambda tx: tx.intents.of_run(run))) == 2
    rig.now += ASIDE
    rig.wait(seconds=2)
    done = rig.do(lambda tx: tx.intents.interventions(run))
    assert ([one.what for one in done], rig.run(run).paused_at) == (["pause", "resume"], None)


def test_age_lifts_what_waits_in_the_window(rig: Rig) -> None:
    rig.submit({"old": call(priority=4)})
    rig.wait(minutes=11)
    rig.submit({"new": call(priority=4, deadline="1m"), "high": call(priority=6)}, RunRequest(key="2"))
    rig.check()
    rig.hire(Hand("call-a", slots=3))
    assert [order.task_name for order in rig.orders] == ["high", "old", "new"]


def test_age_lifts_what_waits_in_the_store_alone(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(polling, "LIFTED_A_LOOK", 1)
    old = rig.submit({"old": call(deadline="9h")})  # Without a deadline it would have a ready queue to itself.
    rig.wait(seconds=1)
    for number in range(45):
        rig.submit({f"t{n}": call(deadline="1h") for n in range(100)}, RunRequest(key=f"many-{number}"))
    assert TaskRef(old, 0) not in rig.engine.book.ready
    rig.wait(minutes=10)
    rig.check()
    assert rig.task(old).level == 4
    assert TaskRef(old, 0) in rig.engine.book.ready
