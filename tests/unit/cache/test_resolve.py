"""Tests for what the result cache costs, and for the shortcuts that keep it cheap: traces and forecasts."""

from __future__ import annotations

import os
import shutil
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from tests.support.cache_harness import CacheHarness
from tests.support.sampling import case_count
from warrener.core.task_states import TaskRole
from warrener.db import change_writer
from warrener.db.changes import ChangeSet
from warrener.messages.files import FILES_FIELD
from warrener.messages.heartbeats import HeartbeatAttempt
from warrener.workflows.planning import unresolved_spec

pytestmark = pytest.mark.expensive


def step(output: str, *inputs: str, **fields: Any) -> dict[str, Any]:
    return {"argv": ["work"], "inputs": [*inputs], "outputs": [output], **fields}


def build_chain(length: int, **fields: Any) -> dict[str, Any]:
    return {f"t{n}": step(f"f{n + 1}", f"f{n}", **fields) for n in range(length)}


def build_maps(size: int) -> dict[str, Any]:
    return {
        "first": step("one/{{ item }}", "f0", for_each=[*range(size)]),
        "second": step("two/{{ item }}", "one/{{ item }}"),
    }


@pytest.fixture
def harness(tmp_path: Path) -> CacheHarness:
    harness = CacheHarness(tmp_path)
    harness.write("f0", "1")
    return harness


def count_dispatches(harness: CacheHarness, tasks: dict[str, Any]) -> tuple[int, int]:
    """Run a workflow, and return the number of its dispatches for jobs, and of those for helpers."""
    before = len(harness.dispatches)
    harness.run(tasks)
    assert harness.get_run(harness.last_run).state == "succeeded"
    is_helper = Counter(FILES_FIELD in dispatch.body for dispatch in harness.dispatches[before:])
    return is_helper[False], is_helper[True]


@pytest.mark.parametrize("length", [3, 30])
@pytest.mark.parametrize("workdir", ["private", "project"])
def test_job_in_a_chain_takes_one_dispatch_and_a_hit_takes_none(
    harness: CacheHarness, length: int, workdir: str
) -> None:
    chain = build_chain(length, workdir=workdir)
    assert count_dispatches(harness, chain) == (length, 0)
    assert count_dispatches(harness, chain) == (0, 1)
    harness.write("f0", "2")
    assert count_dispatches(harness, chain) == (length, {"private": 2, "project": 1}[workdir])
    assert count_dispatches(harness, chain) == (0, 1)


@pytest.mark.parametrize("size", [3, 40])
def test_unchanged_items_are_not_rendered_and_are_written_once(harness: CacheHarness, size: int) -> None:
    harness.run(build_maps(size))
    item_writes = Counter[str]()
    list_edits = change_writer._iter_nonempty_edits

    def count_writes(changes: ChangeSet) -> Any:
        rows = [*changes.tasks.new, *(update.row for update in changes.tasks.updated)]
        item_writes.update(row.name for row in rows if row.role is TaskRole.ITEM)
        return list_edits(changes)

    with (
        patch.object(change_writer, "_iter_nonempty_edits", count_writes),
        patch("warrener.cache.cache_keys.resolve_spec_once", wraps=unresolved_spec.resolve_spec_once) as render,
    ):
        assert count_dispatches(harness, build_maps(size)) == (0, 2)
    assert render.call_count == 0
    assert [*item_writes.values()] == [1] * 2 * size


def test_job_whose_inputs_are_unchanged_after_all_is_not_started(harness: CacheHarness) -> None:
    tasks = {"split": step("changing", "f0", outputs=["changing", "same"]), "use": step("out", "same")}
    harness.fixed_outputs["same"] = "constant"
    harness.run(tasks)
    harness.write("f0", "2")
    assert harness.run(tasks) == {"split": "f0 changed"}
    assert harness.list_views(harness.last_run)["use"].cache_hit


@pytest.mark.parametrize("versions", [16, 17])
def test_any_earlier_result_is_found_however_many_there_are(harness: CacheHarness, versions: int) -> None:
    chain = build_chain(2)
    for version in range(versions):
        harness.write("f0", str(version))
        harness.run(chain)
    chain["t0"]["env"] = {"UNUSED": "1"}
    harness.write("f0", "0")
    assert [*harness.run(chain)] == ["t0"]


def test_forced_job_with_very_many_results_finds_the_lease_of_another(harness: CacheHarness) -> None:
    harness.run(build_chain(1))
    (result,) = harness.transact(lambda tx: tx.events.results.find(9))
    harness.transact(lambda tx: tx.events.results.put(*(result._replace(key=f"!{n}") for n in range(20))))
    runs = [harness.start(build_chain(1), force=True) for _ in range(2)]
    harness.execute([dispatch for dispatch in harness.list_in_flight() if FILES_FIELD in dispatch.body])
    assert [harness.get_task(run).state for run in runs] == ["dispatched", "deferred"]


def test_source_of_a_hit_must_not_change_before_a_later_job_reads_it(harness: CacheHarness) -> None:
    tasks = build_chain(3) | {"last": step("out", "f3", "other")}
    tasks["t2"]["inputs"].append("other")
    harness.write("other", "1")
    harness.run(tasks)
    tasks["last"]["argv"] = ["edited"]
    run = harness.start(tasks)
    harness.execute(harness.list_in_flight())
    harness.write("other", "2")
    harness.finish()
    assert harness.get_task(run, 2).wait_state.cache_hit is not None
    assert "the input other has changed since an earlier task" in str(harness.get_task(run, 3).message)


def test_job_after_a_miss_is_not_examined_early(harness: CacheHarness) -> None:
    tasks = build_chain(2)
    tasks["t1"]["inputs"].append("other")
    harness.write("other", "1")
    harness.run(tasks)
    harness.write("f0", "2")
    harness.during_job = lambda _: harness.write("other", "2")
    assert harness.run(tasks) == {"t0": "f0 changed", "t1": "f1 changed, other changed"}
    assert harness.get_run(harness.last_run).state == "succeeded"


def test_runs_that_need_one_missing_result_compute_it_once(harness: CacheHarness) -> None:
    for _ in range(3):
        harness.start(build_chain(3))
    assert [*harness.finish()] == ["t0", "t1", "t2"]
    assert sum(FILES_FIELD not in dispatch.body for dispatch in harness.dispatches) == 3


def test_job_with_other_inputs_waits_only_until_those_of_the_running_job_are_known(harness: CacheHarness) -> None:
    first = harness.start(build_chain(1))
    (running,) = harness.list_in_flight()
    grant = harness.grant(harness.job_worker, running)
    second = harness.start(build_chain(1))
    harness.execute(harness.list_in_flight(second))
    assert f"the result of {first}/t0" in str(harness.get_task(second).message)
    held = HeartbeatAttempt(run=first, n=0, attempt=1, token=grant.token, input_digest="0" * 32)
    harness.deliver(harness.job_worker.heartbeat().model_copy(update={"attempts": [held]}))
    harness.settle()
    assert harness.get_task(second).state == "dispatched"


_PATHS = ("f0", "f0.idx", "run.py", "lib.py", "run.sh", "word", "data/a", "data/b", "bin/tool", "../absolute")
_CONTENTS = ("1", "2", "import lib", "cat word; tool")
_CHANGES = st.one_of(
    st.tuples(st.just("write"), st.sampled_from(_PATHS), st.sampled_from(_CONTENTS)),
    st.tuples(st.sampled_from(["delete", "chmod", "touch", "mkdir"]), st.sampled_from(_PATHS[1:]), st.just("")),
    st.tuples(st.just("export"), st.just("SEED"), st.sampled_from("12")),
)


def apply_change(harness: CacheHarness, action: str, name: str, text: str) -> None:
    path = harness.project / name
    if action in ("write", "delete", "mkdir") and path.exists():
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    if action == "export":
        harness.inherited_env[name] = text
    elif action in ("write", "mkdir"):
        harness.write(name if action == "write" else f"{name}/inner", text)
    elif action == "chmod" and path.is_file():
        path.chmod(path.stat().st_mode ^ 0o100)
    elif action == "touch" and path.exists():
        os.utime(path, (1, 1))


@settings(max_examples=case_count(40), deadline=None, phases=[Phase.generate])
@given(st.lists(_CHANGES, max_size=8), st.lists(st.lists(_CHANGES, min_size=1, max_size=2), min_size=3, max_size=3))
def test_run_with_traces_reuses_what_a_dry_run_without_them_predicts(setup: list[Any], rounds: list[list[Any]]) -> None:
    with TemporaryDirectory() as directory:
        harness = CacheHarness(Path(directory))
        harness.inherited_env["PATH"] = str(harness.project / "bin")
        commands = ["python run.py", "sh run.sh", "echo word $SEED", "cat data/*", f"tool {directory}/absolute"]
        tasks = {f"t{n}": {"shell": text, "inputs": ["f0"], "outputs": [f"out{n}"]} for n, text in enumerate(commands)}
        for changes in [[("write", "f0", "1"), *setup], *rounds]:
            for change in changes:
                apply_change(harness, *change)
            predicted = {name for name, task in harness.dry_run(tasks).items() if task.action != "cached"}
            assert harness.run(tasks).keys() == predicted
