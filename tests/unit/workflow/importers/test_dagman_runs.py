"""Imported DAGs on a rig, with their commands really run: each step is told what DAGMan would tell it."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.support.scheduler_harness import Rig, begin, jobber
from warrener.core.errors import Cause
from warrener.core.run_states import FINAL
from warrener.fs.confined import Folder
from warrener.messages.dispatches import Order
from warrener.messages.reports import Outcome
from warrener.workflow.importers.dagman.translator import import_dag

STEP = '#!/bin/sh\necho "$@" >>log\nif test -e "$1.fails"; then rm "$1.fails"; exit 5; fi\n'
FILES = {
    "a.sub": "executable = step\narguments = $(JOB) $(more)\nqueue",
    "s.dag": "JOB a a.sub\nJOB b a.sub\nPARENT a CHILD b",
}
PRE, POST, RETRY = "SCRIPT PRE S step pre $RETRY\n", "SCRIPT POST S step post $RETURN\n", "RETRY S 1\n"


def steps(rig: Rig, folder: Path, dag: str, failing: str) -> str:
    """Run a DAG in which some steps fail once; return all steps with their arguments, and the end of the run."""
    for name, text in {**FILES, "x.dag": dag, "step": STEP, **{f"{one}.fails": "" for one in failing.split()}}.items():
        (folder / name).write_text(text)
    (folder / "step").chmod(0o700)
    hand = jobber("job-a", slots=10)
    rig.hire(hand)
    run, done = begin(rig, **import_dag("x.dag", Folder(folder)).definition), 0
    for _ in range(60):
        for order in rig.orders[done:]:
            done += 1
            rig.deliver(hand.claim(order))
            code = exit_code(order)
            outcome, cause = (Outcome.FAILED, Cause.EXIT) if code else (Outcome.SUCCEEDED, None)
            rig.deliver(hand.report(hand.grants[-1], outcome, cause=cause, exit_code=code))
        if rig.run(run).state in FINAL:
            break
        rig.deliver(hand.beat())
        rig.wait(seconds=2)
    return ", ".join([*(folder / "log").read_text().splitlines(), rig.run(run).state])


def exit_code(order: Order) -> int:
    env = {"PATH": "/usr/bin:/bin", "WARRENER_ATTEMPT": str(order.attempt), **order.body.get("env", {})}
    if "before" in order.body:
        subprocess.run(order.body["before"]["argv"], env=env, check=True)
    return subprocess.run(order.body["argv"], env=env, check=False).returncode


@pytest.mark.parametrize(
    ("lines", "failing", "expected"),
    [
        (PRE + POST, "", "pre 0, a, b, post 0, succeeded"),
        (PRE + POST, "pre", "pre 0, failed"),
        (PRE + POST, "b", "pre 0, a, b, post 1, succeeded"),
        (PRE + POST, "post", "pre 0, a, b, post 0, failed"),
        (PRE + POST + RETRY + "PRE_SKIP S 5", "pre", "pre 0, succeeded"),
        (PRE + POST + RETRY, "pre", "pre 0, pre 1, a, b, post 0, succeeded"),
        (PRE + POST + RETRY, "b post", "pre 0, a, b, post 1, pre 1, b, post 0, succeeded"),
        (PRE + RETRY, "b", "pre 0, a, b, pre 1, b, succeeded"),
        (POST + RETRY, "post", "a, b, post 0, a, b, post 0, succeeded"),
        (POST + RETRY, "b post", "a, b, post 1, b, post 0, succeeded"),
    ],
)
def test_scripts_run_around_each_try_of_a_sub_dag(
    rig: Rig, tmp_path: Path, lines: str, failing: str, expected: str
) -> None:
    assert steps(rig, tmp_path, f"SUBDAG EXTERNAL S s.dag\n{lines}", failing) == expected


@pytest.mark.parametrize(
    ("line", "failing", "told"), [("", "", "0 0"), ("", "a", "2 1"), ("ABORT-DAG-ON a 5", "a", "3 1")]
)
def test_the_final_node_and_its_script_learn_how_the_dag_went(
    rig: Rig, tmp_path: Path, line: str, failing: str, told: str
) -> None:
    dag = f"""JOB a a.sub
        FINAL f a.sub
        VARS a more="$(DAG_STATUS)"
        VARS f more="$(DAG_STATUS) $(FAILED_COUNT)"
        SCRIPT PRE f step pre $DAG_STATUS $FAILED_COUNT
        {line}"""
    assert steps(rig, tmp_path, dag, failing) == f"a 0, pre {told}, f {told}, succeeded"
