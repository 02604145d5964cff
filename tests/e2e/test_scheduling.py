"""Classes, pauses, holds, requirements and plans, as people use them."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.terminal import Terminal
from tests.support.waiting import until_now

pytestmark = pytest.mark.slow

TRAIN = """\
workflow: train
tasks:
  each:
    for_each: [1, 2, 3]
    requires: [ssd]
    timeout: 1h
    expect: 10m
    job: {shell: 'echo $CUDA_VISIBLE_DEVICES >>SEEN; while [ ! -e GO ]; do sleep 0.1; done', resources: {gpus: 1}}
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("scheduling")


@pytest.fixture(scope="module")
def terminal(folder: Path) -> Iterator[Terminal]:
    found = Terminal.at(folder, WARRENER_GPUS="4,7", WARRENER_LABELS="ssd")
    with found.beside_up("--slots", "4"):
        until_now(lambda: "job" in found.gets("workers"))
        yield found


def write(folder: Path, fields: str) -> str:
    (folder / "one.yaml").write_text(f"workflow: one\ntasks:\n  a: {{job: {{argv: ['true']}}, {fields}}}\n")
    return "one.yaml"


def test_jobs_get_gpus_of_their_own_and_the_next_one_knows_its_bound(terminal: Terminal, folder: Path) -> None:
    seen, go = folder / "seen", folder / "go"
    (folder / "train.yaml").write_text(TRAIN.replace("SEEN", str(seen)).replace("GO", str(go)))
    assert "It takes at least 10 min" in terminal.gets("plan", "train.yaml")
    assert "train" not in terminal.gets("runs")
    run = terminal.submits("train.yaml").split()[0]
    until_now(lambda: seen.exists() and sorted(seen.read_text().split()) == ["4", "7"])
    until_now(lambda: "is reserved for it, and it starts by" in terminal.gets("why", run, "--json"))
    assert "1 matches and has no room for 1 GPU; first free by" in terminal.gets("why", run, "--json")
    go.touch()
    assert "succeeded" in terminal.gets("status", run, "--watch")


def test_an_impossible_requirement_is_said_at_once(terminal: Terminal, folder: Path) -> None:
    says = "no worker has the attribute memroy; did you mean 'memory'?"
    refused, taken = (
        terminal.types("submit", write(folder, "requires: memroy > 1GiB"), *more) for more in (["--strict"], [])
    )
    assert (refused.returncode, taken.returncode) == (2, 0)
    assert says in refused.stderr
    assert says in taken.stderr
    assert " now " not in terminal.gets("plan", "one.yaml")
    assert "rack is defined" in terminal.types("submit", write(folder, "spread: {by: rack, max: 1}"), "--strict").stderr
    assert "no known worker could ever do it" in terminal.gets("why", taken.stdout.split()[0], "--json")


def test_a_class_is_guarded_paused_and_resumed(terminal: Terminal, folder: Path) -> None:
    (folder / "scheduling.yaml").write_text("classes: {batch: {allow: {projects: [nisar]}}}\nshares: {by: project}\n")
    terminal.gets("scheduling", "apply", "scheduling.yaml")
    terminal.gets("pause", "class=batch", "--reason", "quarter end")
    assert "may not use the class batch" in terminal.types("submit", write(folder, "class: batch")).stderr
    assert "class batch is paused" in terminal.gets("scheduling")
    run = terminal.submits("one.yaml", "--project", "nisar").split()[0]
    until_now(lambda: "`warrener resume class=batch` lets it go on" in terminal.gets("why", run, "--json"))
    terminal.gets("resume", "class=batch")
    assert "succeeded" in terminal.gets("status", run, "--watch")


def test_a_person_holds_a_limit_that_a_scheduler_had(terminal: Terminal, folder: Path) -> None:
    terminal.gets("limits", "set", "tape", "1", "--rate", "5/1s")
    terminal.gets("submit", write(folder, "limits: tape"), "--watch")
    hold = terminal.gets("limits", "hold", "tape", "--for", "2h").strip()
    assert "the limit tape has no room now" in terminal.gets("plan", "one.yaml")
    assert "cannot be held" in terminal.types("limits", "hold", "tape", "--for", "1h").stderr
    run = terminal.submits("one.yaml").split()[0]
    until_now(lambda: "1 of 1 of its limit tape are taken" in terminal.gets("why", run, "--json"))
    terminal.gets("limits", "release", "tape", hold)
    assert "succeeded" in terminal.gets("status", run, "--watch")


def test_why_names_a_weight_a_rate_and_the_reason_of_a_cancel(terminal: Terminal, folder: Path) -> None:
    terminal.gets("limits", "set", "disk", "2")
    terminal.gets("limits", "hold", "disk", "--for", "2h")
    heavy = terminal.submits(write(folder, "limits: {name: disk, weight: 2}")).split()[0]
    until_now(lambda: "are taken, and it needs 2" in terminal.gets("why", heavy, "--json"))
    assert "too little for 1 of the ready tasks" in terminal.gets("limits", "set", "disk", "1")
    terminal.gets("cancel", heavy, "--reason", "no room")
    until_now(lambda: "The reason: no room." in terminal.gets("why", heavy, "--json"))
    terminal.gets("limits", "set", "api", "--rate", "1/1h")
    rated = terminal.submits(write(folder, "limits: api, for_each: [1, 2]")).split()[0]
    until_now(lambda: "but its limit api lets tasks start at a rate of 1/1h" in terminal.gets("why", rated, "--json"))


def test_a_task_that_fits_only_into_a_strict_reserve_is_told_so(terminal: Terminal, folder: Path) -> None:
    (folder / "strict.yaml").write_text("classes: {urgent: {reserve: {job: 1, strict: true}}}\n")
    terminal.gets("scheduling", "apply", "strict.yaml")
    says = "strict reserves leave 3 of the 4 slots of job, too few for a weight of 4"
    assert says in terminal.gets("plan", write(folder, "weight: 4"))
    run = terminal.submits("one.yaml").split()[0]
    until_now(lambda: says in terminal.gets("why", run, "--json"))
