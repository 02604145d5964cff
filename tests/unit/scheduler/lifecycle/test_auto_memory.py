"""Tests for requests from history: the suggestions, and `memory: auto`."""

from __future__ import annotations

from datetime import timedelta

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import FakeWorker
from warrener.api.tasks import SuggestedResourcesView
from warrener.messages.heartbeats import HostAttributes
from warrener.messages.reports import AttemptOutcome
from warrener.messages.usage_and_progress import ResourceUsage
from warrener.model.task_kinds import TaskKind
from warrener.scheduling.resource_suggestions import HISTORY_DAYS, suggest_memory_bytes, suggest_time_s
from warrener.workflows.spec.task import WorkflowDefaultsSpec
from warrener.workflows.spec.workflow import parse_workflow_spec
from warrener.workflows.targets_config import TargetSpec
from warrener_services.cli.formatting.runs import format_suggestion
from warrener_services.control_plane.configuration.target_plans import _apply_target_policy

MIB = 1024**2
AUTO = {"argv": ["x"], "resources": {"memory": "auto"}}


class Machine:
    """A scheduler with one job worker."""

    def __init__(self, memory_mib: int = 65_536) -> None:
        self.harness, self.worker = EventsHarness(), FakeWorker("node", TaskKind.JOB)
        attributes, heartbeat = HostAttributes(cores=8, memory_mib=memory_mib), self.worker.heartbeat
        self.worker.heartbeat = lambda *held, **more: heartbeat(*held, **more).model_copy(
            update={"attributes": attributes, "digest": attributes.digest}
        )
        self.harness.add_workers(self.worker)

    def run(self, needs_mib: int, *, measured_mib: int = 0, fails: bool = False, **fields) -> list[int]:
        """Run a job that needs this much memory, and return what its attempts requested, in MiB."""
        harness, requests = self.harness, []
        harness.dispatches.clear()
        run = harness.submit({"a": AUTO | fields})
        harness.settle()
        while harness.dispatches:
            dispatch = harness.dispatches.pop(0)
            requests.append(dispatch.body["resources"]["memory"] // MIB)
            assert harness.get_task(run, dispatch.n).scheduling_key.need.memory_mib == requests[-1]
            cause = "oom" if requests[-1] < needs_mib else "exit" if fails else None
            usage = ResourceUsage(memory_bytes=min(measured_mib or needs_mib, requests[-1]) * MIB, run_s=100)
            outcome = AttemptOutcome.FAILED if cause else AttemptOutcome.SUCCEEDED
            harness.deliver(self.worker.report(harness.grant(self.worker, dispatch), outcome, cause=cause, usage=usage))
            harness.crash()
            harness.add_workers(self.worker)
            harness.settle()
        self.task = harness.client.get_task(run, "a")
        return requests


@given(st.integers(1, 2**44), st.floats(0, 1e6))
def test_suggestion_can_be_pasted_and_covers_the_usage(peak_bytes: int, run_s: float) -> None:
    view = SuggestedResourcesView(memory_bytes=suggest_memory_bytes(peak_bytes), time_s=suggest_time_s(run_s))
    pasted = WorkflowDefaultsSpec.model_validate(yaml.safe_load(format_suggestion(view)))
    assert 1.25 * peak_bytes <= pasted.resources.memory <= max(256 * MIB, 1.6 * peak_bytes)
    assert pasted.timeout.total_seconds() >= 1.5 * run_s


@pytest.mark.parametrize("fields", [{}, {"for_each": [1]}])
def test_next_run_requests_what_is_suggested(fields) -> None:
    machine = Machine()
    assert machine.run(400, **fields) == [1024]
    assert format_suggestion(machine.task.suggested) == "resources: {memory: 512MiB}\ntimeout: 3m"
    assert machine.run(400, **fields) == [512]


def test_amount_that_failed_is_not_requested_again_if_the_peak_was_missed() -> None:
    machine = Machine()
    assert machine.run(3000, measured_mib=10) == [1024, 2048, 4096]
    assert machine.run(3000, measured_mib=10) == [4096]


@pytest.mark.slow
def test_old_peak_is_forgotten() -> None:
    machine = Machine()
    machine.run(800)
    for _ in range(HISTORY_DAYS):
        machine.harness.now += timedelta(days=2)
        assert machine.run(100) == [1024]
    assert machine.run(100) == [256]


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("machine_mib", "retry", "requests"),
    [
        (3000, {}, [1024, 2048, 3000]),
        (500, {}, [500]),
        (9000, {"grow": {"memory": "3x", "max": "4GiB"}}, [1024, 3072, 4096]),
        (9000, {"grow": {"memory": ["512MiB", "5GiB"]}}, [1024, 5120]),
        (9000, {"not_on": ["oom"]}, [1024]),
    ],
)
def test_growth_is_bounded_and_a_failure_suggests_nothing(machine_mib: int, retry, requests: list[int]) -> None:
    machine = Machine(machine_mib)
    assert machine.run(10**6, retries=retry) == requests
    assert (machine.task.state, machine.task.suggested) == ("failed", None)


@pytest.mark.parametrize("count", [0, 1])
def test_retries_for_other_causes_are_neither_added_nor_used_up(count: int) -> None:
    assert Machine().run(2000, fails=True, retries={"count": count, "delay": 0}) == [1024, 2048] + [2048] * count


def test_default_applies_to_jobs_without_memory_and_leaves_their_spec_alone() -> None:
    tasks = {
        "auto": {"argv": ["x"], "timeout": "2h"},
        "fixed": {"argv": ["x"], "resources": {"memory": "1GiB"}},
        "call": {"call": {"function": "app.f"}},
    }
    definition, problems = {"workflow": "w", "defaults": {"resources": {"memory": "auto"}, "timeout": "1h"}}, []
    parsed = parse_workflow_spec(definition | {"tasks": tasks}, problems).tasks
    assert not problems
    found = [(bool(task.policy.auto_memory), task.policy.timeout_s) for task in parsed]
    assert found == [(True, 7200), (False, 3600), (False, 3600)]
    assert "resources" not in parsed[0].spec
    target = TargetSpec.model_validate({"defaults": {"memory": "1GiB"}, "max": {"memory": "3GiB"}})
    assert _apply_target_policy(parsed[0].policy, target, 0).auto_memory.max.memory == 3072 * MIB


@pytest.mark.parametrize("fields", [{}, {"for_each": [1]}, {"argv": ["{{ attempt }}"]}])
def test_job_that_was_planned_in_a_larger_allocation_starts_in_a_smaller_one(fields) -> None:
    machine = Machine(memory_mib=1024)
    harness, defaults = machine.harness, {"local_capacity": {"cpus": 8, "memory": 1024 * MIB}}
    harness.submit({"a": {"argv": ["x"], "resources": {"cpus": 16, "memory": "4GiB"}} | fields})
    harness.settle()
    assert harness.dispatches == []
    harness.transact(lambda tx: tx.targets.set_default(defaults, harness.now))
    harness.crash()
    harness.add_workers(machine.worker)
    harness.settle()
    assert [dispatch.body["resources"] for dispatch in harness.dispatches] == [defaults["local_capacity"]]
