"""Runs imported DAGs with real commands, and checks that each step gets the arguments that DAGMan would pass."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.support.scheduler_harness import SchedulerHarness, make_job_worker, submit_run
from warrener.core.errors import FailureCause
from warrener.core.run_states import FINAL_RUN_STATES
from warrener.fs.confined_reader import ConfinedFileReader
from warrener.messages.dispatches import Dispatch
from warrener.messages.reports import AttemptOutcome
from warrener_plugins.importers.dagman.translator import import_dag

STEP = '#!/bin/sh\necho "$@" >>log\nif test -e "$1.fails"; then rm "$1.fails"; exit 5; fi\n'
FILES = {
    "a.sub": "executable = step\narguments = $(JOB) $(more)\nqueue",
    "s.dag": "JOB a a.sub\nJOB b a.sub\nPARENT a CHILD b",
}
PRE, POST, RETRY = "SCRIPT PRE S step pre $RETRY\n", "SCRIPT POST S step post $RETURN\n", "RETRY S 1\n"


def steps(harness: SchedulerHarness, directory: Path, dag: str, failing: str) -> str:
    """Run a DAG whose `failing` steps fail once. Return the executed steps, their arguments and the run state."""
    for name, text in {
        **FILES,
        "x.dag": dag,
        "step": STEP,
        **{f"{item}.fails": "" for item in failing.split()},
    }.items():
        (directory / name).write_text(text)
    (directory / "step").chmod(0o700)
    worker = make_job_worker("job-a", slots=10)
    harness.add_workers(worker)
    run, done = submit_run(harness, **import_dag("x.dag", ConfinedFileReader(directory)).definition), 0
    for _ in range(60):
        for dispatch in harness.dispatches[done:]:
            done += 1
            harness.deliver(worker.claim(dispatch))
            code = exit_code(dispatch)
            outcome, cause = (AttemptOutcome.FAILED, FailureCause.EXIT) if code else (AttemptOutcome.SUCCEEDED, None)
            harness.deliver(worker.report(worker.grants[-1], outcome, cause=cause, exit_code=code))
        if harness.get_run(run).state in FINAL_RUN_STATES:
            break
        harness.deliver(worker.heartbeat())
        harness.advance(seconds=2)
    return ", ".join([*(directory / "log").read_text().splitlines(), harness.get_run(run).state])


def exit_code(dispatch: Dispatch) -> int:
    env = {"PATH": "/usr/bin:/bin", "WARRENER_ATTEMPT": str(dispatch.attempt), **dispatch.body.get("env", {})}
    if "before" in dispatch.body:
        subprocess.run(dispatch.body["before"]["argv"], env=env, check=True)
    return subprocess.run(dispatch.body["argv"], env=env, check=False).returncode


@pytest.mark.sampled
@pytest.mark.expensive
@pytest.mark.parametrize(
    ("lines", "failing", "expected"),
    [
        (RETRY, "b", "a, b, b, succeeded"),
        (PRE + POST, "", "pre 0, a, b, post 0, succeeded"),
        (PRE + POST, "pre", "pre 0, failed"),
        (PRE + POST, "b", "pre 0, a, b, post 1, succeeded"),
        (PRE + POST, "post", "pre 0, a, b, post 0, failed"),
        (PRE + POST + RETRY + "PRE_SKIP S 5", "pre", "pre 0, succeeded"),
        (PRE + POST + RETRY, "pre", "pre 0, pre 1, a, b, post 0, succeeded"),
        (PRE + POST + RETRY, "b post", "pre 0, a, b, post 1, pre 1, a, b, post 0, succeeded"),
        (PRE + RETRY, "b", "pre 0, a, b, pre 1, a, b, succeeded"),
        (POST + RETRY, "post", "a, b, post 0, a, b, post 0, succeeded"),
        (POST + RETRY, "b post", "a, b, post 1, a, b, post 0, succeeded"),
    ],
)
def test_pre_and_post_scripts_run_around_each_try_of_sub_dag(
    harness: SchedulerHarness, tmp_path: Path, lines: str, failing: str, expected: str
) -> None:
    assert steps(harness, tmp_path, f"SUBDAG EXTERNAL S s.dag\n{lines}", failing) == expected


@pytest.mark.parametrize(
    ("lines", "rejected"), [(PRE + POST, []), (RETRY, []), (PRE + RETRY, [3]), (RETRY + POST, [2])]
)
def test_retry_that_would_repeat_finished_nodes_is_unsupported(tmp_path: Path, lines: str, rejected: list[int]) -> None:
    for name, text in {**FILES, "x.dag": f"SUBDAG EXTERNAL S s.dag\n{lines}"}.items():
        (tmp_path / name).write_text(text)
    report = import_dag("x.dag", ConfinedFileReader(tmp_path)).report
    assert [item.line.number for item in report if item.status == "unsupported"] == rejected


@pytest.mark.parametrize(
    ("line", "failing", "reported"), [("", "", "0 0"), ("", "a", "2 1"), ("ABORT-DAG-ON a 5", "a", "3 1")]
)
def test_final_node_and_its_script_receive_dag_status(
    harness: SchedulerHarness, tmp_path: Path, line: str, failing: str, reported: str
) -> None:
    dag = f"""JOB a a.sub
        FINAL f a.sub
        VARS a more="$(DAG_STATUS)"
        VARS f more="$(DAG_STATUS) $(FAILED_COUNT)"
        SCRIPT PRE f step pre $DAG_STATUS $FAILED_COUNT
        {line}"""
    assert steps(harness, tmp_path, dag, failing) == f"a 0, pre {reported}, f {reported}, succeeded"
