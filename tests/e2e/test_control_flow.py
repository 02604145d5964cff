"""The course of real runs: branches, maps, and what people do to them, beside a real `warrener up`."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.terminal import Terminal
from warrener import Client, Workflow

pytestmark = pytest.mark.slow

COURSE = """\
workflow: course
params: {items: [1, 2, 3, 4, 5]}
tasks:
  each:
    for_each: {over: "{{ params.items }}", as: item, max_parallel: 2, tolerate: 1}
    job: {argv: [sh, -c, 'test "$1" != 3', x, "{{ item }}"]}
  choose:
    needs: [each]
    switch: {on: "params.items | length", cases: {5: many, 0: none}, default: other}
  many: {needs: [{task: choose, case: many}], job: {argv: ["true"]}}
  none: {needs: [{task: choose, case: none}], job: {argv: ["true"]}}
  after: {needs: [many, none], join: none_failed, job: {argv: ["true"]}}
  breaks: {job: {argv: ["false"]}}
  handler: {needs: [{task: breaks, on: failed}], recovers: true, job: {argv: ["true"]}}
  maybe: {when: "params.items | length > 9", job: {argv: ["true"]}}
"""


@pytest.fixture(scope="module")
def terminal() -> Iterator[Terminal]:
    with tempfile.TemporaryDirectory(prefix="warrener-") as folder:
        terminal = Terminal.at(Path(folder))
        with terminal.beside_up("--slots", "4"):
            yield terminal


@pytest.fixture
def client(terminal: Terminal) -> Iterator[Client]:
    with Client(f"unix:{terminal.folder}/state/gateway.sock") as client:
        yield client


def test_a_run_takes_its_way_through_branches_and_items(terminal: Terminal, client: Client) -> None:
    (terminal.folder / "course.yaml").write_text(COURSE)
    run = client.submit(terminal.folder / "course.yaml")
    assert run.wait(60).state == "succeeded"
    detail = client.status(run.id)
    states = {task.name: str(task.state) for task in detail.tasks}
    assert states == {
        "each": "succeeded", "choose": "succeeded", "many": "succeeded", "none": "skipped", "after": "succeeded",
        "breaks": "failed", "handler": "succeeded", "maybe": "skipped", "each[2]": "failed",
    }  # fmt: skip
    shown = terminal.gets("status", run.id)
    assert "choose has chosen many" in shown
    assert "its condition does not hold: params.items | length > 9" in shown
    assert client.task(run.id, "each[2]").exit_code == 1
    assert "4/5 done, 1 failed" in terminal.gets("status", f"{run.id}/each")


def test_a_person_pauses_skips_and_runs_again(terminal: Terminal, client: Client) -> None:
    wf = Workflow("steered")
    first = wf.task("first", job={"shell": "until test -e go; do sleep 0.1; done; echo 1 >> ran"})
    second = wf.task("second", needs=[first], job={"shell": "test -e fixed"})
    wf.task("third", needs=[second], job={"argv": ["true"]})
    run = client.submit(wf)
    assert "begins nothing new" in terminal.gets("pause", run.id, "--reason", "lunch")
    folder = terminal.folder / "state/site/runs" / run.id
    while not folder.exists():
        assert client.status(run.id, wait_s=5).state == "running"
    (folder / "go").touch()
    while client.task(run.id, "first").state != "succeeded":
        client.status(run.id, wait_s=1, seen="")
    assert client.task(run.id, "second").state == "waiting"
    assert "is paused since" in terminal.gets("why", f"{run.id}/second")
    terminal.gets("resume", run.id)
    assert run.wait(60).state == "failed"
    terminal.gets("skip", f"{run.id}/second", "--as", "succeeded", "--output", "7")
    assert run.wait(60).state == "succeeded"
    assert client.task(run.id, "second").output == 7
    nothing = terminal.types("rerun", run.id)
    assert (nothing.returncode, "stays as it is: no task of it failed" in nothing.stderr) == (2, True)
    terminal.gets("rerun", run.id, "--only", "first", "--reason", "once more")
    while client.task(run.id, "first").attempt == 1:
        client.status(run.id, wait_s=1, seen="")
    assert run.wait(60).state == "succeeded"
    assert (folder / "ran").read_text() == "1\n1\n"
    shown = terminal.gets("status", run.id)
    assert "pause by token (" in shown
    assert "once more" in shown


def test_a_person_changes_a_run_while_it_goes_on(terminal: Terminal, client: Client) -> None:
    wf = Workflow("changing", params={"year": 2012})
    first = wf.task("first", job={"shell": "until test -e go; do sleep 0.1; done"})
    wf.task("second", needs=[first], job={"shell": "echo $YEAR > year", "env": {"YEAR": wf.params["year"]}})
    run = client.submit(wf)
    folder = terminal.folder / "state/site/runs" / run.id
    while not folder.exists():
        assert client.status(run.id, wait_s=5).state in ("accepted", "running")
    terminal.gets("change", run.id, "-p", "year=2014", "--reason", "a slip")
    (terminal.folder / "more.yaml").write_text(
        'tasks: {third: {needs: [second], job: {shell: "cat year > copy; test -e mended"}}}'
    )
    terminal.gets("add", run.id, "more.yaml")
    while len(client.status(run.id).tasks) < 3:
        client.status(run.id, wait_s=1, seen="")
    (folder / "go").touch()
    assert run.wait(60).state == "failed"
    assert (folder / "copy").read_text() == "2014\n"
    wf.task("third", needs=["second"], job={"argv": ["test", "-e", "copy"]})
    (terminal.folder / "mended.yaml").write_text(wf.to_yaml())
    terminal.gets("rerun", run.id, "--with", "mended.yaml")
    while client.task(run.id, "third").attempt == 1:
        client.status(run.id, wait_s=1, seen="")
    assert run.wait(60).state == "succeeded"
    assert (client.task(run.id, "first").attempt, client.task(run.id, "second").attempt) == (1, 1)


def test_a_person_answers_and_a_clean_up_follows(terminal: Terminal, client: Client) -> None:
    wf = Workflow("asking")
    ask = wf.task("ask", approve={"fields": {"limit": {"type": "integer", "min": 1}}})
    use = wf.task("use", job={"shell": 'test "$N" = 3 && touch used', "env": {"N": ask.output["limit"]}})
    wf.task("tidy", cleanup={"of": use}, job={"argv": ["rm", "used"]})
    run = client.submit(wf)
    while "deferred" not in {task.state for task in client.status(run.id).tasks}:
        client.status(run.id, wait_s=1, seen="")
    assert f"warrener approve {run.id}/ask -a limit=…" in terminal.gets("why", f"{run.id}/ask")
    terminal.gets("approve", f"{run.id}/ask", "-a", "limit=3")
    assert run.wait(60).state == "succeeded"
    assert {task.name: str(task.state) for task in client.status(run.id).tasks} == dict.fromkeys(
        ("ask", "use", "tidy"), "succeeded"
    )


def test_a_job_goes_on_from_the_state_that_it_has_saved(client: Client) -> None:
    solve = """
        trap 'exit 85' USR1
        echo try >> "$WARRENER_CHECKPOINT/tries"
        case "$(wc -l < "$WARRENER_CHECKPOINT/tries")$WARRENER_RESUME" in
            1) while :; do sleep 0.05; done ;;   # until its time is over
            21) exit 85 ;;
        esac
    """
    wf = Workflow("saving")
    wf.task("solve", timeout=1, job={"shell": solve, "checkpoint": {"exit": 85, "grace": 20}})
    run = client.submit(wf)
    assert run.wait(60).state == "succeeded"
    task = client.task(run.id, "solve")
    assert (task.attempt, [one.ended for one in task.attempts]) == (3, ["repeat", "repeat"])


def test_a_map_runs_over_the_file_of_a_job_and_again_with_fresh_items(terminal: Terminal, client: Client) -> None:
    wf = Workflow("listed")
    names = wf.task("list", job={"shell": "seq -f photo-%g.png 30000 > names"})
    each = {"lines": "names", "made_by": names, "batch": 15_000}
    wf.task("each", for_each=each, job={"argv": ["touch", wf.item[0]]})
    run = client.submit(wf)
    assert run.wait(60).state == "succeeded"
    assert "2/2 done" in terminal.gets("status", run.id)
    folder = terminal.folder / "state/site/runs" / run.id
    (folder / "names").write_text("new.png")
    terminal.gets("rerun", run.id, "--from", "each", "--fresh-items")
    assert run.wait(60).state == "succeeded"
    assert {file.name for file in folder.glob("*.png")} == {"photo-1.png", "photo-15001.png", "new.png"}


WITH_CODE = """\
workflow: flow
params: {to: {type: string}}
values: {prod: {to: there}}
workflows: {inner: {tasks: {a: {job: {argv: [sh, go, inner]}}}}}
tasks:
  plain: {job: {argv: [sh, go, "{{ params.to }}"]}}
  own: {job: {argv: [sh, go, own], outputs: [own]}}
  each: {for_each: [item], job: {argv: [sh, go, "{{ item }}"]}}
  within: {workflow: inner}
"""


def test_a_run_keeps_its_code_and_its_values_until_it_is_given_others(
    terminal: Terminal, client: Client, tmp_path: Path
) -> None:
    log, script = tmp_path / "log", tmp_path / "go"
    (tmp_path / "flow.yaml").write_text(WITH_CODE)
    script.write_text(f"touch $1; echo old-$1 >>{log}")
    run = client.run(terminal.submits(f"{tmp_path}/flow.yaml", "--folder", str(tmp_path), "--env", "prod"))
    assert run.wait(60).state == "succeeded"
    script.write_text(script.read_text().replace("old-", "new-"))
    client.rerun(run.id, ["plain"], workflow=client.prepare(tmp_path / "flow.yaml"))
    assert run.wait(60).state == "succeeded"
    client.rerun(run.id, workflow=client.prepare(tmp_path / "flow.yaml", code=tmp_path))
    assert run.wait(60).state == "succeeded"
    both = [f"{age}-{word}" for age in ("new", "old") for word in ("inner", "item", "own", "there")]
    assert sorted(log.read_text().split()) == [*both, "old-there"]
