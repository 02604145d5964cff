"""Scheduling classes, pauses, limit holds, requirements and plans, used through the CLI."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync

pytestmark = pytest.mark.slow

TRAIN = """\
workflow: train
tasks:
  each:
    for_each: [1, 2, 3]
    requires: [ssd]
    timeout: 1h
    expected_duration: 10m
    shell: 'echo $CUDA_VISIBLE_DEVICES >>SEEN; while [ ! -e GO ]; do sleep 0.1; done'
    resources: {gpus: 1}
"""


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("scheduling")


@pytest.fixture(scope="module")
def terminal(directory: Path) -> Iterator[Terminal]:
    found = Terminal.create(directory, WARRENER_GPUS="4,7", WARRENER_LABELS="ssd")
    with found.run_up("--slots", "4"):
        wait_until_sync(lambda: "job" in found.check_output("workers"))
        yield found


def write(directory: Path, fields: str) -> str:
    (directory / "one.yaml").write_text(f"workflow: one\ntasks:\n  a: {{argv: ['true'], {fields}}}\n")
    return "one.yaml"


def test_jobs_get_separate_gpus_and_waiting_job_shows_latest_start(terminal: Terminal, directory: Path) -> None:
    seen, go = directory / "seen", directory / "go"
    (directory / "train.yaml").write_text(TRAIN.replace("SEEN", str(seen)).replace("GO", str(go)))
    run = terminal.submit("train.yaml").split()[0]
    wait_until_sync(lambda: seen.exists() and sorted(seen.read_text().split()) == ["4", "7"])
    wait_until_sync(lambda: "is reserved for it, and it will start by" in terminal.check_output("why", run, "--json"))
    assert "1 worker matches and has no capacity for 1 GPU" in terminal.check_output("why", run, "--json")
    go.touch()
    assert "succeeded" in terminal.check_output("status", run, "--watch")


def test_unsatisfiable_requirement_is_reported_at_submission(terminal: Terminal, directory: Path) -> None:
    description = "no worker has the attribute memroy; did you mean 'memory'?"
    refused, taken = (
        terminal.run("submit", write(directory, "requires: memroy > 1GiB"), *more) for more in (["--strict"], [])
    )
    assert (refused.returncode, taken.returncode) == (2, 0)
    assert description in refused.stderr
    assert description in taken.stderr
    assert (
        "rack is defined" in terminal.run("submit", write(directory, "spread: {by: rack, max: 1}"), "--strict").stderr
    )
    run = taken.stdout.split()[0]
    wait_until_sync(lambda: "no known worker can run it" in terminal.check_output("why", run, "--json"))


def test_class_can_be_restricted_paused_and_resumed(terminal: Terminal, directory: Path) -> None:
    (directory / "scheduling.yaml").write_text(
        "policy:\n  classes: {batch: {allow: {projects: [nisar]}}}\n  shares: {by: project}\n"
    )
    terminal.check_output("admin", "apply", "scheduling.yaml")
    terminal.check_output("pause", "class/batch", "--reason", "quarter end")
    assert "may not use the class batch" in terminal.run("submit", write(directory, "task_class: batch")).stderr
    assert "class batch is paused" in terminal.check_output("admin", "get", "policy")
    run = terminal.submit("one.yaml", "--project", "nisar").split()[0]
    wait_until_sync(
        lambda: "resume it with `warrener resume class/batch`" in terminal.check_output("why", run, "--json")
    )
    terminal.check_output("resume", "class/batch")
    assert "succeeded" in terminal.check_output("status", run, "--watch")


def test_why_explains_limit_units_rate_limit_and_cancel_reason(terminal: Terminal, directory: Path) -> None:
    terminal.check_output("admin", "set", "limit/disk", "2")
    (directory / "holder.yaml").write_text("workflow: holder\ntasks: {a: {argv: [sleep, '600'], limits: disk}}\n")
    holder = terminal.submit("holder.yaml").split()[0]
    wait_until_sync(lambda: "1 of 2 in use" in terminal.check_output("admin", "get", "limit/disk"))
    heavy = terminal.submit(write(directory, "limits: {name: disk, units: 2}")).split()[0]
    wait_until_sync(lambda: "units in use, and it needs 2" in terminal.check_output("why", heavy, "--json"))
    assert "Ready tasks that need more than this: 1." in terminal.run("admin", "set", "limit/disk", "1").stderr
    terminal.check_output("cancel", heavy, holder, "--reason", "no room")
    wait_until_sync(lambda: "Reason: no room." in terminal.check_output("why", heavy, "--json"))
    terminal.check_output("admin", "set", "limit/api", "rate=1/1h")
    rated = terminal.submit(write(directory, "limits: api, for_each: [1, 2]")).split()[0]
    wait_until_sync(
        lambda: "but its limit api restricts task starts to 1/1h" in terminal.check_output("why", rated, "--json")
    )


def test_why_explains_task_blocked_by_strict_reserve(terminal: Terminal, directory: Path) -> None:
    (directory / "strict.yaml").write_text("policy:\n  classes: {urgent: {reserve: {job: 1, strict: true}}}\n")
    terminal.check_output("admin", "apply", "strict.yaml", "--yes")
    description = "strict reserves leave only 3 of the 4 slots of task queue job, and the task needs 4"
    write(directory, "slots: 4")
    run = terminal.submit("one.yaml").split()[0]
    wait_until_sync(lambda: description in terminal.check_output("why", run, "--json"))
