"""Temporary and lost outputs: when they are deleted or created again, and that results stay those of a fresh run."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.support.cache_harness import CacheHarness
from tests.support.sampling import SEED, case_count
from tests.support.scheduler_harness import FakeWorker
from warrener.core.errors import FailureCause, InvalidWorkflowError, TaskFailedError
from warrener.files.manifest import Manifest, overlay
from warrener.files.workspace import open_store
from warrener.local.run_summary import summarize_run
from warrener.messages.dispatches import Dispatch
from warrener.messages.files import FILES_FIELD, TaskFiles
from warrener.messages.reports import AttemptOutcome
from warrener.model.ids import DEFAULT_PROJECT
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener_services.control_plane.runs.layers import list_run_layers
from warrener_services.scheduler.lifecycle import expansion

pytestmark = pytest.mark.expensive

ITEMS = ["A", "B"]


class Pipelines(CacheHarness):
    """A job writes its name, its command and its inputs, so that a result shows everything that it derives from.

    The tasks in `random` also write a number that differs each time, and those in `failing` fail.
    """

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.random, self.failing, self.executed = set[str](), set[str](), list[str]()
        self._serials, self.file_store = count(1), open_store(self.site, DEFAULT_PROJECT)
        for item in ITEMS:
            self.write(f"data/{item}", json.dumps(item))

    def compute_content(self, dispatch: Dispatch, inputs: list[tuple[str, bytes]]) -> str:
        name = dispatch.task_name
        self.executed.append(name)
        if name in self.failing:
            raise TaskFailedError(FailureCause.EXIT, "it was told to fail")
        number = next(self._serials) if name.partition("[")[0] in self.random else 0
        seen = {path: json.loads(content) for path, content in inputs}
        return json.dumps({"task": name, "command": dispatch.body["argv"], "inputs": seen, "number": number})

    def complete(self, rng: Random | None = None, until: Callable[[], bool] = lambda: False) -> list[str]:
        """Continue the last run, and return the jobs that ran. `rng` chooses their order, and crashes the scheduler."""
        self.executed, idle = [], 0
        while idle < 20 and len(self.executed) < 100:
            if until() or self.get_run(self.last_run).is_finished:
                return sorted(self.executed)
            attempts = [
                attempt
                for attempt in self.list_in_flight(self.last_run)
                if self.get_task(attempt.run, attempt.n).state is TaskState.DISPATCHED
            ]
            if not attempts:
                idle += 1
                self.advance_and_settle(seconds=1)
                continue
            self.execute([rng.choice(attempts) if rng else attempts[0]])
            if rng and rng.random() < 0.05:
                self.crash()
                self.settle()
        raise AssertionError(f"the run does not end: {self.get_states(self.last_run)}")

    def begin(self, tasks: Any) -> Pipelines:
        self.last_run = self.start(tasks)
        return self

    def begin_rerun(self, *tasks: str) -> Pipelines:
        self.last_run = self.rerun(self.last_run, *tasks)
        return self

    def follow_advice(self, rng: Random | None = None) -> list[str]:
        """While outputs have come out differently, rerun as the messages say. Return the jobs that ran."""
        executed = []
        for _ in range(5):
            messages = " ".join(view.message or "" for view in self.list_views(self.last_run).values())
            if names := re.findall(r"came out differently .*? --from '(.*?)'`", messages):
                executed += self.begin_rerun(*sorted({*names})).complete(rng)
        return executed

    def list_outputs(self) -> dict[str, Path]:
        """Return where the store keeps each output of the last run, or would if it had not been deleted."""
        layers, store = self.transact(lambda tx: list_run_layers(tx, self.last_run)), self.file_store
        outputs = overlay(Manifest.from_bytes(store.read(layer.manifest)) for layer in layers)
        return {entry.path: store.get_path(entry.key) for entry in outputs if entry.kind == "file"}

    def purge(self) -> None:
        """Delete all contents and manifests."""
        self.file_store.delete([content.key for content in self.file_store.list_contents()])
        self.restart_worker()

    def list_files(self) -> list[str]:
        return sorted(name for name, path in self.list_outputs().items() if path.exists())

    @property
    def state(self) -> str:
        return self.get_run(self.last_run).state


@pytest.fixture
def harness(tmp_path: Path) -> Pipelines:
    return Pipelines(tmp_path)


def step(inputs: list[str], output: str, version: int = 1, **fields: Any) -> dict[str, Any]:
    return {"argv": ["step", str(version)], "inputs": inputs, "outputs": [output], **fields}


def chain(**changes: dict[str, Any]) -> dict[str, Any]:
    """Return maps with two temporary steps, the second of which has two readers."""
    tasks = {
        "trim": step(["data/{{ item }}"], "trimmed/{{ item }}", for_each=ITEMS, temporary=True),
        "align": step(["trimmed/{{ item }}"], "mapped/{{ item }}", temporary=True),
        "sort": step(["mapped/{{ item }}"], "sorted/{{ item }}"),
        "stats": step(["mapped/{{ item }}"], "stats/{{ item }}"),
    }
    return {name: {**tasks.get(name, {}), **changes.get(name, {})} for name in {**tasks, **changes}}


RESULTS = ["sorted/A", "sorted/B", "stats/A", "stats/B"]
EDITED = {"argv": ["step", "2"]}


@pytest.mark.slow
def test_file_that_was_needed_to_recreate_an_item_is_deleted_although_the_last_reader_fails(harness: Pipelines) -> None:
    tasks = {
        "index": step(["data/A"], "index", temporary=True),
        "align": step(["index"], "mapped/{{ item }}", for_each=ITEMS, temporary=True),
        "sort": step(["mapped/A"], "sorted"),
    }
    harness.begin(tasks).complete()
    harness.failing = {"sort"}
    harness.begin(tasks | {"sort": tasks["sort"] | EDITED}).complete()
    assert harness.list_files() == ["mapped/A"]


@pytest.mark.slow
def test_an_item_is_deleted_after_its_own_readers_and_nothing_runs_again(harness: Pipelines) -> None:
    harness.begin(chain())
    while attempts := [attempt for attempt in harness.list_in_flight() if attempt.task_name != "stats[B]"]:
        harness.execute(attempts)
    assert harness.list_files() == ["mapped/B", "sorted/A", "sorted/B", "stats/A"]
    harness.complete()
    assert harness.list_files() == RESULTS
    assert not harness.list_views(harness.last_run)["align[A]"].message
    assert {task.action for task in harness.dry_run(chain()).values()} == {"cached"}
    assert harness.begin(chain()).complete() == []
    assert (harness.state, harness.list_files()) == ("succeeded", RESULTS)


@pytest.mark.slow
def test_a_chain_is_recreated_once_for_two_readers_and_is_reported(harness: Pipelines) -> None:
    harness.begin(chain()).complete()
    edited = chain(sort=EDITED, stats=EDITED)
    predicted = harness.dry_run(edited)
    assert (predicted["align[B]"].action, predicted["align[B]"].reason) == ("run", "sort[B] needs its temporary output")
    assert predicted["trim[B]"].reason == "align[B] needs its temporary output"
    harness.begin(edited).complete(
        until=lambda: harness.get_states(harness.last_run).get("trim[A][recreate]") == "dispatched"
    )
    assert "output of trim[A]" in harness.explain(harness.last_run, "align[A][recreate]")
    assert harness.complete() == sorted(predicted)
    assert harness.list_files() == RESULTS
    counts = summarize_run(harness.client, harness.last_run).counts
    assert {label: number for label, number in counts.items() if number} == {"ran": 8}
    assert {view.tries for view in harness.list_views(harness.last_run).values()} == {0}
    assert harness.begin(edited).complete() == []


@pytest.mark.slow
def test_files_are_recreated_once_for_a_later_job_that_only_names_them(harness: Pipelines) -> None:
    late = step([], "late", needs=["sort", "stats"], argv=["cat", "mapped/A", "mapped/B"], cache=False)
    harness.begin(chain(late=late))
    while attempts := [attempt for attempt in harness.list_in_flight() if attempt.task_name != "late"]:
        harness.execute(attempts)
    assert harness.complete() == ["align[A]", "align[B]", "late", "trim[A]", "trim[B]"]


@pytest.mark.slow
def test_only_the_item_that_a_new_task_reads_is_recreated(harness: Pipelines) -> None:
    harness.begin(chain()).complete()
    tasks = chain(peek=step(["mapped/B"], "peek"))
    expected = ["align[B]", "peek", "trim[B]"]
    assert sorted(name for name, task in harness.dry_run(tasks).items() if task.action == "run") == expected
    assert harness.begin(tasks).complete() == expected


@pytest.mark.slow
@pytest.mark.parametrize("is_large", [False, True])
def test_rerunning_a_reader_recreates_its_input(
    harness: Pipelines, monkeypatch: pytest.MonkeyPatch, is_large: bool
) -> None:
    harness.begin(chain()).complete()
    monkeypatch.setattr(expansion, "LARGE_RUN_TASKS", 0 if is_large else 1_000)
    assert harness.begin_rerun("sort[B]").complete() == ["align[B]", "sort[B]", "trim[B]"]
    assert (harness.state, harness.list_files()) == ("succeeded", RESULTS)


def test_run_that_is_stored_in_chunks_gets_its_helpers_afterwards(
    harness: Pipelines, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(expansion, "LARGE_RUN_TASKS", 0)
    monkeypatch.setattr(expansion, "CHUNK_ROWS", 1)
    tasks = {
        name: step([need], name, temporary=name != "d") for name, need in zip("abcd", ["data/A", *"abc"], strict=True)
    }
    assert harness.begin(tasks).complete() == [*"abcd"]
    assert (harness.state, harness.list_files()) == ("succeeded", ["d"])
    harness.check_invariants()


@pytest.mark.slow
def test_a_failed_reader_keeps_its_input_for_a_rerun(harness: Pipelines) -> None:
    harness.failing = {"sort[B]"}
    harness.begin(chain()).complete()
    assert "mapped/B" in harness.list_files()
    harness.failing = set()
    assert harness.begin_rerun().complete() == ["sort[B]"]
    assert (harness.state, harness.list_files()) == ("succeeded", RESULTS)


@pytest.mark.slow
def test_the_next_run_takes_a_kept_file_and_deletes_it(harness: Pipelines) -> None:
    harness.failing = {"sort[B]"}
    harness.begin(chain()).complete()
    failed, harness.failing = harness.last_run, set()
    assert (harness.begin(chain()).complete(), harness.list_files()) == (["sort[B]"], RESULTS)
    harness.last_run = failed
    harness.begin_rerun("sort[B]").complete()
    assert (harness.state, harness.list_files()) == ("succeeded", RESULTS)


@pytest.mark.slow
def test_skipping_a_failed_reader_deletes_only_the_file_that_was_kept(harness: Pipelines) -> None:
    harness.failing = {"sort[B]"}
    harness.begin(chain()).complete()
    harness.last_run = harness.skip_failed(harness.last_run, "sort[B]")
    assert harness.complete() == []
    assert harness.list_files() == ["sorted/A", "stats/A", "stats/B"]
    assert [name for name in harness.get_states(harness.last_run) if "[delete]" in name] == ["align[B][delete][]"]


def test_deletion_does_not_hold_up_a_run_if_the_target_has_lost_its_workers(harness: Pipelines) -> None:
    remote = FakeWorker("remote", TaskKind.JOB)
    remote.apps = ["hpc"]
    harness.add_workers(remote)
    harness.begin(
        {"make": step([], "t", temporary=True, target="hpc", cache=False), "use": step([], "out", needs=["make"])}
    )
    files = TaskFiles(harness.file_store.add_bytes(Manifest().to_bytes()))
    harness.deliver(remote.report(harness.grant(remote, harness.last_dispatch("make")), files=files))
    del harness.workers["remote"]
    harness.deliver(remote.heartbeat(state="leaving"))
    harness.finish()
    harness.advance_and_settle(minutes=2)
    assert (harness.get_states(harness.last_run)["make[delete][]"], harness.state) == ("expired", "succeeded")


@pytest.mark.slow
@pytest.mark.parametrize("samples", [2, 12])
def test_dispatches_of_a_cached_run_do_not_grow_with_its_samples(harness: Pipelines, samples: int) -> None:
    tasks = {
        "trim": step(["data/A"], "trimmed/{{ item }}", for_each=[*range(samples)], temporary=True),
        "align": step(["trimmed/{{ item }}"], "mapped/{{ item }}", temporary=True),
        "call": step(["mapped/*"], "calls/{{ item }}", for_each=["x", "y"]),
    }
    assert len(harness.run(tasks)) == 2 * samples + 2
    harness.dispatches.clear()
    assert (harness.run(tasks), harness.state) == ({}, "succeeded")
    assert [dispatch.task_name.partition("[")[0] for dispatch in harness.dispatches] == [*tasks]


KEPT = {"trim": {"temporary": False}, "align": {"temporary": False}}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lost", "expected"),
    [
        (["trimmed/A"], []),
        (["mapped/A"], ["align[A]"]),
        (["mapped/A", "trimmed/A", "trimmed/B"], ["align[A]", "trim[A]"]),
    ],
)
@pytest.mark.parametrize("is_damaged", [False, True])
def test_only_the_lost_files_that_a_job_needs_are_recreated(
    harness: Pipelines, lost: list[str], expected: list[str], is_damaged: bool
) -> None:
    harness.begin(chain(**KEPT)).complete()
    for path in map(harness.list_outputs().__getitem__, lost):
        path.unlink()
        if is_damaged:
            path.write_text("damaged")
    tasks = chain(**KEPT, sort=EDITED)
    assert harness.begin(tasks).complete() == sorted([*expected, "sort[A]", "sort[B]"])
    assert harness.state == "succeeded"
    assert json.loads(harness.list_outputs()["sorted/A"].read_text())["inputs"]["mapped/A"]["task"] == "align[A]"


@pytest.mark.slow
def test_run_recovers_from_an_empty_store(harness: Pipelines) -> None:
    harness.begin(chain(**KEPT)).complete()
    harness.purge()
    harness.begin(chain(**KEPT, sort=EDITED)).complete()
    assert harness.executed.count("trim[A]") == 1
    assert (harness.state, harness.get_task(harness.last_run, 2).message) == ("succeeded", None)


def test_steps_in_the_project_are_recreated_one_after_another(
    harness: Pipelines, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(harness, "compute_content", lambda dispatch, _: dispatch.body["outputs"][0])
    tasks = {
        "trim": step(["data/{{ item }}"], "trimmed/{{ item }}", for_each=ITEMS, workdir="project"),
        "align": step(["trimmed/{{ item }}"], "mapped/{{ item }}", workdir="project"),
        "report": step(["trimmed/*", "mapped/*"], "report"),
    }
    harness.begin(tasks).complete(until=lambda: "report" in {each.task_name for each in harness.list_in_flight()})
    harness.purge()
    rounds = []
    while attempts := harness.list_in_flight():
        rounds.append(sorted(attempt.task_name for attempt in attempts if FILES_FIELD not in attempt.body))
        harness.execute(attempts)
    assert harness.state == "succeeded"
    assert [*filter(None, rounds)] == [["report"], ["trim[A]", "trim[B]"], ["align[A]", "align[B]"], ["report"]]


def test_lost_output_of_an_uncached_task_fails_its_reader_with_what_to_rerun(harness: Pipelines) -> None:
    harness.begin({"make": step([], "a", cache=False), "use": step(["a"], "b")})
    harness.complete(until=lambda: harness.executed == ["make"])
    harness.list_outputs()["a"].unlink()
    assert (harness.complete(), harness.state) == ([], "failed")
    assert harness.list_views(harness.last_run)["use"].message == (
        "a of make is missing or damaged, and that task is not cached; "
        f"when the run has ended, use `warrener rerun {harness.last_run} --from 'make'`"
    )
    assert (harness.begin_rerun("make").complete(), harness.state) == (["make", "use"], "succeeded")


@pytest.mark.slow
def test_a_failure_to_recreate_fails_the_reader_until_the_run_is_retried(harness: Pipelines) -> None:
    harness.begin(chain()).complete()
    harness.failing = {"align[A]"}
    harness.begin(chain(sort=EDITED)).complete()
    assert harness.state == "failed"
    assert "align[A][recreate] failed" in harness.list_views(harness.last_run)["sort[A]"].message
    harness.failing = set()
    assert harness.begin_rerun().complete() == ["align[A]", "sort[A]", "trim[A]"]
    assert (harness.state, harness.list_files()) == ("succeeded", RESULTS)


@pytest.mark.slow
def test_a_run_that_is_cancelled_while_it_recreates_a_file_can_be_resumed(harness: Pipelines) -> None:
    harness.begin(chain()).complete()
    harness.begin(chain(sort=EDITED)).complete(
        until=lambda: "trim[A][recreate]" in harness.get_states(harness.last_run)
    )
    harness.send_command(harness.last_run, "cancel")
    harness.complete()
    assert harness.state == "cancelled"
    harness.begin_rerun().complete()
    assert (harness.state, harness.list_files()) == ("succeeded", RESULTS)


@pytest.mark.slow
def test_producer_that_is_not_deterministic_fails_the_run_with_the_command_that_repairs_it(harness: Pipelines) -> None:
    harness.random = {"align"}
    harness.begin(chain()).complete()
    harness.begin(chain(sort=EDITED)).complete()
    assert harness.state == "failed"
    assert {"stats[A]", "stats[B]"} <= {*harness.follow_advice()}
    sort, stats = (json.loads(harness.list_outputs()[f"{name}/A"].read_text()) for name in ("sorted", "stats"))
    assert sort["inputs"] == stats["inputs"]
    assert (harness.state, harness.list_files()) == ("succeeded", RESULTS)
    assert harness.begin(chain(sort=EDITED)).complete() == []


def test_a_file_without_readers_is_deleted_and_other_outputs_stay(harness: Pipelines) -> None:
    tasks = {"a": {"argv": ["step"], "outputs": {"log": "a.log", "result": "a.txt"}, "temporary": ["log"]}}
    for expected in (["a"], []):
        assert (harness.begin(tasks).complete(), harness.list_files()) == (expected, ["a.txt"])
    del tasks["a"]["temporary"]
    assert (harness.begin(tasks).complete(), harness.list_files()) == (["a"], ["a.log", "a.txt"])


@pytest.mark.parametrize(
    ("temporary", "expected"),
    [(True, ["x.bam", "logs/1"]), ("bam", ["x.bam"]), (["./logs/{{params.n}}"], ["logs/1"]), (False, None)],
)
def test_temporary_takes_names_paths_or_true(temporary: Any, expected: list[str] | None) -> None:
    task = {
        "shell": "true",
        "outputs": {"bam": "x.bam", "logs": ["logs/{{ params.n }}"]},
        "temporary": temporary,
        "cache": False,
    }
    definition = WorkflowDefinition.parse({"workflow": "w", "params": {"n": 1}, "tasks": {"a": task}})
    assert definition.plan({}, run=RunAttributes("r", "me")).tasks[0].spec.get("temporary") == expected


@pytest.mark.parametrize(
    ("fields", "other", "top", "message"),
    [
        ({"temporary": ["out/y"]}, None, {}, "neither the name nor the path .* did you mean 'out/x'"),
        ({"temporary": 3}, None, {}, "expected true, or a list"),
        ({"outputs": []}, None, {}, "has no outputs"),
        ({}, None, {"publish": ["out/"]}, "tasks.a.temporary: out/x is published"),
        ({"inputs": ["out/x"]}, None, {}, "'a' overwrites out/x"),
        ({}, step(["out/x"], "out/x"), {}, "'b' overwrites out/x"),
        ({}, step([], "in", needs=["a"]), {}, "'b' overwrites in"),
        ({}, {"argv": ["x"], "for_each": {"lines": "out/x"}}, {}, "items of 'b' cannot be temporary"),
    ],
)
def test_invalid_uses_are_rejected(fields: Any, other: Any, top: Any, message: str) -> None:
    tasks = {"a": {**step(["in"], "out/x", temporary=True), **fields}, **({"b": other} if other else {})}
    with pytest.raises(InvalidWorkflowError, match=message):
        WorkflowDefinition.parse({"workflow": "w", "directory": "/project", "tasks": tasks, **top})


# ── Random pipelines ────────────────────────────────────────────────────────────────────────────────────────


def generate_task(rng: Random, name: str, earlier: dict[str, Any]) -> dict[str, Any]:
    is_map, inputs = rng.random() < 0.5, []
    for need in rng.sample(sorted(earlier), min(len(earlier), rng.randint(1, 2))):
        items = ["*", "A", *["{{ item }}"] * 4 * is_map] if "for_each" in earlier[need] else ["all"]
        inputs.append(f"{need}/{rng.choice(items)}")
    inputs += ["data/{{ item }}" if is_map else "data/A"] if not inputs or rng.random() < 0.3 else []
    task = step(inputs, f"{name}/{'{{ item }}' if is_map else 'all'}", temporary=rng.random() < 0.6)
    return task | ({"for_each": ITEMS} if is_map else {})


def compute_fresh_results(tasks: dict[str, Any], project: Path) -> dict[str, Any]:
    """Return the files that a fresh run leaves, without their random numbers."""
    files = {f"data/{item}": json.loads((project / "data" / item).read_text()) for item in ITEMS}
    kept = {}
    for name, task in tasks.items():
        for item in task.get("for_each", ["all"]):
            paths = [path.replace("{{ item }}", item) for path in task["inputs"]]
            inputs = {path: files[path] for pattern in paths for path in {pattern.replace("*", i) for i in ITEMS}}
            label = f"{name}[{item}]" if "for_each" in task else name
            files[f"{name}/{item}"] = {"task": label, "command": task["argv"], "inputs": inputs}
            kept |= {} if task["temporary"] else {f"{name}/{item}": files[f"{name}/{item}"]}
    return kept


def pop_numbers(content: Any) -> Iterator[tuple[str, int]]:
    if isinstance(content, dict):
        yield content["task"], content.pop("number")
        for nested in content["inputs"].values():
            yield from pop_numbers(nested)


def assert_fresh(harness: Pipelines, tasks: dict[str, Any]) -> None:
    assert harness.state == "succeeded", {
        name: view.message for name, view in harness.list_views(harness.last_run).items()
    }
    results = {name: json.loads(harness.list_outputs()[name].read_text()) for name in harness.list_files()}
    versions = Counter(task for task, _ in {pair for content in results.values() for pair in pop_numbers(content)})
    assert max(versions.values(), default=1) == 1, "results derive from different executions of one task"
    assert results == compute_fresh_results(tasks, harness.project)


@pytest.mark.slow
@pytest.mark.parametrize("index", range(25))
def test_random_pipelines_and_edits_give_the_results_of_a_fresh_run(index: int, tmp_path: Path) -> None:
    rng, harness, tasks = Random(f"{SEED}:{index}"), Pipelines(tmp_path), dict[str, Any]()
    for name in "abcde"[: rng.randint(3, 5)]:
        tasks[name] = generate_task(rng, name, tasks)
    harness.random = {name for name in tasks if rng.random() < 0.3} if rng.random() < 0.5 else set()
    harness.begin(tasks).complete(rng)
    assert_fresh(harness, tasks)
    for version in (2, 3):
        name, edit = rng.choice(sorted(tasks)), rng.choice(["command", "command", "source", "add", "rerun", "fail"])
        if edit in ("command", "fail"):
            tasks[name] = {**tasks[name], "argv": ["step", str(version)]}
        elif edit == "source":
            harness.write(f"data/{rng.choice(ITEMS)}", str(version))
        elif edit == "add":
            tasks[f"new{version}"] = generate_task(rng, f"new{version}", tasks)
        predicted = harness.dry_run(tasks)
        if edit == "fail":
            harness.failing = {name, f"{name}[A]"}
            harness.begin(tasks).complete(rng)
            harness.failing = set()
            (harness.begin_rerun() if rng.random() < 0.5 else harness.begin(tasks)).complete(rng)
        else:
            executed = (harness.begin_rerun(name) if edit == "rerun" else harness.begin(tasks)).complete(rng)
            if not harness.random:
                assert len(executed) == len({*executed})
                assert edit == "rerun" or executed == sorted(n for n, task in predicted.items() if task.action == "run")
        harness.follow_advice(rng)
        assert_fresh(harness, tasks)
    assert harness.begin(tasks).complete(rng) == []
    assert_fresh(harness, tasks)


@pytest.mark.slow
@pytest.mark.parametrize("index", range(case_count(30)))
def test_commands_and_faults_at_any_moment_leave_no_task_waiting_for_a_helper(index: int, tmp_path: Path) -> None:
    rng, harness, tasks = Random(f"{SEED}:{index}"), Pipelines(tmp_path), dict[str, Any]()
    for name in "abcd":
        tasks[name] = generate_task(rng, name, tasks)
    harness.random = {name for name in tasks if rng.random() < 0.15}
    harness.begin(tasks).complete(rng)
    tasks["d"]["argv"] = ["step", "2"]
    harness.begin(tasks)
    for _ in range(4):
        harness.complete(rng, until=lambda: rng.random() < 0.2)
        run = harness.last_run
        match rng.choice(["cancel", "halt", "pause", "rerun", "lose"]):
            case "pause":
                harness.start_attempts()  # A paused run gets no grants.
                harness.send_command(run, "pause")
                harness.finish_attempts(cause="lost")
                harness.send_command(run, "resume")
            case "rerun":
                harness.send_command(run, "cancel")
                harness.complete(rng)
                harness.begin_rerun(rng.choice("abcd"))
            case "lose":
                harness.finish_attempts(cause="lost")
            case action:
                harness.send_command(run, action)
                harness.complete(rng)
                if harness.state != "succeeded":
                    harness.begin_rerun()
    harness.complete(rng)
    if harness.state != "succeeded":  # `--from` leaves the other cancelled tasks.
        harness.begin_rerun().complete(rng)
    harness.follow_advice(rng)
    harness.check_invariants()
    assert_fresh(harness, tasks)


@pytest.mark.slow
def test_recreating_job_rebuilds_a_purged_environment(harness: Pipelines, monkeypatch: pytest.MonkeyPatch) -> None:
    harness.add_workers(builder := FakeWorker("builder", TaskKind.ENV))
    paths, execute = iter(["/first", "/purged", "/rebuilt"]), harness.execute

    def execute_or_build(attempts: list[Dispatch]) -> None:
        (attempt,), worker = attempts, harness.job_worker
        if attempt.task_kind == "env":
            output = {"path": next(paths), "digest": "d"}
            harness.deliver(builder.report(harness.grant(builder, attempt), AttemptOutcome.SUCCEEDED, output=output))
        elif "argv" in attempt.body and attempt.body.get("environment", {}).get("path") == "/purged":
            harness.deliver(worker.report(harness.grant(worker, attempt), AttemptOutcome.FAILED, cause="env"))
        else:
            execute(attempts)

    monkeypatch.setattr(harness, "execute", execute_or_build)
    harness.begin({"make": step(["data/A"], "t", temporary=True, pip=["six"]), "use": step(["t"], "out")}).complete()
    assert harness.begin_rerun("use").complete() == ["make", "use"]
    assert (harness.state, [*paths]) == ("succeeded", [])
