"""Tests that linked runs repeat exactly the work whose key has changed, with a real server and real jobs."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.support.terminal import Terminal
from warrener.client.sync_client import Client
from warrener.core.errors import ChoiceRequiredError, ConflictError
from warrener_services.cli.file_explanations import explain_file


@pytest.fixture
def server(shared_server: Terminal) -> Path:
    """Provide the state directory of the shared server."""
    return shared_server.directory / "state"


@dataclass
class Project:
    """A directory whose jobs log their names to a file outside it. The job `last` fails until it is repaired."""

    client: Client
    root: Path

    def write(self, name: str, text: str) -> None:
        (path := self.root / "project" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)

    def job(self, name: str, command: str = "true", **fields: Any) -> dict[str, Any]:
        return {"shell": f"echo {name} >> {self.root}/log; {command}", **fields}

    def define(self, tasks: dict[str, Any], command: str = "true", **top: Any) -> dict[str, Any]:
        last = {"needs": [*tasks], "shell": f"test -d {self.root}/repaired && {command}"}
        directory = str(self.root / "project")
        return {"workflow": self.root.name[-30:], "directory": directory, "tasks": {**tasks, "last": last}, **top}

    def fail(self, workflow: dict[str, Any]) -> str:
        """Run a workflow until its last job has failed, repair that, and return the run's ID."""
        self.write("empty", "")
        run = self.client.submit(workflow).wait()
        assert [task.name for task in run.tasks if task.state != "succeeded"] == ["last"], run.tasks
        (self.root / "repaired").mkdir()
        (self.root / "log").write_text("")
        return run.id

    def finish(self, run: str) -> list[str]:
        """Wait for a run's success, and return the names that jobs have logged since the last call."""
        finished = self.client.get_run(run).wait()
        assert finished.state == "succeeded", [(task.name, task.message) for task in finished.tasks]
        ran = sorted((self.root / "log").read_text().split())
        (self.root / "log").write_text("")
        return ran


@pytest.fixture
def project(server: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Project]:
    monkeypatch.setenv("WARRENER_STATE", str(server))
    with Client() as client:
        yield Project(client, tmp_path)


@pytest.mark.parametrize("is_edited", [False, True])
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 8))])
def test_exactly_the_changed_tasks_and_their_downstream_tasks_run(project: Project, seed: int, is_edited: bool) -> None:
    random, names = Random(seed), [*"abcdef"]
    needs = {name: random.sample(names[:i], min(i, random.randint(0, 2))) for i, name in enumerate(names)}
    is_map = {name: random.random() < 0.4 for name in names}
    units = {name: [f"{name}1", f"{name}2"] if is_map[name] else [name] for name in names}
    sources, tasks = {unit: "old" for name in names for unit in units[name]}, {}
    for name in names:
        unit = f"{name}{{{{ item }}}}" if is_map[name] else name
        read = " ".join(f"{other}.out" for need in needs[name] for other in units[need])
        fields = {"needs": needs[name]} | ({"for_each": [1, 2]} if is_map[name] else {})
        fields |= random.choice([{}, {"outputs": f"{unit}.out"}, {"outputs": f"{unit}.out", "cache": False}])
        fields["inputs"] = [f"{unit}.txt", *read.split()]
        tasks[name] = project.job(unit, f"cat {unit}.txt {read} > {unit}.out", **fields)
    for unit, text in sources.items():
        project.write(f"{unit}.txt", f"{unit}-{text} ")
    workflow = project.define(tasks, f"cat {' '.join(f'{unit}.out' for unit in sources)}")
    run = project.fail(workflow)

    edited = random.sample([*sources], 2)
    for unit, text in (sources := sources | dict.fromkeys(edited, "new")).items():
        project.write(f"{unit}.txt", f"{unit}-{text} ")  # The others get only a new modification time.
    run = project.client.rerun(run, workflow=workflow if is_edited else None).id

    expected: dict[str, str] = {}
    for name in names:
        upstream = "".join(expected[other] for need in needs[name] for other in units[need])
        expected |= {unit: f"{unit}-{sources[unit]} {upstream}" for unit in units[name]}
    assert project.finish(run) == sorted(unit for unit, text in expected.items() if "new" in text)
    assert project.client.get_logs(run, "last") == "".join(expected.values())


@pytest.mark.slow
@pytest.mark.parametrize("is_edited", [False, True])
def test_changes_in_globs_staged_files_and_sensors_count(project: Project, is_edited: bool) -> None:
    tasks = {
        "each": project.job(
            "{{ s }}",
            "cp {{ inputs }} {{ outputs }}",
            for_each="in/{s}.txt",
            inputs="in/{{ s }}.txt",
            outputs="out/{{ s }}.txt",
        ),
        "fetch": {"stage": [{"from": "file:staged.txt", "to": "fetched"}]},
        "use": project.job("use", "cp fetched used", needs=["fetch"]),
        "sense": project.job(
            "sense", "cat {{ inputs }} > sensed", awaits=[{"file": "drop/*"}], inputs="{{ awaited[0].files }}"
        ),
        "plain": project.job("plain", "cat plain.txt", inputs="plain.txt"),
        "after": project.job("after", needs=["plain"]),
        "other": project.job("other"),
    }
    names = ["in/a.txt", "in/gone.txt", "staged.txt", "drop/x", "plain.txt"]
    for name in names:
        project.write(name, "old ")
    run = project.fail(workflow := project.define(tasks, "cat out/* used sensed"))
    assert project.client.check_inputs(run) == ""
    (project.root / "project/in/gone.txt").unlink()
    for name in ["in/b.txt", *names[2:]]:
        project.write(name, "new ")
    run = project.client.rerun(run, workflow=workflow if is_edited else None).id
    assert project.finish(run) == ["after", "b", "plain", "sense", "use"]
    assert project.client.get_logs(run, "last") == "old new new new "


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        ({"choose": ["keep-work"]}, []),
        ({"choose": ["repeat-work"]}, ["after", "other", "pay"]),
        ({"tasks": ["pay", "last"]}, ["after", "pay"]),
    ],
)
def test_file_that_an_uncached_command_only_names_needs_a_choice(project: Project, answer, expected) -> None:
    tasks = {
        "pay": project.job("pay", "cat token.txt"),
        "after": project.job("after", needs=["pay"]),
        "other": project.job("other"),
    }
    project.write("token.txt", "old")
    run = project.fail(project.define(tasks))
    project.write("token.txt", "new")
    with pytest.raises(ChoiceRequiredError, match=r"token\.txt changed since pay finished"):
        project.client.rerun(run)
    assert project.finish(project.client.rerun(run, **answer).id) == expected


@pytest.mark.slow
def test_rerun_from_a_sensor_includes_its_new_match(project: Project) -> None:
    project.write("drop/a", "old ")
    fields = {"awaits": [{"file": "drop/*"}], "inputs": "{{ awaited[0].files }}"}
    run = project.fail(project.define({"sense": project.job("sense", "cat {{ inputs }} > all", **fields)}, "cat all"))
    project.write("drop/b", "new")
    run = project.client.rerun(run, ["sense"]).id
    assert (project.finish(run), project.client.get_logs(run, "last")) == (["sense"], "old new")


@pytest.mark.slow
def test_linked_runs_reuse_every_kind_of_task_until_a_dependency_runs_again(project: Project) -> None:
    tasks = {
        "load": project.job("load", "echo {{ params.day }}"),
        "route": {"needs": ["load"], "switch": {"on": "'x'", "cases": {"x": "x"}}},
        "query": project.job("query", needs=[{"task": "route", "case": "x"}]),
        "export": {"needs": ["query"], "stage": [{"from": "file:empty", "to": "file:exported"}]},
        "after": project.job("after", needs=["export"]),
        "alone": project.job("alone", "echo kept"),
    }
    run = project.fail(project.define(tasks, params={"day": 1, "unused": 1}))
    for unused in (2, 3):
        run = project.client.rerun(run, params={"unused": unused}).id
        assert project.finish(run) == []
        assert project.client.get_task(run, "alone").cache_hit
        assert project.client.get_logs(run, "alone") == "kept\n"
    run = project.client.rerun(run, params={"day": 2}).id
    assert project.finish(run) == ["after", "load", "query"]
    assert project.client.get_task(run, "query").cache_miss == "load ran again"
    assert project.finish(project.client.rerun(run, ["alone"]).id) == ["alone"]


@pytest.mark.slow
def test_linked_run_does_not_reuse_result_that_predates_a_rerun_of_its_dependency(project: Project) -> None:
    tasks = {"load": project.job("load"), "query": project.job("query", needs=["load"])}
    run = project.fail(workflow := project.define(tasks))
    run = project.client.rerun(run, ["load", "last"], skip_downstream=True).id
    assert project.finish(run) == ["load"]
    assert project.finish(project.client.rerun(run, workflow=workflow).id) == ["query"]


def test_linked_run_keeps_an_approval_with_its_answer(project: Project) -> None:
    tasks = {"ask": {"approve": {"fields": {"limit": 1}}}, "go": {"shell": "echo {{ tasks.ask.output.limit }}"}}
    first = project.client.submit(workflow := {"workflow": "approved", "tasks": tasks})
    next(run for run in first.watch() if run.tasks and run.tasks[0].state == "deferred")
    project.client.approve(first.id, "ask", {"limit": 7})
    first.wait()
    tasks["go"]["shell"] += " again"
    linked = project.client.get_run(project.client.rerun(first.id, workflow=workflow).id)
    linked.wait()
    assert linked.logs("go") == "7 again\n"


def test_files_that_a_job_has_written_in_place_are_not_changed_inputs(project: Project) -> None:
    project.write("data.txt", "a\n")
    project.write("moved.txt", "")
    command = "sed -i s/a/aa/ data.txt; sort -o sorted.txt data.txt; mv moved.txt there.txt"
    run = project.fail(project.define({"edit": project.job("edit", command, workdir="project")}))
    assert project.client.check_inputs(run) == ""
    project.write("data.txt", "b\n")
    assert project.client.check_inputs(run) == "data.txt changed (read by edit)"


def test_deleted_file_that_a_job_has_only_named_is_a_changed_input(project: Project) -> None:
    project.write("data.txt", "a\n")
    (project.root / "project/link.txt").symlink_to("data.txt")
    run = project.fail(project.define({"read": project.job("read", "cat data.txt; rm link.txt", workdir="project")}))
    assert project.client.check_inputs(run) == ""
    (project.root / "project/data.txt").unlink()
    assert project.client.check_inputs(run) == "data.txt was removed (read by read)"


def test_inputs_are_checked_with_the_variables_of_a_command_that_has_ended(
    project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    project.write("data.txt", "a")
    tasks = {"read": {"shell": "cat data.txt; echo $COLOR"}, "hold": {"needs": ["read"], "shell": "sleep 300"}}
    monkeypatch.setenv("COLOR", "red")
    with Client() as other:
        run = other.submit(project.define(tasks)).id
    monkeypatch.setenv("COLOR", "blue")
    try:
        while not any(
            (task.name, task.state) == ("read", "succeeded") for task in project.client.get_status(run).tasks
        ):
            time.sleep(0.05)
        assert project.client.check_inputs(run) == ""
        project.write("data.txt", "b")
        assert project.client.check_inputs(run) == "data.txt changed (read by read)"
    finally:
        project.client.cancel(run)


@pytest.mark.slow
def test_rerun_notices_an_edited_item_file_and_is_rejected_after_a_move_of_the_project(project: Project) -> None:
    task = "{for_each: {lines: samples.txt}, outputs: 'o/{{ item }}', shell: 'touch {{ outputs }}'}"
    project.write("w.yaml", f"workflow: listed\npublish: [o/]\ntasks:\n  a: {task}")
    project.write("samples.txt", "A\n")
    run = project.client.submit(project.root / "project/w.yaml").wait().id
    assert project.client.check_inputs(run) == ""
    project.write("samples.txt", "C\n")
    assert project.client.check_inputs(run) == "samples.txt changed (read by a)"
    moved = (project.root / "project").rename(project.root / "moved")
    for skip_downstream in (False, True):
        with pytest.raises(ConflictError, match=r"has been moved.* --with FILE"):
            project.client.rerun(run, ["a"], skip_downstream=skip_downstream)
    project.client.get_run(project.client.rerun(run, workflow=moved / "w.yaml").id).wait()
    assert {path.name for path in (moved / "results/o").iterdir()} == {"A", "C"}


@pytest.mark.slow
def test_rerun_of_mondays_run_keeps_its_id_and_leaves_tuesdays_results(project: Project) -> None:
    project.write("empty", "")
    tasks = {"report": {"outputs": "day.txt", "shell": "echo {{ params.day }} > day.txt"}}
    workflow = project.define(tasks, "echo {{ run.id }} $WARRENER_RUN", params={"day": "monday"}, publish=["day.txt"])
    monday = project.fail(workflow)
    tuesday = project.client.submit(workflow, {"day": "tuesday"}).wait()
    linked = project.client.rerun(monday).id
    project.finish(linked)

    assert project.client.get_logs(linked, "last") == f"{monday} {monday}\n"
    published = project.root / "project/results/day.txt"
    assert published.read_text() == "tuesday\n"
    explanation = explain_file(project.client, str(published))
    assert (explanation.run, explanation.changes) == (tuesday.id, [])
    # Tuesday's run is later and has another version of the file, but it has other parameters.
    of_monday = project.client.locate_file(linked, "day.txt")
    assert explain_file(project.client, str(of_monday)).changes == []

    changed = project.client.rerun(tuesday.id, params={"day": "wednesday"}).id
    project.finish(changed)
    explanation = explain_file(project.client, str(published))
    assert (explanation.run, explanation.is_edited) == (changed, False)
