"""Tests for what the result cache costs, and for the shortcuts that keep it cheap: traces and prechecks."""

from __future__ import annotations

import os
import shutil
from collections import Counter
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from tests.support.cache_harness import CacheHarness
from tests.support.sampling import case_count
from warrener.messages.files import FILES_FIELD
from warrener.messages.heartbeats import HeartbeatAttempt
from warrener.model.task_states import TaskRole
from warrener.workflows import job_inputs
from warrener.workflows.command_words import list_script_words
from warrener.workflows.planning import unresolved_spec
from warrener_services.control_plane.db import change_writer
from warrener_services.control_plane.db.changes import ChangeSet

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
        patch(
            "warrener_services.control_plane.cache.cache_keys.resolve_spec_once",
            wraps=unresolved_spec.resolve_spec_once,
        ) as render,
    ):
        assert [task.action for task in harness.dry_run(build_maps(size)).values()] == ["cached"] * 2 * size
        assert count_dispatches(harness, build_maps(size)) == (0, 2)
    assert render.call_count == 0
    assert [*item_writes.values()] == [1] * 2 * size


def list_queries(harness: CacheHarness, tasks: dict[str, Any]) -> list[dict[str, Any]]:
    before = len(harness.dispatches)
    harness.run(tasks)
    requests = (dispatch.body.get(FILES_FIELD, {}) for dispatch in harness.dispatches[before:])
    return [query for request in requests for query in request.get("queries", ())]


def test_items_with_equal_traces_share_their_questions(harness: CacheHarness) -> None:
    harness.run(build_maps(30))
    assert len(list_queries(harness, build_maps(30))) == 4
    harness.write("f0", "2")
    assert len(harness.run(build_maps(30))) == 60


def test_map_does_not_take_the_unchanged_items_of_the_next_one(harness: CacheHarness) -> None:
    tasks = {name: step(f"{name}/{{{{ item }}}}", "f0", for_each=[*range(5)]) for name in "abc"}
    harness.run(tasks)
    run = harness.last_run = harness.start(tasks)
    harness.execute(harness.list_in_flight(), together=True)
    assert harness.finish() == {}
    assert harness.get_run(run).state == "succeeded"
    maps = harness.transact(lambda tx: tx.maps.list_with_items(run))
    assert [(row.created, row.cached) for row in maps] == [(5, 5)] * 3


def test_result_that_is_deleted_after_its_question_is_not_reused(harness: CacheHarness) -> None:
    harness.run(build_maps(5))
    harness.last_run = harness.start(build_maps(5))
    (key,) = (one.key for one in harness.transact(lambda tx: tx.events.results.find(99)) if one.task == "first[3]")
    harness.transact(lambda tx: tx.events.results.delete([key]))
    harness.finish()
    views = harness.list_views(harness.last_run)
    assert [name for name, view in views.items() if view.attempt and name.startswith("first")] == ["first[3]"]


@pytest.mark.parametrize("seed", range(case_count(3)))
def test_items_reused_together_get_the_rows_that_they_would_get_one_by_one(tmp_path: Path, seed: int) -> None:
    tasks = {
        "first": step("one/{{ item }}", "in{{ item }}", for_each=[*range(12)]),
        "second": step("two/{{ item }}", "one/{{ item }}", "shared"),
        "third": step("three/{{ item }}", "two/{{ item }}"),
        "all": step("total", "three/*"),
    }

    def run_history(directory: Path) -> list[Any]:
        directory.mkdir()
        harness, rng, found = CacheHarness(directory), Random(seed), []
        names = ["shared", *(f"in{n}" for n in range(12))]
        for changed in (names, [], *(rng.sample(names, rng.randint(1, 5)) for _ in range(3))):
            for name in changed:
                harness.write(name, f"{name} {rng.randrange(2)}")
            reasons = harness.run(tasks)
            views = harness.list_views(harness.last_run)
            found.append((reasons, {name: (view.state, bool(view.cache_hit)) for name, view in views.items()}))
        return found

    together = run_history(tmp_path / "a")
    with patch("warrener_services.scheduler.lifecycle.maps.precheck_items"):
        assert run_history(tmp_path / "b") == together


@pytest.mark.parametrize("seed", range(case_count(3)))
def test_items_of_a_rerun_get_the_same_rows_together_as_one_by_one(tmp_path: Path, seed: int) -> None:
    tasks = {
        "first": step("one/{{ item }}", "in{{ item }}", for_each=[*range(8)]),
        "second": step("two/{{ item }}", "one/{{ item }}"),
    }

    def run_history(directory: Path) -> list[Any]:
        directory.mkdir()
        harness, rng, found = CacheHarness(directory), Random(seed), []
        for n in range(8):
            harness.write(f"in{n}", "0")
        harness.run(tasks)
        for version, selected in enumerate([[], [f"first[{rng.randrange(8)}]"], [], []], start=1):
            harness.write(f"in{rng.randrange(8)}", str(version))
            harness.last_run = harness.rerun(harness.last_run, *selected)
            ran = harness.finish()
            views = harness.list_views(harness.last_run)
            found.append((ran, {name: (view.state, (view.message or "")[:6]) for name, view in views.items()}))
        return found

    together = run_history(tmp_path / "a")
    with patch("warrener_services.scheduler.lifecycle.maps.precheck_items"):
        assert run_history(tmp_path / "b") == together


def test_unchanged_items_of_a_rerun_share_their_questions(harness: CacheHarness) -> None:
    harness.write("other", "1")
    harness.run({**build_maps(30), "last": step("out", "other")})
    before = len(harness.dispatches)
    harness.write("other", "2")
    harness.last_run = harness.rerun(harness.last_run)
    harness.finish()
    requests = (dispatch.body.get(FILES_FIELD, {}) for dispatch in harness.dispatches[before:])
    assert sum(len(request.get("queries", ())) for request in requests) < 10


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


def test_miss_says_that_the_last_result_is_from_before_an_upgrade(harness: CacheHarness) -> None:
    harness.run(build_chain(1))
    (result,) = harness.transact(lambda tx: tx.events.results.find(9))
    harness.transact(lambda tx: tx.events.results.put(result._replace(work_key=result.key, owner=None, trace_id=None)))
    assert harness.run(build_chain(1)) == {"t0": "its result is from an older version of Warrener"}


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


@pytest.mark.parametrize("workdir", ["private", "project"])
def test_jobs_after_an_expired_result_are_not_examined_early(harness: CacheHarness, workdir: str) -> None:
    tasks = {
        "fetch": step("f1", "f0", cache={"ttl": "10s"}, workdir=workdir),
        "second": step("f2", "f1", "other"),
        "third": step("f3", "f2", "other"),
    }
    harness.write("other", "1")
    harness.run(tasks)
    harness.advance_and_settle(seconds=10)
    harness.during_job = lambda _: harness.write("other", "2")
    assert [*harness.run(tasks)] == ["fetch", "second", "third"]
    assert harness.get_run(harness.last_run).state == "succeeded"


@pytest.mark.parametrize("tasks", [build_chain(2), build_maps(2)], ids=["chain", "maps"])
def test_result_that_is_invalidated_while_its_trace_is_checked_is_not_used(
    harness: CacheHarness, tasks: dict[str, Any]
) -> None:
    jobs = harness.run(tasks).keys()
    harness.start(tasks)
    harness.client.invalidate_cache(workflow="w")
    assert harness.finish().keys() == jobs


def test_outdated_trace_does_not_decide_which_modules_are_kept_with_a_script(harness: CacheHarness) -> None:
    tasks = build_chain(2, argv=["python", "run.py"])
    harness.write("run.py", "")
    harness.write("lib.py", "")
    harness.run(tasks)
    harness.write("run.py", "import lib")
    harness.during_job = lambda _: harness.write("run.py", "")
    with patch.object(harness, "compute_content", wraps=harness.compute_content) as compute:
        harness.run(tasks)
    _, inputs = compute.call_args.args
    assert inputs[1:] == [("lib.py", b""), ("run.py", b"import lib")]


def test_absolute_directory_of_a_hit_must_not_change_before_a_later_job_reads_it(harness: CacheHarness) -> None:
    tasks = build_chain(3)
    for name in ("t0", "t2"):
        tasks[name]["inputs"].append(str(harness.project.parent / "reference"))
    harness.write("../reference/old", "1")
    harness.run(tasks)
    tasks["t1"]["argv"] = ["edited"]
    run = harness.start(tasks)
    harness.execute(harness.list_in_flight())
    harness.write("../reference/new", "1")
    harness.finish()
    assert "reference has changed since an earlier task" in str(harness.get_task(run, 2).message)


def test_script_that_is_edited_after_its_scan_is_scanned_again(harness: CacheHarness) -> None:
    def edit_script(text: str, env: dict[str, str]) -> Any:
        harness.write("run.sh", "cat word")
        return list_script_words(text, env)

    tasks = build_chain(1, argv=["sh", "run.sh"])
    harness.write("run.sh", "")
    harness.write("word", "1")
    with patch.object(job_inputs, "list_script_words", edit_script):
        harness.run(tasks)
    harness.write("word", "2")
    assert harness.run(tasks) == {"t0": "word changed"}


def test_output_that_is_recreated_from_other_inputs_does_not_replace_the_result(harness: CacheHarness) -> None:
    tasks = {"make": step("f1", "f0", temporary=["f1"]), "use": step("f2", "f1")}
    harness.run(tasks)
    expected = harness.get_output_path("f2").read_text()
    tasks["use"]["env"] = {"UNUSED": "1"}
    harness.start(tasks)
    harness.execute(harness.list_in_flight())
    harness.write("f0.idx", "1")
    harness.finish()
    (harness.project / "f0.idx").unlink()
    harness.run(tasks)
    assert harness.get_output_path("f2").read_text() == expected


def test_map_that_waits_for_its_precheck_is_explained_by_that(harness: CacheHarness) -> None:
    tasks = build_maps(2)
    harness.run(tasks)
    tasks["first"]["requires"] = "cores > 9000"
    run = harness.start(tasks)
    harness.advance(seconds=1)
    reason = harness.client.explain_run(run).wait_reason
    assert reason is not None
    assert reason.task == "first"
    assert "cores > 9000" in reason.explanation
    assert "to read its inputs for the result cache" in reason.explanation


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


def test_trace_notices_each_kind_of_change(harness: CacheHarness) -> None:
    commands = {
        "content": "cat source",
        "mode": "cat executable",
        "type": "echo word",
        "glob": "cat data/*",
        "companions": "cat genome",
        "imports": "python run.py",
        "symlink": "cat link",
        "directory": "ls folder",
        "absolute": f"cat {harness.project.parent}/absolute",
        "variable": "echo $SEED",
        "program": "tool",
    }
    tasks = {name: {"shell": text, "outputs": [f"{name}.out"]} for name, text in commands.items()}
    for name in ("source", "executable", "data/a", "genome", "folder/a", "../absolute", "../bin/tool"):
        harness.write(name, "1")
    harness.write("run.py", "import lib")
    (harness.project / "link").symlink_to("f0")
    (harness.project / "../bin/tool").chmod(0o755)
    harness.inherited_env = {"PATH": f"{harness.project.parent}/bin", "SEED": "1"}
    harness.run(tasks)
    assert harness.run(tasks) == {}
    for name in ("source", "word", "data/b", "genome.idx", "lib.py", "folder/b", "../absolute", "../bin/tool"):
        harness.write(name, "changed")
    (harness.project / "executable").chmod(0o755)
    (harness.project / "link").unlink()
    (harness.project / "link").symlink_to("word")
    harness.inherited_env["SEED"] = "2"
    assert harness.run(tasks).keys() == commands.keys()


def test_trace_id_covers_what_a_job_is_rendered_from(harness: CacheHarness) -> None:
    tasks = {
        "template": step("template"),
        "options": step("options"),
        "source": step("f1", "f0"),
        "layers": step("layers", "f1"),
        "tickets": step("tickets", needs=["effect"]),
        "effect": {"argv": ["work"], "cache": {"version": 1}},
        "context": step("context", argv=["work", "{{ item }}"], for_each=[1]),
    }
    harness.run(tasks)
    tasks["template"]["argv"] = ["edited"]
    tasks["options"]["cache"] = {"version": 2, "scope": "task"}
    tasks["effect"]["cache"] = {"version": 2}
    tasks["context"]["for_each"] = [2]
    harness.write("f0", "2")
    changed = {"template", "options", "source", "layers", "tickets", "effect", "context[0]"}
    assert harness.run(tasks).keys() == changed
    assert harness.run(tasks, logical_time=datetime(2026, 1, 1, tzinfo=UTC)).keys() == changed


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
            with patch("warrener_services.gateway.dry_run.cache_lookups.may_have_trace", return_value=False):
                untraced = harness.dry_run(tasks)
            assert harness.dry_run(tasks) == untraced
            predicted = {name for name, task in untraced.items() if task.action != "cached"}
            assert harness.run(tasks).keys() == predicted
