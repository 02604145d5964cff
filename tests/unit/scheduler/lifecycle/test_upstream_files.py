"""Tests for the manifests that a job gets from its upstream tasks, and for the helpers that prepare them."""

from __future__ import annotations

import hashlib
from random import Random
from typing import Any

import pytest

from tests.support.run_driver import RunDriver
from tests.support.sampling import SEED, case_count
from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, answer_file_request, job, submit_run
from warrener.core.errors import FailureCause
from warrener.messages.file_requests import (
    FilesRequest,
)
from warrener.messages.files import FILES_FIELD, MAX_LAYERS, UNKNOWN_MANIFEST, Layer, TaskFiles
from warrener.messages.reports import AttemptOutcome
from warrener.model.task_kinds import TaskKind
from warrener_services.scheduler.lifecycle.files import layers as file_layers

CACHED = job(outputs=["out"], cache=True)


class FileDriver(RunDriver):
    """Each job has a manifest that stands for its name. `seen` lists the names in the layers that a job has got."""

    def __init__(self, tasks: dict[str, Any], **top: Any) -> None:
        harness = SchedulerHarness()
        harness.answers_file_requests = False
        self.seen: dict[str, list[str]] = {}
        self._manifests: dict[str, list[str]] = {}
        super().__init__(tasks, harness, TaskKind.JOB, **top)

    def perform(self, name: str, output: Any = None) -> None:
        """Do what a worker would for a job or a helper."""
        dispatch = self.get_dispatch(name)
        if FILES_FIELD in dispatch.body:
            merge = FilesRequest.model_validate(dispatch.body[FILES_FIELD]).merge
            self.succeed(
                name, output=self._save(self._expand(merge.layers)) if merge else answer_file_request(dispatch)
            )
        elif missing := [layer.task for layer in dispatch.layers if layer.manifest == UNKNOWN_MANIFEST]:
            self._report(name, AttemptOutcome.FAILED, cause=FailureCause.MISSING, output=missing)
        else:
            self.seen[name] = self._expand(dispatch.layers)
            self._report(name, AttemptOutcome.SUCCEEDED, output=output, files=TaskFiles(self._save([name])))

    def perform_all(self) -> None:
        while running := self.running:
            self.perform(running[0])
        self.harness.check_invariants()

    def _save(self, names: list[str]) -> str:
        digest = hashlib.sha256(repr(names).encode()).hexdigest()
        self._manifests[digest] = names
        return digest

    def _expand(self, layers: list[Layer]) -> list[str]:
        return [name for layer in layers for name in self._manifests[layer.manifest]]


def generate_tasks(rng: Random) -> tuple[dict[str, Any], dict[str, set[str]]]:
    """Return random tasks, and for each job or item the jobs and items on which it depends, directly or not."""
    tasks: dict[str, Any] = {}
    rows: dict[str, list[str]] = {}
    upstream: dict[str, set[str]] = {}
    for name in rng.sample("abcdef", 6):
        needs = rng.sample([*tasks], min(len(tasks), rng.randint(0, 2)))
        followed = next((need for need in needs if rows[need] != [need] and rng.random() < 0.6), None)
        tasks[name] = job(needs=[{"task": need, "each": True} if need == followed else need for need in needs])
        if followed:
            rows[name] = [name + row[1:] for row in rows[followed]]
        elif rng.random() < 0.5:
            tasks[name]["for_each"] = [*"uvwxy"[: rng.choice((1, 2, 5))]]
            rows[name] = [f"{name}[{item}]" for item in tasks[name]["for_each"]]
        else:
            rows[name] = [name]
        for row in rows[name]:
            direct = {other for need in needs for other in ([need + row[1:]] if need == followed else rows[need])}
            upstream[row] = direct.union(*map(upstream.__getitem__, direct))
    return dict(sorted(tasks.items())), upstream


@pytest.mark.slow
@pytest.mark.parametrize("index", range(case_count(20)))
def test_job_gets_the_outputs_of_all_upstream_jobs_in_dependency_order(
    index: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(file_layers, "MAX_UNMERGED_ITEMS", 2)
    monkeypatch.setattr(file_layers, "_PAGE_SIZE", 3)
    rng = Random(f"{SEED}:{index}")
    tasks, upstream = generate_tasks(rng)
    upstream["last"] = {*upstream}
    driver = FileDriver({**tasks, "last": job()}, **{"finally": ["last"]})
    while running := driver.running:
        name, chance = rng.choice(running), rng.random()
        if chance < 0.1:
            driver.harness.crash()
        if chance > 0.9:
            driver._report(name, AttemptOutcome.FAILED, cause=FailureCause.LOST)
            driver.settle(seconds=10)
        else:
            driver.perform(name)
    driver.harness.check_invariants()
    assert driver.state == "succeeded"
    assert {name: sorted(seen) for name, seen in driver.seen.items()} == {n: sorted(u) for n, u in upstream.items()}
    for seen in driver.seen.values():
        assert all(upstream[name] <= {*seen[:position]} for position, name in enumerate(seen))


def test_merged_inputs_include_temporary_outputs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_layers, "_PAGE_SIZE", 2)
    driver = FileDriver({"a": job(), "b": job(), "c": job(), "last": job(needs=["a", "b", "c"])})
    while driver.running != ["last"]:
        driver.perform(driver.running[0])
    assert [layer.is_direct for layer in driver.get_dispatch("last").layers] == [True]


def test_task_that_a_rerun_skips_passes_no_files_on() -> None:
    driver = FileDriver({"ask": job(), "get": job(when="tasks.ask.output"), "use": job(needs=["get"], join="all_done")})
    driver.perform("ask", True)
    driver.perform_all()
    driver.rerun("ask")
    driver.perform_all()
    assert driver.seen["use"] == ["ask"]


@pytest.mark.slow
@pytest.mark.parametrize("is_map", [True, False])
def test_gather_over_more_manifests_than_fit_into_a_dispatch(is_map: bool) -> None:
    size = MAX_LAYERS + 100
    tasks = {"a": job(for_each=[*range(size)])} if is_map else {f"t{n}": job() for n in range(size)}
    driver = FileDriver({**tasks, "last": job()}, **{"finally": ["last"]})
    harness, worker = driver.harness, driver.worker
    worker.slots = 200
    while dispatches := [one for one in driver._list_dispatches() if not one.task_name.startswith("last")][:500]:
        harness.deliver(worker.claim(*dispatches))
        grants, worker.grants = worker.grants, []
        harness.deliver(*(worker.report(one, files=TaskFiles(driver._save([f"{one.n}"]))) for one in grants))
        driver.settle()
    assert driver.running == ["last[merge][]"]
    driver.perform_all()
    assert (driver.state, len(driver.seen["last"]), len({*driver.seen["last"]})) == ("succeeded", size, size)


def gather(**fields: Any) -> FileDriver:
    """Return a run in which only the merge for the task `b` is running."""
    driver = FileDriver({"a": job(for_each=[*range(3)]), "b": job(needs=["a"], **fields)})
    for name in driver.running:
        driver.perform(name)
    assert driver.running == ["b[merge][]"]
    return driver


@pytest.fixture
def always_merge(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_layers, "MAX_UNMERGED_ITEMS", 0)


@pytest.mark.usefixtures("always_merge")
def test_merge_that_is_lost_repeatedly_does_not_wait_for_itself() -> None:
    driver = gather()
    for _ in range(6):
        driver._report("b[merge][]", AttemptOutcome.FAILED, cause=FailureCause.LOST)
        driver.settle(seconds=10)
    driver.perform_all()
    assert driver.state == "succeeded"


@pytest.mark.usefixtures("always_merge")
def test_merge_from_before_a_rerun_is_not_used() -> None:
    driver = gather()
    driver.perform_all()
    driver.rerun("a[1]")
    driver.succeed("a[1]")  # This time, it has no outputs.
    driver.perform_all()
    assert driver.seen["b"] == ["a[0]", "a[2]"]


@pytest.mark.slow
@pytest.mark.usefixtures("always_merge")
@pytest.mark.parametrize("output", [None, "x", "0" * 64 + "-" + "0" * 16, [2**40], ["1"], {}, [-1], [1]])
def test_invalid_result_of_a_merge_fails_only_its_reader(output: Any) -> None:
    driver = gather()
    while driver.running:
        driver.succeed("b[merge][]", output=output)
    driver.harness.check_invariants()
    assert (driver.harness.get_states(driver.run)["b"], driver.state) == ("failed", "failed")


def run_again(tasks: dict[str, Any]) -> FileDriver:
    """Start the second run of some tasks. Only a job that may have a cached result has its inputs examined first."""
    driver = FileDriver(tasks)
    driver.finish()
    driver.run = submit_run(driver.harness, tasks, {"key": "again"})
    driver.settle()
    return driver


@pytest.mark.sampled
@pytest.mark.parametrize("output", [None, [], [{"n": 7, "digest": "0"}], [{"n": 0}], [{"n": 0, "digest": "?"}]])
def test_job_runs_without_the_cache_if_its_inputs_are_unknown(output: Any) -> None:
    driver = run_again({"a": CACHED})
    driver.succeed("a[inputs][]", output=output)
    assert driver.finish() == ["a"]


def test_jobs_share_a_query_only_if_the_same_workers_can_take_them_equally_soon() -> None:
    fields: list[dict[str, Any]] = [{}, {"retries": 1}, {"priority": 9}, {"start_timeout": "1h"}]
    driver = run_again({f"t{n}": CACHED | {"outputs": [f"{n}"]} | more for n, more in enumerate(fields)})
    assert driver.running == ["t0[inputs][]", "t2[inputs][]", "t3[inputs][]"]


def test_explicit_key_is_looked_up_without_a_worker() -> None:
    driver = run_again({"a": CACHED | {"cache": {"key": "k"}}})
    assert driver.state == "succeeded"
    assert len(driver.harness.dispatches) == 1


def test_start_timeout_of_a_cached_job_applies_while_no_worker_examines_its_inputs() -> None:
    tasks = {"a": CACHED | {"start_timeout": "10s"}}
    driver = FileDriver(tasks)
    driver.finish()
    driver.worker = FakeWorker("other", TaskKind.CALL)
    driver.harness.add_workers(driver.worker)
    driver.harness.expire_other_workers(driver.worker)
    driver.run = submit_run(driver.harness, tasks, {"key": "again"})
    driver.settle()
    assert driver.harness.get_task(driver.run).wait_type == "cache"
    driver.settle(seconds=11)
    assert (driver.harness.get_states(driver.run)["a"], driver.state) == ("expired", "failed")


def test_query_does_not_keep_a_run_at_a_lost_site() -> None:
    driver = run_again({"a": CACHED})
    driver.succeed("a[inputs][]")
    driver.harness.grant(driver.worker, driver.get_dispatch("a"))
    driver.harness.add_workers(other := FakeWorker("other", TaskKind.JOB, site="other"))
    driver.harness.expire_other_workers(other)
    assert driver.harness.get_run(driver.run).location is None
