"""No step of a healthy run waits for a periodic poll."""

from __future__ import annotations

from datetime import timedelta

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call
from warrener_plugins.workflow_testing.engine import run_engine
from warrener_plugins.workflow_testing.stubs import Stubs
from warrener_services.scheduler.handlers import database_polling
from warrener_services.scheduler.loop import event_processing

WORKFLOW = """
workflow: chain
tasks:
  first: {outputs: a, shell: echo a > a}
  items: {for_each: [1, 2], inputs: a, outputs: "b/{{ item }}", shell: "cp a {{ outputs }}"}
  gather: {inputs: b/*, outputs: c, shell: cat b/* > c}
  later: {needs: [gather], delay: 0.1s, shell: "true"}
  retried: {needs: [later], retries: {count: 1, delay: 0.1s}, shell: test $WARRENER_ATTEMPT = 2}
"""


@pytest.mark.slow
def test_first_and_cached_run_need_no_periodic_poll(tmp_path, monkeypatch):
    monkeypatch.setattr(database_polling, "POLL_INTERVAL", timedelta(hours=1))
    monkeypatch.setattr(database_polling, "IDLE_POLL_INTERVAL", timedelta(hours=1))
    monkeypatch.setattr(event_processing, "POLL_INTERVAL", timedelta(hours=1))
    monkeypatch.setattr(event_processing, "_IDLE_PAUSE", timedelta(hours=1))
    workflow = yaml.safe_load(WORKFLOW)
    with run_engine(tmp_path, [], Stubs({}, workflow, {})) as (client, _):
        runs = [client.submit(workflow).wait(60) for _ in range(2)]
    assert [(run.state, bool(run.cached)) for run in runs] == [("succeeded", False), ("succeeded", True)]


@given(st.sets(st.integers(1, 25), min_size=2, max_size=5))
def test_each_delayed_task_is_dispatched_when_it_is_due(tenths):
    harness = SchedulerHarness()
    harness.add_workers(FakeWorker("a", slots=9))
    harness.submit({f"t{n}": call(delay=n / 10) for n in tenths})
    harness.deliver()
    for elapsed in range(1, max(tenths) + 1):
        harness.advance(seconds=0.1)
        assert {dispatch.task_name for dispatch in harness.dispatches} == {f"t{n}" for n in tenths if n <= elapsed}
