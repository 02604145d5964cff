"""Tests for the invariants that the groups of the scheduler's state keep on their own."""

from __future__ import annotations

from datetime import timedelta

from tests.support.databases import NOW, make_task_row
from warrener.model.ids import RunId
from warrener.model.resources import ResourceVector
from warrener.model.task_queues import TaskQueue
from warrener.model.task_states import TaskState
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener_services.scheduler.state.attempts import InFlightAttempts
from warrener_services.scheduler.state.schedule_poll_timer import LOOKAHEAD, SchedulePollTimer
from warrener_services.scheduler.state.scheduler_state import SchedulerState

RUN = RunId("d1zpagaeg9nc67d8")
JOB = TaskQueue("job")
KEY = SchedulingKey(JOB, task_class="urgent", need=ResourceVector(2, 0, 0, 1), run=RUN)


def test_removing_an_attempt_undoes_all_of_its_counts() -> None:
    attempts = InFlightAttempts()
    row = make_task_row(RUN, scheduling_key=KEY, state=TaskState.RUNNING, worker="w", slots=2)
    attempts.add(row)
    assert (attempts.used_slots, attempts.queue_loads[JOB].classes["urgent"]) == ({"w": 2}, 2)
    assert attempts.remove(row)
    assert not attempts.remove(row)
    assert (attempts.used_slots, attempts.resources, attempts.affinity_tasks) == ({}, {}, {})
    assert (attempts.queue_loads[JOB].in_flight, attempts.queue_loads[JOB].classes["urgent"]) == (0, 0)


def test_unreachable_attempt_keeps_its_resources_but_not_its_slots() -> None:
    attempts = InFlightAttempts()
    attempts.add(make_task_row(RUN, scheduling_key=KEY, state=TaskState.UNREACHABLE, worker="w", slots=2))
    assert (attempts.resources["w"].gpus, attempts.used_slots) == (1, {})


def test_reload_drops_the_state_of_shards_and_keeps_the_rest() -> None:
    state = SchedulerState(epochs={1: 1})
    state.track(make_task_row(RUN, 0))
    state.track(make_task_row(RUN, 1, state=TaskState.DISPATCHED))
    successor = state.create_successor({2: 1}, NOW)
    assert (successor.ready_queues.rows, successor.attempts.in_flight) == ({}, {})
    assert successor.fleet is state.fleet


def test_schedule_timer_wakes_the_scheduler_only_if_something_is_due() -> None:
    timer, soon = SchedulePollTimer(), NOW + timedelta(seconds=0.5)
    assert timer.is_due(NOW)
    timer.record_poll(NOW + LOOKAHEAD, NOW)
    assert (timer.is_due(soon), timer.wake_at) == (False, None)
    assert timer.is_due(NOW - timedelta(hours=1))  # The clock was set back.
    timer.record_poll(soon, NOW)
    assert timer.wake_at == soon
