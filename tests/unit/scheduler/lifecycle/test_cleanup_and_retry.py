"""Cleanup and closing tasks when a run is retried or rerun."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, begin, call, finish
from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish
from warrener_services.gateway.routes.revisions import rescue

WORK = {"make": call(), "use": call(needs=["make"])}
CLEANUP = call(cleanup={"of": "make"})


def wish(rig: Rig, run: RunId, what: Any, **detail: Any) -> None:
    rig.do(
        lambda tx: tx.write(Changes(wanted=[Wish(run, what, rig.now, None, json.dumps(detail) if detail else None)]))
    )
    rig.wait(seconds=2)


def end(rig: Rig, caller: Hand, codes: dict[str, int]) -> None:
    for name, code in codes.items():
        finish(rig, caller, name, code=code)


def test_what_a_map_has_taken_back_is_made_anew(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {**WORK, "back": CLEANUP | {"for_each": [1]}})
    end(rig, caller, {"make": 0, "use": 1, "back[0]": 0})
    reader: Any = rig.store  # all that a rescue file needs of a gateway
    assert asyncio.run(rescue(run, reader))["tasks"] == {}
    wish(rig, run, "retry")
    assert (rig.states(run)["make"], rig.states(run)["use"]) == (State.ORDERED, State.WAITING)


def test_rerun_of_one_task_between_the_tries_of_a_cleanup_recreates_the_resource(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {**WORK, "back": CLEANUP | {"retry": {"count": 1, "delay": "1h"}}})
    end(rig, caller, {"make": 0, "use": 1, "back": 1})
    wish(rig, run, "rerun", tasks=["use"], alone=True)
    assert rig.states(run) == {"make": State.ORDERED, "use": State.WAITING, "back": State.WAITING}
    end(rig, caller, {"make": 0, "use": 0, "back": 0})
    assert rig.run(run).state == RunState.SUCCEEDED


@pytest.mark.parametrize("order", [("succeeded", "failed"), ("failed", "succeeded")])
def test_of_two_aborts_the_failure_counts_also_after_a_retry(rig: Rig, caller: Hand, order: tuple[str, str]) -> None:
    aborts = {outcome: call(abort_on={"exit": 0, "as": outcome}) for outcome in order}
    run = begin(rig, {"make": call(), **aborts, "back": call(approve=True)}, **{"finally": ["back"]})
    finish(rig, caller, "make")
    rig.deliver(*(caller.report(rig.take_order(name)) for name in order))
    wish(rig, run, "reject", tasks=["back"])
    assert rig.run(run).state == RunState.FAILED
    wish(rig, run, "retry")
    assert rig.states(run)["back"] is State.DEFERRED
