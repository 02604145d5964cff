"""No step of a healthy run waits for a periodic poll. If one did, these runs would take an hour."""

from __future__ import annotations

from datetime import timedelta

import yaml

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
  soon: {needs: [gather], delay: 0.1s, shell: "true"}
  later: {needs: [gather], delay: 0.6s, shell: "true"}
  retried: {needs: [later], retries: {count: 1, delay: 0.1s}, shell: test $WARRENER_ATTEMPT = 2}
  child: {needs: [retried], workflow: inner}
  loop: {needs: [child], repeat: {max: 2}, shell: "true"}
workflows:
  inner: {tasks: {a: {shell: "true"}}}
"""


def test_first_and_cached_run_need_no_periodic_poll(tmp_path, monkeypatch):
    monkeypatch.setattr(database_polling, "POLL_INTERVAL", timedelta(hours=1))
    monkeypatch.setattr(event_processing, "_STEP_INTERVAL_S", 3600)
    workflow = yaml.safe_load(WORKFLOW)
    with run_engine(tmp_path, [], Stubs({}, workflow, {})) as (client, _):
        runs = [client.submit(workflow).wait(60) for _ in range(2)]
    assert [(run.state, bool(run.cached)) for run in runs] == [("succeeded", False), ("succeeded", True)]
