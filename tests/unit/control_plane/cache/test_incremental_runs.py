"""Tests for caching jobs by default: what runs again and why, what that costs, and what a dry run predicts."""

from __future__ import annotations

import copy
import hashlib
import os
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from tests.support.cache_harness import CacheHarness
from tests.support.run_files import read_directory
from tests.support.sampling import case_count
from tests.support.scheduler_harness import call
from warrener.core.errors import InvalidWorkflowError
from warrener.messages.files import FILES_FIELD
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_plugins.provenance.collector import RECORD_LIMITS

pytestmark = pytest.mark.expensive

NEW = "no earlier result"
FORCED = "it is forced to run"
LARGE = {"SIZE": str(2 * 1024 * 1024)}


def step(*outputs: str, inputs: Any = (), **fields: Any) -> dict[str, Any]:
    return {"argv": ["work"], "inputs": [*inputs], "outputs": [*outputs], **fields}


PIPELINE = {
    "index": step("index", inputs=["genome"]),
    "align": step("mapped/{{ item }}", inputs=["index", "data/{{ item }}"], for_each=["A", "B"]),
    "sort": step("sorted/{{ item }}", inputs=["mapped/{{ item }}"]),
    "call": step("calls", inputs=["sorted/*"]),
    "plot": step("plot", inputs=["calls"], argv=["python", "plot.py"]),
}
SOURCES = ("genome", "data/A", "data/B", "plot.py")
ONE_JOB = {"a": step("out", inputs=["genome"])}


def create_harness(directory: Path) -> CacheHarness:
    harness = CacheHarness(directory)
    for name in SOURCES:
        harness.write(name, "1")
    return harness


@pytest.fixture
def harness(tmp_path: Path) -> CacheHarness:
    return create_harness(tmp_path)


@pytest.mark.slow
def test_only_jobs_downstream_of_a_change_run_again(harness: CacheHarness) -> None:
    assert [*harness.run(PIPELINE).values()] == [NEW] * 7
    for name in SOURCES:
        os.utime(harness.project / name, (1, 1))
    harness.write("unrelated", "")
    assert harness.run(PIPELINE) == {}
    harness.write("data/B", "2")
    assert {name: task.reason for name, task in harness.dry_run(PIPELINE).items() if task.action != "cached"} == {
        "align[B]": "data/B changed",
        "sort[B]": "depends on align[B], which will run",
        "call": "depends on sort[B], which may run",
        "plot": "depends on call, which may run",
    }
    assert harness.run(PIPELINE) == {
        "align[B]": "data/B changed",
        "sort[B]": "mapped/B changed",
        "call": "sorted/B changed",
        "plot": "calls changed",
    }
    status = harness.client.get_status(harness.last_run)
    assert (status.cached, status.tasks[1].items.cached) == (3, 1)
    harness.write("plot.py", "2")
    assert harness.run(PIPELINE) == {"plot": "plot.py changed"}


def list_verdicts(harness: CacheHarness, tasks: Any) -> dict[str, str]:
    """Return `may` for each job of a dry run that may run, and the reason of each that will."""
    predicted = harness.dry_run(tasks).values()
    return {task.name: "may" if task.may_be_cached else task.reason for task in predicted if task.action == "run"}


def test_job_after_a_running_one_is_certain_only_with_a_change_of_its_own(harness: CacheHarness) -> None:
    harness.run(PIPELINE)
    harness.write("genome", "2")
    possible = dict.fromkeys(["align[A]", "align[B]", "sort[A]", "sort[B]", "call", "plot"], "may")
    assert list_verdicts(harness, PIPELINE) == {"index": "genome changed", **possible}
    harness.write("data/B", "2")
    harness.write("plot.py", "2")
    assert list_verdicts(harness, PIPELINE | {"call": PIPELINE["call"] | {"argv": ["other"]}}) == {
        **possible,
        "index": "genome changed",
        "align[B]": "data/B changed",
        "call": "the command changed",
        "plot": "plot.py changed",
    }


def test_job_that_gets_a_new_input_is_certain_to_run(harness: CacheHarness) -> None:
    harness.run(PIPELINE)
    harness.write("data/C", "1")
    assert list_verdicts(harness, PIPELINE | {"align": PIPELINE["align"] | {"for_each": ["A", "B", "C"]}}) == {
        "align[C]": NEW,
        "sort[C]": NEW,
        "call": "sorted/C was added",
        "plot": "may",
    }


def test_job_may_use_an_older_result_than_its_last(harness: CacheHarness) -> None:
    first = {"a": step("a", inputs=["genome"]), "b": step("b", inputs=["a"])}
    harness.run(first)
    harness.run(first | {"b": step("b", inputs=["a"], argv=["other"])})
    harness.write("genome", "2")
    assert list_verdicts(harness, first) == {"a": "genome changed", "b": "may"}


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("change", "request_fields", "reason"),
    [
        ({"argv": ["other"]}, {}, "the command changed"),
        ({"env": {"A": "1"}}, {}, "the variables changed"),
        ({"inputs": ["genome", "data/A"]}, {}, "data/A was added"),
        ({}, {"logical_time": datetime(2026, 1, 1, tzinfo=UTC)}, "the logical time changed"),
        ({}, {"owner": "other"}, NEW),
        ({}, {"name": "other"}, NEW),
        ({}, {"force": True}, FORCED),
        ({"cache": False}, {}, None),
    ],
)
def test_miss_names_what_changed(harness: CacheHarness, change: Any, request_fields: Any, reason: str | None) -> None:
    harness.run(ONE_JOB)
    assert harness.run({"a": ONE_JOB["a"] | change}, **request_fields) == {"a": reason}


@pytest.mark.parametrize(
    "fields",
    [
        {"resources": {"memory": "{{ 200 * attempt }}MiB"}},
        {"timeout": "{{ 10 * attempt }}m"},
        {"timeout": "{{ 10 * attempt }}m", "cache": True},
    ],
)
def test_attempt_in_a_request_leaves_the_cache_on(harness: CacheHarness, fields: Any) -> None:
    tasks = {"a": ONE_JOB["a"] | fields}
    harness.run(tasks)
    assert harness.run(tasks) == {}


def test_results_survive_a_move_and_a_new_name_and_do_not_expire(harness: CacheHarness) -> None:
    harness.run(ONE_JOB)
    harness.write("copy/genome", "1")
    renamed, moved = {"b": ONE_JOB["a"]}, {"directory": str(harness.project / "copy")}
    assert harness.dry_run(renamed, moved)["b"].action == "cached"
    assert harness.run(renamed, moved) == {}
    harness.advance_and_settle(days=400)
    assert harness.run(ONE_JOB) == {}


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("fields", "others", "reason"),
    [
        ({"cache": False}, {}, "it has cache: false"),
        ({"outputs": []}, {}, "it declares no outputs"),
        ({"argv": ["x", "{{ attempt }}"]}, {}, "it uses attempt"),
        ({"argv": ["x", "{{ run.id }}"]}, {}, "it uses run.id"),
        ({"argv": ["x", "$WARRENER_RUN"]}, {}, "it uses WARRENER_RUN"),
        ({"defer": True}, {}, "it has defer"),
        ({"needs": ["b"]}, {"b": call()}, "it needs b, which declares no outputs"),
        ({"needs": ["b"]}, {"b": step("x", cache=False)}, "it needs b, which is not cached"),
        (
            {"needs": [{"task": "s", "case": "yes"}]},
            {"b": {"argv": ["x"]}, "s": {"needs": ["b"], "switch": {"cases": {"true": "yes"}}}},
            "it needs b, which declares no outputs",
        ),
    ],
)
def test_default_is_off_where_a_result_could_be_wrong(
    harness: CacheHarness, fields: Any, others: Any, reason: str
) -> None:
    assert harness.dry_run({"a": step("out") | fields, **others})["a"].reason == f"not cacheable: {reason}"


def test_defaults_skip_tasks_that_cannot_be_cached(harness: CacheHarness) -> None:
    tasks = {"c": call(), "s": dict(ONE_JOB["a"]), "r": call(args={"n": "{{ attempt }}"})}

    def predict(**top: Any) -> dict[str, bool]:
        found = harness.dry_run(tasks, top)
        return {name: task.reason == NEW for name, task in found.items()}

    assert predict() == {"c": False, "s": True, "r": False}
    assert predict(defaults={"cache": True}) == {"c": True, "s": True, "r": False}
    assert predict(defaults={"cache": False}) == {"c": False, "s": False, "r": False}
    tasks["s"]["needs"] = ["c"]
    assert not predict()["s"]
    with pytest.raises(InvalidWorkflowError, match="move it to that task"):
        WorkflowDefinition.parse({"workflow": "w", "tasks": ONE_JOB, "defaults": {"cache": {"key": "k"}}})


@pytest.mark.slow
@pytest.mark.parametrize("shape", ["task", "map", "each"])
def test_needs_without_a_file_invalidates_when_upstream_ran_again(harness: CacheHarness, shape: str) -> None:
    load = step("{{ item }}.done", inputs=["data/{{ item }}"], for_each=["A", "B"])
    tasks = {
        "task": {"load": step("done", inputs=["data/B"]), "report": step("r", inputs=["genome"], needs=["load"])},
        "map": {"load": load, "report": step("r", inputs=["genome"], needs=["load"])},
        "each": {
            "load": load,
            "report": step("r{{ item }}", inputs=["genome"], needs=[{"task": "load", "each": True}]),
        },
    }[shape]
    harness.run(tasks)
    assert {task.action for task in harness.dry_run(tasks).values()} == {"cached"}
    assert harness.run(tasks) == {}
    harness.write("data/B", "2")
    assert [*harness.run(tasks).values()] == ["data/B changed", "load ran again"]


@pytest.mark.parametrize("is_changed_back", [False, True])
def test_result_is_cached_under_the_inputs_that_the_job_got(harness: CacheHarness, is_changed_back: bool) -> None:
    harness.write("genome", "0")
    harness.run(ONE_JOB)
    harness.write("genome", "1")
    run = harness.start(ONE_JOB)
    while harness.get_task(run).state == "deferred":
        harness.execute(harness.list_in_flight())
    harness.write("genome", "2")
    if is_changed_back:
        harness.during_job = lambda _: harness.write("genome", "1")
    harness.finish()
    harness.write("genome", "1")
    assert harness.run(ONE_JOB) == {"a": "genome changed"}


def test_missing_input_fails_the_first_attempt(harness: CacheHarness) -> None:
    harness.run({"a": step("out", inputs=["nowhere"])})
    task = harness.client.get_task(harness.last_run, "a")
    assert (task.state, task.attempt, task.attempts) == ("failed", 1, [])
    assert "nowhere" in task.message


@pytest.mark.slow
@pytest.mark.parametrize("env", [{}, LARGE])
def test_edit_in_the_run_directory_reaches_no_job(harness: CacheHarness, env: Any) -> None:
    tasks = {"a": step("out", env=env), "b": step("b", inputs=["out", "genome"])}
    harness.run(tasks)
    expected, path = harness.get_output_path("b").read_text(), harness.get_output_path("out")
    stats = path.stat()
    path.chmod(0o600)
    with path.open("r+") as file:
        file.write("?")
    os.utime(path, ns=(stats.st_atime_ns, stats.st_mtime_ns))
    tasks["b"]["env"] = {"CHANGED": "1"}
    assert harness.run(tasks).keys() == {"a", "b"}
    assert harness.get_output_path("b").read_text() == expected


def test_run_directory_of_a_rerun_has_only_the_new_files(harness: CacheHarness) -> None:
    tasks = {"m": step("out/{{ item }}", inputs=["data/{{ item }}"], for_each=["A", "B"])}
    harness.run(tasks)
    old = harness.get_output_path("out/A").read_text()
    harness.write("data/A", "2")
    (harness.project / "data/B").unlink()
    harness.last_run = harness.rerun(harness.last_run, "m")
    harness.finish()
    assert harness.get_output_path("out/A").read_text() != old
    assert [*read_directory(harness.get_output_path("."), ignored=())] == ["out/A"]


def test_hit_keeps_a_result_alive_when_older_runs_are_removed(harness: CacheHarness) -> None:
    harness.run(ONE_JOB)
    first = harness.last_run
    harness.advance_and_settle(days=1)
    harness.start(ONE_JOB)
    harness.finish()
    harness.purge(first)
    assert harness.run(ONE_JOB) == {}
    harness.advance_and_settle(days=1)
    harness.purge(harness.last_run)
    assert harness.client.list_cache_entries() == []


@pytest.mark.slow
def test_many_input_files_are_compared_by_directory(harness: CacheHarness) -> None:
    tasks = {"a": step("out", inputs=["many", "genome"])}
    for n in range(201):
        harness.write(f"many/{n}", "")
    harness.run(tasks)
    harness.write("many/7", "2")
    assert harness.run(tasks) == {"a": "a file in many/ changed"}


def test_job_that_waits_for_a_helper_is_explained_by_it(harness: CacheHarness) -> None:
    harness.run(ONE_JOB)
    run = harness.start({"a": ONE_JOB["a"] | {"requires": "cores > 9000"}})
    harness.advance(seconds=1)
    why = harness.client.explain_run(run)
    (task,) = why.tasks
    assert (task.task, task.is_stuck, why.wait_reason.task) == ("a", True, "a")
    assert task.explanation.startswith("It is waiting for a job worker to read its inputs for the result cache. That")
    assert "cores > 9000" in task.explanation
    assert "1 unfinished task." in why.explanation


@pytest.mark.slow
def test_provenance_links_tasks_by_their_files(harness: CacheHarness) -> None:
    harness.run(PIPELINE)
    harness.run(PIPELINE)  # Cached tasks have files too.
    crate = {item["@id"]: item for item in harness.client.get_provenance(harness.last_run)["@graph"]}
    index, align = (crate[crate[f"#control/{name}"]["object"][-1]["@id"]] for name in ("index", "align"))
    assert [crate[file["@id"]]["name"] for file in align["object"]] == ["data/B", "index"]
    assert align["object"][1:] == index["result"]
    assert crate[index["object"][0]["@id"]]["identifier"] == f"sha256:{hashlib.sha256(b'1').hexdigest()}"
    assert len(harness.client.get_provenance(harness.last_run, "prov-json")["wasGeneratedBy"]) == 7
    with patch.dict(RECORD_LIMITS, files=3):
        assert "omits files beyond 3" in str(harness.client.get_provenance(harness.last_run))


@pytest.mark.slow
def test_helpers_are_invisible(harness: CacheHarness) -> None:
    harness.run(ONE_JOB)
    run = harness.start(ONE_JOB)
    (helper,) = harness.list_in_flight()
    harness.grant(harness.job_worker, helper)
    assert {name: view.state for name, view in harness.list_views(run).items()} == {"a": "waiting"}
    assert harness.client.get_graph(run).counts == harness.client.get_status(run).counts == {"waiting": 1}
    harness.finish()
    assert harness.client.get_graph(run).counts == harness.client.get_status(run).counts == {"succeeded": 1}
    harness.run(PIPELINE)
    client, run = harness.client, harness.last_run
    status = client.get_status(run)
    assert (status.task_count, status.counts) == (9, {"succeeded": 9})
    assert "[inputs]" not in str([client.get_timeline(run), client.get_provenance(run), harness.events, status])
    row = harness.get_run(run)
    for max_tasks in (0, 100):
        counts = harness.transact(lambda tx, limit=max_tasks: tx.monitoring.count_progress([row], limit))[run]
        assert (counts.succeeded, counts.total) == (7, 7)


def test_cached_results_are_confirmed_before_the_other_jobs_of_their_run_start(harness: CacheHarness) -> None:
    harness.run(ONE_JOB)
    slow = {"argv": ["work"], "for_each": [*range(harness.job_worker.slots + 10)], "expected_duration": "1h"}
    run = harness.start({"slow": slow, **ONE_JOB})
    harness.execute([attempt for attempt in harness.list_in_flight() if FILES_FIELD in attempt.body])
    assert harness.list_views(run)["a"].state == "succeeded"


@pytest.mark.slow
@pytest.mark.parametrize("how", ["force", "rerun"])
def test_forced_tasks_replace_their_results_in_maps(harness: CacheHarness, how: str) -> None:
    tasks = {
        "a": step("a", cache={"key": "fixed"}),
        "m": step("m{{ item }}", inputs=["a"], for_each=["x"], needs=["a"]),
        "i": step("i"),
    }
    harness.run(tasks)
    harness.run(tasks)
    if how == "force":
        ran = harness.run(tasks, force=True)
    else:
        harness.last_run = harness.rerun(harness.last_run, "a", "i")
        ran = harness.finish()
    assert ran == dict.fromkeys(("a", "m[x]", "i"), FORCED)
    assert harness.dry_run(tasks)["a"].reason == f"computed by {harness.last_run}/a"


def test_resuming_a_cancelled_run_uses_the_cache(harness: CacheHarness) -> None:
    harness.run(ONE_JOB)
    run = harness.start(ONE_JOB)
    harness.send_command(run, "cancel")
    harness.advance_and_settle(seconds=60)
    assert harness.get_run(run).state == "cancelled"
    run = harness.rerun(run)
    assert (harness.finish(), harness.get_run(run).state) == ({}, "succeeded")


def test_dry_run_lists_globs_of_source_files_and_of_cached_outputs(harness: CacheHarness) -> None:
    split = {"split": step("parts/1", "parts/2", inputs=["genome"])}
    tasks = split | {
        "each": step("s/{{ name }}", inputs=["data/{{ name }}"], for_each="data/{name}"),
        "part": step("p/{{ n }}", inputs=["parts/{{ n }}"], for_each="parts/{n}"),
    }
    assert {name: task.reason for name, task in harness.dry_run(tasks).items()} == {
        **dict.fromkeys(("split", "each[A]", "each[B]"), NEW),
        "part": "its items depend on split",
    }
    harness.run(split)
    assert [name for name in harness.dry_run(tasks) if name.startswith("part")] == ["part[1]", "part[2]"]


@pytest.mark.slow
def test_dry_run_predicts_that_deleted_temporary_outputs_are_created_again(harness: CacheHarness) -> None:
    tasks = {"a": step("tmp", inputs=["genome"], temporary=True), "b": step("out", inputs=["tmp", "data/A"])}
    harness.run(tasks)
    assert {task.action for task in harness.dry_run(tasks).values()} == {"cached"}
    assert [entry.name for entry in harness.client.list_files(harness.last_run)] == ["out"]
    harness.write("data/A", "2")
    assert {name: (task.action, task.reason) for name, task in harness.dry_run(tasks).items()} == {
        "a": ("run", "b needs its temporary output"),
        "b": ("run", "data/A changed"),
    }
    assert harness.run(tasks).keys() == {"a", "b"}
    status = harness.client.get_status(harness.last_run)
    assert (status.state, status.cached) == ("succeeded", 0)


@pytest.mark.slow
def test_dry_run_agrees_with_a_run_whose_manifests_are_merged(harness: CacheHarness) -> None:
    tasks = {"m": step("m/{{ item }}", for_each=[*range(33)], temporary=True), "all": step("all", inputs=["m/*"])}
    tasks["undeclared"] = step("other", needs=["m"])
    harness.run(tasks)
    assert {task.action for task in harness.dry_run(tasks).values()} == {"cached"}
    assert harness.get_output_path("other").read_text() == harness.get_output_path("all").read_text()


def test_dry_run_omits_the_task_that_publishes(harness: CacheHarness) -> None:
    assert [*harness.dry_run(ONE_JOB, {"publish": ["out"]})] == ["a"]


def test_corrected_data_runs_a_triggered_job_again(harness: CacheHarness) -> None:
    harness.deploy_workflow("w", {"a": step("out")}, on={"datasets": ["d"]})
    for digest, reason in (("first", NEW), ("corrected", "the logical time changed")):
        harness.client.announce_many([{"dataset": "d", "digest": digest}])
        harness.advance_and_settle(minutes=1)
        assert harness.finish() == {"a": reason}


_EXTRAS = {
    "note": step("note", needs=["index"]),
    "always": step("always", inputs=["data/A"], cache=False),
    "after-always": step("after", inputs=["always"], needs=["always"]),
    "never": step("never", when=False),
    "after-never": step("after-never", needs=["never"]),
    "some": step("some/{{ item }}", inputs=["data/{{ item }}"], for_each=["A", "B"], when="item == 'B'"),
    "value": call(cache=True),
    "of-value": step("of-value", argv=["x", "{{ tasks.value.output | default('') }}"]),
}
_CHANGES = st.one_of(
    st.tuples(st.just("write"), st.sampled_from(SOURCES), st.sampled_from("12")),
    st.tuples(st.just("edit"), st.sampled_from([*PIPELINE]), st.sampled_from("12")),
    st.tuples(st.just("samples"), st.sampled_from([["A"], ["B", "A"]]), st.none()),
)


@pytest.mark.slow
@settings(max_examples=case_count(15), deadline=None, phases=[Phase.generate])
@given(st.lists(st.lists(_CHANGES, max_size=2), min_size=2, max_size=2))
def test_dry_run_predicts_the_run_and_results_are_those_of_a_fresh_run(rounds: list[list[Any]]) -> None:
    with TemporaryDirectory() as directory:
        harness, tasks = create_harness(Path(directory)), copy.deepcopy(PIPELINE | _EXTRAS)
        harness.run(tasks)
        for changes in rounds:
            for action, subject, value in changes:
                if action == "write":
                    harness.write(subject, value)
                elif action == "edit":
                    tasks[subject]["argv"] = [*PIPELINE[subject]["argv"], value]
                else:
                    tasks["align"]["for_each"] = subject
            before = {*Path(directory).rglob("*")}, harness.list_runs(), harness.client.list_cache_entries()
            predicted = harness.dry_run(tasks)
            assert ({*Path(directory).rglob("*")}, harness.list_runs(), harness.client.list_cache_entries()) == before
            harness.run(tasks)
            views = {name: view for name, view in harness.list_views(harness.last_run).items() if view.items is None}
            assert predicted.keys() == views.keys()
            for name, view in views.items():
                action = "cached" if view.cache_hit else "skip" if view.state == "skipped" else "run"
                if predicted[name].depends_on is None:
                    assert predicted[name].action == action
                    # A run also names the upstream files that have changed, and names only three changes.
                    reason = predicted[name].reason.replace("runs again", "ran again")
                    actual = view.cache_miss or reason
                    assert reason.split(", ")[0] in actual or actual.endswith(" more")
                else:
                    assert predicted[predicted[name].depends_on].action == "run"
        incremental = harness.get_output_path("plot").read_text()
        harness.run({name: tasks[name] for name in PIPELINE}, force=True)
        assert harness.get_output_path("plot").read_text() == incremental


@pytest.mark.slow
@pytest.mark.parametrize("later", [
    {"b": step("data/C", inputs=["out"])},
    {"b": step("data/{{ item }}", inputs=["out"], for_each=["A", "C"])},
    {"b": step("plot.py", needs=["a"])},
    {"c": step("genome", inputs=["genome"], needs=["b"]), "b": step("genome", inputs=["genome"], needs=["a"])},
])  # fmt: skip
def test_rerun_does_not_read_outputs_of_later_tasks(harness: CacheHarness, later: dict[str, Any]) -> None:
    first = step("out", "genome", inputs=["data/*", "genome"], argv=["python", "plot.py"])
    harness.run({"a": first, **later})
    files = {name: harness.get_output_path(name).read_text() for name in ("out", "genome")}
    harness.last_run = harness.rerun(harness.last_run, "a")
    assert "a" in harness.finish()
    assert {name: harness.get_output_path(name).read_text() for name in files} == files


def test_file_outside_the_directory_that_a_command_names_is_part_of_the_key(harness: CacheHarness) -> None:
    harness.write("../reference", "1")
    path = harness.project.with_name("reference")
    tasks = {"a": step("out", argv=["work", "{{ params.ref }}", "/dev/null", "/proc/uptime", str(path.parent)])}
    top = {"params": {"ref": {"type": "file", "default": str(path)}}}
    harness.run(tasks, top)
    assert harness.run(tasks, top) == {}
    path.write_text("2")
    assert harness.run(tasks, top) == {"a": f"{path} changed"}


def test_inherited_variable_that_a_command_uses_is_part_of_the_key(harness: CacheHarness) -> None:
    tasks = {"a": {"shell": 'work "${SEED:-0}" "$TMPDIR" "$OWN"', "outputs": ["out"], "env": {"OWN": "x"}}}
    harness.run(tasks)
    harness.inherited_env.update(UNUSED="1", TMPDIR="/scratch", OWN="y")
    assert harness.run(tasks) == {}
    harness.inherited_env["SEED"] = "1"
    assert harness.dry_run(tasks)["a"].reason == "$SEED was added"
    assert harness.run(tasks) == {"a": "$SEED was added"}
    harness.inherited_env["SEED"] = "2"
    assert harness.run(tasks) == {"a": "$SEED changed"}


def test_need_that_only_might_write_an_input_still_counts_as_a_side_effect() -> None:
    load = step("{{ name }}.txt", for_each="data/{name}", cache=False)
    tasks = {"load": load, "export": step("out", inputs=["query.txt"], needs=["load"])}
    export = WorkflowDefinition.parse({"workflow": "w", "tasks": tasks}).task_templates[1]
    assert export.uncached_reason == "it needs load, which is not cached"


@pytest.mark.slow
def test_dry_run_predicts_failure_for_missing_input_unless_it_may_still_appear(harness: CacheHarness) -> None:
    harness.run(PIPELINE)
    (harness.project / "data/B").unlink()
    found = harness.dry_run(PIPELINE)
    assert [found[name].action for name in ("align[A]", "align[B]", "sort[B]")] == ["cached", "fail", "skip"]
    assert "data/B" in found["align[B]"].reason
    assert harness.dry_run(PIPELINE | {"align": PIPELINE["align"] | {"delay": "1h"}})["align[B]"].action == "unknown"


def test_dry_run_does_not_blame_cache_field_that_python_workflow_adds(harness: CacheHarness) -> None:
    task = {"function": "etl:load", "outputs": ["out"], "cache": False}
    assert harness.dry_run({"a": task})["a"].reason == "not cacheable: a function is cached only if it has `cache`"
