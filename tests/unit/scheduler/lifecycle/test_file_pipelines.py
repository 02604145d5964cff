"""Tests for runs whose dependencies and items come from files. The real staging executor lists the globs."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, submit_run
from tests.support.transfers import open_transfers
from warrener.core.errors import TaskFailedError
from warrener.files.manifest import Entry, Manifest
from warrener.files.workspace import open_store
from warrener.fs.site_layout import SiteLayout
from warrener.messages.files import TaskFiles
from warrener.messages.reports import AttemptOutcome
from warrener.model.ids import DEFAULT_PROJECT
from warrener.model.run_states import RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState
from warrener.worker.attempt_runner import discard_log
from warrener.worker.executor import AssignedAttempt
from warrener_services.data_staging.executor import StageExecutor


def job(inputs: str = "", outputs: str = "", **fields: Any) -> dict[str, Any]:
    """Return a job with paths separated by spaces, in which `@` stands for the variable `s`."""
    files = {"inputs": inputs, "outputs": outputs}
    paths = {name: [path.replace("@", "{{ s }}") for path in text.split()] for name, text in files.items() if text}
    return {"argv": ["true"], "cache": False, **paths, **fields}


SAMPLES = {"over": ["A", "B"], "as": "s"}
GLOB = "data/{s}.fq"


class Pipeline:
    """A run whose jobs only report their result."""

    def __init__(self, harness: SchedulerHarness, root: Path) -> None:
        self.harness, self.site, self.directory = harness, SiteLayout("local", root / "site"), root / "project"
        self.worker, self.stager = FakeWorker("jobs", TaskKind.JOB), FakeWorker("stager", TaskKind.STAGE)
        (self.directory / "data").mkdir(parents=True)
        harness.add_workers(self.worker, self.stager)

    def add_files(self, *names: str) -> None:
        for name in names:
            (self.directory / "data" / name).touch()

    def submit(self, **tasks: Any) -> None:
        self.run = submit_run(self.harness, tasks, params={"p": "data"}, directory=str(self.directory))
        self.harness.advance(seconds=1)

    def list_glob(self, task: str) -> None:
        executor = StageExecutor(open_transfers(self.site, stage_roots=(self.directory,)))
        while self.states[f"{task}[]"] is TaskState.DISPATCHED:
            dispatch = self.harness.last_dispatch(f"{task}[]")
            grant = self.harness.grant(self.stager, dispatch)
            assignment = AssignedAttempt(dispatch, self.site, grant.token, self.stager.instance_id, None, discard_log)
            try:
                report = self.stager.report(grant, output=asyncio.run(executor.execute(assignment)))
            except TaskFailedError as error:
                report = self.stager.report(grant, AttemptOutcome.FAILED, cause=error.cause, message=str(error))
            self.harness.deliver(report)
        self.harness.advance(seconds=1)

    def finish(self, *names: str, outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED, **more: Any) -> None:
        for name in names:
            assert self.states[name] is TaskState.DISPATCHED, name
            grant = self.harness.grant(self.worker, self.harness.last_dispatch(name))
            self.harness.deliver(self.worker.report(grant, outcome, **more))
        self.harness.check_invariants()

    def rerun(self, *tasks: str) -> None:
        self.run = self.harness.rerun(self.run, *tasks)
        self.harness.add_workers(self.worker, self.stager)
        self.harness.advance(seconds=2)

    @property
    def states(self) -> dict[str, TaskState]:
        return self.harness.get_states(self.run)

    @property
    def dispatched(self) -> set[str]:
        return {name for name, state in self.states.items() if state is TaskState.DISPATCHED}

    @property
    def state(self) -> str:
        return self.harness.get_run(self.run).state


@pytest.fixture
def pipeline(harness: SchedulerHarness, tmp_path: Path) -> Pipeline:
    return Pipeline(harness, tmp_path)


def test_item_of_a_diamond_waits_for_both_maps_and_a_rerun_repeats_only_its_chain(pipeline: Pipeline) -> None:
    pipeline.submit(
        a=job("", "a/@", for_each=SAMPLES), b=job("", "b/@", for_each=SAMPLES), c=job("a/@ b/@", "c/@"), all=job("c/")
    )
    pipeline.finish("a[B]")
    assert "c[B]" not in pipeline.dispatched
    pipeline.harness.crash()
    pipeline.harness.add_workers(pipeline.worker)
    pipeline.finish("b[B]", "c[B]")
    pipeline.finish("a[A]", outcome=AttemptOutcome.FAILED)
    pipeline.finish("b[A]")
    assert {pipeline.states[name] for name in ("c[A]", "c", "all")} == {TaskState.UPSTREAM_FAILED}
    pipeline.rerun()
    assert pipeline.dispatched == {"a[A]"}
    pipeline.finish("a[A]", "c[A]", "all")
    assert pipeline.state == RunState.SUCCEEDED


def test_items_that_also_read_the_whole_map_wait_for_it_and_all_run_again(pipeline: Pipeline) -> None:
    pipeline.submit(a=job("", "a/@", for_each=SAMPLES), b=job("a/@ a/*"))
    pipeline.finish("a[A]")
    assert pipeline.dispatched == {"a[B]"}
    pipeline.finish("a[B]", "b[A]", "b[B]")
    pipeline.rerun("a[A]")
    pipeline.finish("a[A]")
    pipeline.harness.advance(seconds=1)
    pipeline.finish("b[A]", "b[B]")
    assert pipeline.state == RunState.SUCCEEDED


@pytest.mark.parametrize(("conditions", "runs"), [(("true", "false"), True), (("false", "false"), False)])
def test_reader_runs_if_any_exclusive_writer_ran(pipeline: Pipeline, conditions: tuple[str, str], runs: bool) -> None:
    pipeline.submit(a=job("", "x", when=conditions[0]), b=job("", "x", when=conditions[1]), c=job("x"))
    pipeline.finish(*(["a", "c"] if runs else []))
    assert (pipeline.state, pipeline.states["c"] is TaskState.SKIPPED) == (RunState.SUCCEEDED, not runs)


@pytest.mark.parametrize(
    ("conditions", "items"), [(("false", "true"), ["b[A]", "b[B]"]), (("s == 'A'", "s != 'A'"), ["a[A]", "b[B]"])]
)
def test_chain_continues_after_exclusive_maps(pipeline: Pipeline, conditions: Any, items: list[str]) -> None:
    writers = {name: job("", "m/@", for_each=SAMPLES, when=when) for name, when in zip("ab", conditions, strict=True)}
    pipeline.submit(**writers, c=job("m/@", "c/@"), d=job("c/@"))
    pipeline.finish(*items)
    pipeline.harness.advance(seconds=1)
    pipeline.finish("c[A]", "d[A]", "c[B]", "d[B]")
    assert pipeline.harness.last_dispatch("d[B]").body["inputs"] == ["c/B"]
    assert pipeline.state == RunState.SUCCEEDED


def test_empty_map_and_its_follower_say_that_they_have_no_items(pipeline: Pipeline) -> None:
    pipeline.submit(a=job("", "a/@", for_each=SAMPLES | {"over": []}), b=job("a/@"))
    assert pipeline.state == RunState.SUCCEEDED
    assert {pipeline.harness.get_task(pipeline.run, n).message for n in (0, 1)} == {"it has no items"}


def test_follower_keeps_the_settings_of_its_own_for_each(pipeline: Pipeline) -> None:
    own = SAMPLES | {"max_parallel": 1, "tolerate": 1}
    pipeline.submit(a=job("", "a/@", for_each=SAMPLES), b=job("a/@", for_each=own))
    pipeline.finish("a[A]", "a[B]")
    assert pipeline.dispatched == {"b[A]"}
    pipeline.finish("b[A]", outcome=AttemptOutcome.FAILED)
    pipeline.finish("b[B]")
    assert pipeline.state == RunState.SUCCEEDED


def test_glob_with_several_variables_is_followed_and_its_reader_is_hidden(pipeline: Pipeline) -> None:
    pipeline.add_files("B_1.fq", "A_2.fq", "notes.txt")
    pipeline.submit(a=job("", "a/@-{{n}}", for_each="{{ params.p }}/{s}_{n}.fq"), b=job("a/@-{{n}}"))
    assert pipeline.harness.transact(lambda tx: sum(tx.tasks.count_by_state(pipeline.run).values())) == 2
    pipeline.list_glob("a")
    pipeline.finish("a[A,2]", "b[A,2]", "a[B,1]", "b[B,1]")
    assert pipeline.harness.last_dispatch("b[B,1]").body["produced"] == ["a/B-1"]


@pytest.mark.sampled
@pytest.mark.parametrize("name", ['it\'s "x"', "a]b", "{{ params.p }}", "x" * 250])
def test_odd_file_name_is_data_and_falls_back_to_the_index(pipeline: Pipeline, name: str) -> None:
    pipeline.add_files(f"{name}.fq")
    pipeline.submit(a=job("data/@.fq", "a/@", for_each=GLOB), b=job("a/@"))
    pipeline.list_glob("a")
    pipeline.finish("a[0]")
    assert pipeline.harness.last_dispatch("b[0]").body["inputs"] == [f"a/{name}"]


@pytest.mark.sampled
@pytest.mark.parametrize(("glob", "name", "message"), [
    (GLOB, "x.txt", "no file matches data/{s}.fq in DIRECTORY"), ("dta/*.fq", "x.fq", "did you mean 'data'?"),
    (GLOB, "a*.fq", "contains *"), (GLOB, "a\nb.fq", "line break"), (GLOB, os.fsdecode(b"\xff.fq"), "not valid UTF-8"),
    ("/etc/*", "x", "outside the directories"), ("../*", "x", "outside the directories"),
])  # fmt: skip
def test_unusable_glob_fails_the_map(pipeline: Pipeline, glob: str, name: str, message: str) -> None:
    pipeline.add_files(name)
    pipeline.submit(a=job(for_each=glob))
    pipeline.list_glob("a")
    assert pipeline.state == RunState.FAILED
    expected = message.replace("DIRECTORY", str(pipeline.directory))
    assert expected in str(pipeline.harness.get_task(pipeline.run, 0).message)


def test_parameter_cannot_add_a_wildcard_to_a_glob(pipeline: Pipeline) -> None:
    pipeline.submit(a=job(for_each="{{ params.p ~ '*' }}/*.fq"))
    assert "a value in a glob cannot contain" in str(pipeline.harness.get_task(pipeline.run, 0).message)


@pytest.mark.slow
def test_glob_lists_thousands_of_files_in_pages(pipeline: Pipeline) -> None:
    pipeline.add_files(*(f"{n:040}.fq" for n in range(3_000)))
    pipeline.submit(a=job(for_each={"over": "data/*.fq", "max_parallel": 1}))
    pipeline.list_glob("a")
    assert pipeline.harness.transact(lambda tx: tx.maps.list_with_items(pipeline.run))[0].size == 3_000
    assert pipeline.dispatched == {f"a[{0:040}.fq]"}


def test_glob_waits_for_the_task_that_writes_its_files(pipeline: Pipeline) -> None:
    pipeline.add_files("local.fq")
    pipeline.submit(split=job("", "data/part*.fq"), a=job("", "data/@.trimmed.fq", for_each=GLOB))
    assert pipeline.dispatched == {"split"}
    store = open_store(pipeline.site, DEFAULT_PROJECT)
    written = Manifest([Entry("data/part1.fq", "file", digest=store.add_bytes(b""))])
    pipeline.finish("split", files=TaskFiles(store.add_bytes(written.to_bytes())))
    pipeline.harness.advance(seconds=1)
    pipeline.list_glob("a")
    assert pipeline.dispatched == {"a[local]", "a[part1]"}


def test_maps_whose_glob_changed_between_them_are_not_combined(pipeline: Pipeline) -> None:
    pipeline.add_files("A.fq")
    pipeline.submit(a=job("", "a/@", for_each=GLOB), b=job("", "b/@", for_each=GLOB), c=job("a/@ b/@"))
    pipeline.list_glob("a")
    (pipeline.directory / "data/A.fq").rename(pipeline.directory / "data/B.fq")
    pipeline.list_glob("b")
    assert "they have different items" in str(pipeline.harness.get_task(pipeline.run, 2).message)
