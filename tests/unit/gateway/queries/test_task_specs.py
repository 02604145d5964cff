"""What an attempt was told to do."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import Hand, Rig
from warrener.core.errors import Cause, NotFound
from warrener.core.ids import RunId, TaskRef
from warrener.core.json_utils import Json
from warrener.messages.reports import Outcome
from warrener_services.gateway.queries.tasks import section_of


def told(rig: Rig, run: RunId, attempt: int) -> Json:
    ref = TaskRef(run, 0)
    return rig.do(lambda tx: section_of(tx, tx.tasks.load([ref])[ref], attempt))


def test_each_attempt_is_shown_as_its_worker_got_it(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": {"job": {"argv": ["run", "{{ attempt }}"]}, "retry": {"count": 2, "delay": 0}}})
    rig.wait(seconds=1)
    rig.deliver(worker.report(rig.grant(worker, rig.take_order()), Outcome.FAILED, cause=Cause.EXIT))
    rig.wait(seconds=1)
    assert [told(rig, run, order.attempt) for order in rig.orders] == [order.body for order in rig.orders]
    with pytest.raises(NotFound, match="has no attempt 3: it has had 2"):
        told(rig, run, 3)
