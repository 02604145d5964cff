"""Tests that the messages of a tick stay small enough to be decoded, however much there is to send."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import SchedulerHarness
from warrener.messages.base import AttemptScopedModel, decode, encode
from warrener.messages.control import SchedulerDemand
from warrener.messages.dispatches import SchedulerReplyToWorker, StopAttemptCommand
from warrener_services.scheduler.tick.outbox import TickOutbox

RUN = "0" * 16


@pytest.mark.slow
def test_worker_receives_all_stop_commands_when_many_jobs_are_cancelled(harness: SchedulerHarness) -> None:
    out = TickOutbox(harness.config, harness.now, lambda _: 7)
    for seq in range(8):
        out.extend("w", "b", seq, [AttemptScopedModel(run=RUN, n=n, attempt=1) for n in range(3_000)])
    out.get_replies("w", "b").stops += [
        StopAttemptCommand(run=RUN, n=n, attempt=1, reason="cancelled") for n in range(12_000)
    ]
    out.finalize({})
    answers = [decode(message.kind, message.body, SchedulerReplyToWorker) for message in out.best_effort]
    assert [stop.n for answer in answers for stop in answer.stops] == list(range(12_000))
    assert [extension.seq for answer in answers for extension in answer.extensions] == list(range(8))
    assert {answer.last_heartbeat_seq for answer in answers} == {7}


def test_demand_can_be_decoded_for_any_number_of_workers() -> None:
    harness = SchedulerHarness()
    harness.engine.state.peers.name, harness.engine.state.peers.others = "here", {"there"}
    harness.engine.state.attempts.used_slots.update({f"w{n:060}": 1 for n in range(10_001)})
    harness.advance(seconds=10)
    [demand] = [hint for hint in harness.hints if isinstance(hint, SchedulerDemand)]
    assert decode(SchedulerDemand.KIND, encode(demand), SchedulerDemand).used
