"""A large run that goes on in parts, as the dispatcher and its watchers see it."""

from __future__ import annotations

import pytest

from tests.support.events_harness import Mill
from tests.support.scheduler_harness import call, in_parts
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish


def test_a_subscription_hears_of_the_tasks_that_end_with_a_skip(mill: Mill, monkeypatch: pytest.MonkeyPatch) -> None:
    mill.client.subscribe("all", about=["tasks"], states=["skipped"])
    mill.later(seconds=2)
    run = mill.begin({"a": call(), "b": call(needs=["a"])})
    mill.end(cause="error")
    with in_parts(monkeypatch):
        mill.wish(run, "skip", tasks=["a"], succeeded=False)
    assert sorted(one["task"] for one in mill.client.events("all").events) == ["a", "b"]


def test_no_wait_is_lost_by_a_crash_between_parts(mill: Mill, monkeypatch: pytest.MonkeyPatch) -> None:
    run = mill.begin({"a": call(cache=True), "b": call(), "c": call()})
    mill.end(cause="error")
    with in_parts(monkeypatch):
        mill.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", mill.now)])))
        for _ in range(3):
            mill.wait(seconds=1)
        assert mill.run(run).reopens
        mill.crash()
        mill.later()
    mill.end()
    assert mill.states(run) == dict.fromkeys("abc", "succeeded")
