"""Control flow on a real `warrener up`: branches, maps, and operator commands such as pause, skip and rerun."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.run_files import get_run_dir, read_directory
from tests.support.terminal import Terminal
from warrener import Client

pytestmark = pytest.mark.slow

CONTROL_FLOW_WORKFLOW = """\
workflow: course
params: {items: [1, 2, 3, 4, 5]}
tasks:
  each:
    for_each: {over: "{{ params.items }}", as: item, max_parallel: 2, tolerate: 1}
    argv: [sh, -c, 'test "$1" != 3', x, "{{ item }}"]
  choose:
    needs: [each]
    switch: {on: "params.items | length", cases: {5: many, 0: none}, default: other}
  many: {needs: [{task: choose, case: many}], argv: ["true"]}
  none: {needs: [{task: choose, case: none}], argv: ["true"]}
  after: {needs: [many, none], join: none_failed, argv: ["true"]}
  breaks: {argv: ["false"]}
  handler: {needs: [{task: breaks, on: failed}], handles_failure: true, argv: ["true"]}
  maybe: {when: "params.items | length > 9", argv: ["true"]}
"""


@pytest.fixture(scope="module")
def terminal() -> Iterator[Terminal]:
    with tempfile.TemporaryDirectory(prefix="warrener-") as directory:
        terminal = Terminal.create(Path(directory))
        with terminal.run_up("--slots", "4"):
            yield terminal


@pytest.fixture
def client(terminal: Terminal) -> Iterator[Client]:
    with Client(f"unix:{terminal.directory}/state/gateway.sock") as client:
        yield client


def test_run_follows_branches_maps_and_failure_handlers(terminal: Terminal, client: Client) -> None:
    (terminal.directory / "course.yaml").write_text(CONTROL_FLOW_WORKFLOW)
    run = client.submit(terminal.directory / "course.yaml")
    assert run.wait(60).state == "succeeded"
    detail = client.get_status(run.id)
    states = {task.name: str(task.state) for task in detail.tasks}
    assert states == {
        "each": "succeeded", "choose": "succeeded", "many": "succeeded", "none": "skipped", "after": "succeeded",
        "breaks": "failed", "handler": "succeeded", "maybe": "skipped", "each[2]": "failed",
    }  # fmt: skip
    displayed = terminal.check_output("status", run.id)
    assert "choose selected the case many" in displayed
    assert "its `when` condition is false: params.items | length > 9" in displayed
    assert client.get_task(run.id, "each[2]").exit_code == 1
    assert "4/5 done, 1 failed" in terminal.check_output("status", f"{run.id}/each")


def test_operator_can_pause_skip_and_rerun(terminal: Terminal, client: Client) -> None:
    directory = terminal.directory
    tasks = {
        "first": {"shell": f"cd {directory}; touch started; until test -e go; do sleep 0.1; done; echo 1 >> ran"},
        "second": {"needs": ["first"], "shell": "test -e fixed"},
        "third": {"needs": ["second"], "argv": ["true"]},
    }
    run = client.submit({"workflow": "steered", "tasks": tasks})
    assert "is paused" in terminal.check_output("pause", run.id, "--reason", "lunch")
    while not (directory / "started").exists():
        assert client.get_status(run.id, wait_s=5).state == "running"
    (directory / "go").touch()
    while client.get_task(run.id, "first").state != "succeeded":
        client.get_status(run.id, wait_s=1, etag="")
    assert client.get_task(run.id, "second").state == "waiting"
    assert "has been paused since" in terminal.check_output("why", f"{run.id}/second")
    terminal.check_output("resume", run.id)
    assert run.wait(60).state == "failed"
    terminal.check_output("tasks", "skip", f"{run.id}/second", "--as", "succeeded", "--output", "7")
    linked = client.get_run(client.get_status(run.id).latest_run)
    assert linked.wait(60).state == "succeeded"
    assert client.get_task(linked.id, "second").output == 7
    nothing = terminal.run("rerun", run.id)
    assert (nothing.returncode, "has succeeded, so there is nothing to rerun" in nothing.stderr) == (2, True)
    terminal.check_output("rerun", run.id, "--only", "first", "--reason", "once more", "--watch")
    assert (directory / "ran").read_text() == "1\n1\n"
    displayed = terminal.check_output("status", "last")
    assert "pause by the built-in administrator (" in displayed
    assert "once more" in displayed


def test_edited_workflow_and_new_parameter_start_linked_runs(terminal: Terminal, client: Client) -> None:
    text = "workflow: linked\nparams: {version: '1.0', year: 2012}\ntasks:\n  show: {argv: [COMMAND, ARGUMENT]}\n"
    text, file = (
        text.replace("ARGUMENT", "'{{ params.version }}/{{ params.year }}'"),
        terminal.directory / "linked.yaml",
    )
    file.write_text(text.replace("COMMAND", "'false'"))
    failed = client.submit(file, {"year": 2014})
    assert failed.wait(60).state == "failed"
    file.write_text(text.replace("COMMAND", "echo"))
    terminal.check_output("rerun", failed.id, "--with", "linked.yaml", "--watch")
    second = client.get_status("last")
    assert (second.state, second.continues, client.get_status(failed.id).state) == ("succeeded", failed.id, "failed")
    terminal.check_output("rerun", "last", "-p", "version=1.10", "--watch")
    assert "1.10/2014" in terminal.check_output("logs", "last", "show")
    assert f"{second.id}  succeeded, accepted" in terminal.check_output("status", "last")


def test_approval_answer_reaches_next_task_and_cleanup_runs(terminal: Terminal, client: Client) -> None:
    tasks = {
        "ask": {"approve": {"fields": {"limit": {"type": "integer", "min": 1}}}},
        "use": {"shell": 'test "$N" = 3 && touch used', "env": {"N": "{{ tasks.ask.output.limit }}"}},
        "tidy": {"argv": ["rm", "used"]},
    }
    run = client.submit({"workflow": "asking", "finally": ["tidy"], "tasks": tasks})
    while "deferred" not in {task.state for task in client.get_status(run.id).tasks}:
        client.get_status(run.id, wait_s=1, etag="")
    assert f"warrener tasks approve {run.id}/ask -a limit=…" in terminal.check_output("why", f"{run.id}/ask")
    terminal.check_output("tasks", "approve", f"{run.id}/ask", "-a", "limit=3")
    assert run.wait(60).state == "succeeded"
    assert {task.name: str(task.state) for task in client.get_status(run.id).tasks} == dict.fromkeys(
        ("ask", "use", "tidy"), "succeeded"
    )


def test_job_resumes_from_checkpoint(client: Client) -> None:
    solve = """
        trap 'exit 85' USR1
        echo try >> "$WARRENER_CHECKPOINT/tries"
        case "$(wc -l < "$WARRENER_CHECKPOINT/tries")${WARRENER_RESUME:-}" in
            1) while :; do sleep 0.05; done ;;   # until its time is over
            21) exit 85 ;;
        esac
    """
    job = {"timeout": 1, "shell": solve, "checkpoint": {"exit": 85, "stop_grace_period": 20}}
    run = client.submit({"workflow": "saving", "tasks": {"solve": job}})
    assert run.wait(60).state == "succeeded"
    task = client.get_task(run.id, "solve")
    assert (task.attempt, [attempt.transition for attempt in task.attempts]) == (3, ["repeat", "repeat"])


def test_map_over_job_output_file_gets_new_items_in_a_rerun(terminal: Terminal, client: Client) -> None:
    (source := terminal.directory / "source").write_text("".join(f"photo-{n}.png\n" for n in range(1, 30_001)))
    each = {"needs": ["list"], "for_each": {"lines": "names", "batch": 15_000}, "argv": ["touch", "{{ item[0] }}"]}
    run = client.submit({"workflow": "listed", "tasks": {"list": {"shell": f"cp {source} names"}, "each": each}})
    assert run.wait(60).state == "succeeded"
    assert "2/2 done" in terminal.check_output("status", run.id)
    assert [file.name for file in client.list_files(run.id)] == ["names", "photo-1.png", "photo-15001.png"]
    source.write_text("new.png")
    terminal.check_output("rerun", run.id, "--from", "list", "--watch")
    assert [*read_directory(get_run_dir(client, client.get_status("last").id))] == ["names", "new.png"]


WITH_CODE = """\
workflow: flow
params: {to: {type: string}}
values: {prod: {to: there}}
tasks:
  plain: {argv: [sh, go, "{{ params.to }}"]}
  own: {argv: [sh, go, own], outputs: [own]}
  each: {for_each: [item], argv: [sh, go, "{{ item }}"]}
"""


def test_rerun_keeps_upload_and_values_unless_replaced(terminal: Terminal, client: Client, tmp_path: Path) -> None:
    log, script = tmp_path / "log", tmp_path / "go"
    (tmp_path / "flow.yaml").write_text(WITH_CODE)
    script.write_text(f"touch $1; echo old-$1 >>{log}")
    run = client.get_run(terminal.submit(f"{tmp_path}/flow.yaml", "--dir", str(tmp_path), "--env", "prod"))
    assert run.wait(60).state == "succeeded"
    script.write_text(script.read_text().replace("old-", "new-"))
    for code, new_runs in ((None, 0), (tmp_path, 1)):
        linked = client.rerun(run.id, workflow=client.prepare(tmp_path / "flow.yaml", code=code))
        assert client.get_run(linked.id).wait(60).state == "succeeded"
        assert log.read_text().count("new-there") == new_runs
    both = [f"{age}-{token}" for age in ("new", "old") for token in ("item", "own", "there")]
    lines = log.read_text().split()
    assert (sorted({*lines}), lines.count("old-there"), lines.count("new-there")) == (both, 1, 1)
