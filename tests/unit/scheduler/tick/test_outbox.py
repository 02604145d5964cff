"""Messages of a tick stay small enough to be read, however much there is to say."""

from __future__ import annotations

from tests.support.scheduler_harness import Rig
from warrener.messages.base import AttemptPart, decode, encode
from warrener.messages.control import Demand
from warrener.messages.dispatches import Answers, Stop
from warrener_services.scheduler.tick.outbox import Outgoing

RUN = "0" * 16


def test_a_keeper_hears_all_when_its_many_jobs_are_cancelled(rig: Rig) -> None:
    out = Outgoing(rig.terms, rig.now, lambda _: 7)
    for seq in range(8):
        out.extend("w", "b", seq, [AttemptPart(run=RUN, n=n, attempt=1) for n in range(3_000)])
    out.tell("w", "b").stops += [Stop(run=RUN, n=n, attempt=1, reason="cancelled") for n in range(12_000)]
    out.close({})
    answers = [decode(message.kind, message.body, Answers) for message in out.loose]
    assert [stop.n for one in answers for stop in one.stops] == list(range(12_000))
    assert [extension.seq for one in answers for extension in one.extensions] == list(range(8))
    assert {one.heard for one in answers} == {7}


def test_a_demand_can_be_read_whatever_the_number_of_workers() -> None:
    rig = Rig()
    rig.engine.book.peers.name, rig.engine.book.peers.others = "here", {"there"}
    rig.engine.book.used.update({f"w{n:060}": 1 for n in range(10_001)})
    rig.wait(seconds=10)
    [demand] = [hint for hint in rig.hints if isinstance(hint, Demand)]
    assert decode(Demand.KIND, encode(demand), Demand).used
