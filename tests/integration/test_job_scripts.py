"""A job's shell script fails when any of its commands fails, and the parent directories of its outputs exist."""

from __future__ import annotations

import subprocess

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from warrener.core.errors import FailureCause
from warrener.core.shell_and_paths import add_shell_fallback, build_script_command

HIDDEN_FAILURES = ["(exit 3)\necho done", "(exit 3) | cat"]


@pytest.fixture
def worker(tmp_path):
    return JobExecutorHarness(tmp_path)


def script(worker, text, **body):
    assignment = worker.make_assignment(shell=text, **body)
    del assignment.dispatch.body["argv"]
    return assignment


@pytest.mark.parametrize("text", HIDDEN_FAILURES)
async def test_failed_command_fails_the_script(worker, text):
    assert (await worker.expect_failure(script(worker, text))).exit_code == 3


async def test_closed_pipe_is_explained(worker):
    failure = await worker.expect_failure(script(worker, "yes | head -1"))
    assert failure.exit_code == 141
    assert "(SIGPIPE); if `head` closes a pipe early" in str(failure)


@pytest.mark.parametrize(("part", "cause"), [("before", FailureCause.BEFORE), ("after", FailureCause.AFTER)])
async def test_failed_command_fails_before_and_after(worker, part, cause):
    failure = await worker.expect_failure(worker.make_assignment(**{part: {"shell": "(exit 3) | cat; true"}}))
    assert (failure.cause, failure.exit_code) == (cause, 3)


async def test_failed_init_line_fails_the_job(worker):
    failure = await worker.expect_failure(script(worker, "echo ran", setup={"init": ["true", "false | cat", "true"]}))
    assert "init line 2 has failed" in str(failure)
    assert worker.output["stdout"] == ""


async def test_bash_is_found_even_if_the_job_replaces_path(worker):
    await worker.executor.execute(script(worker, "set -euo pipefail; [[ a = a ]]", env={"PATH": "/nowhere"}))
    assert worker.output["stderr"] == ""


async def test_shebang_chooses_the_interpreter_and_its_options(worker):
    await worker.executor.execute(script(worker, "#!/bin/sh\nfalse\necho done"))
    assert worker.output["stdout"] == "done\n"
    assert (await worker.expect_failure(script(worker, "#!/bin/sh -e\n(exit 3)\ntrue", attempt=2))).exit_code == 3


def test_host_without_bash_warns_and_still_stops_at_a_failure():
    argv = [
        token.replace("/bin/bash", "/nowhere")
        for token in add_shell_fallback(build_script_command("echo a; (exit 3); :"))
    ]
    done = subprocess.run(argv, env={"PATH": "/nowhere"}, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (3, "a\n")
    assert "warning: bash is not installed" in done.stderr


async def test_parent_directories_of_outputs_are_created(worker):
    text = "find . -mindepth 1 | sort; mkdir a/x whole; touch mapped/deep/A.bam plots/1.png a/x/y"
    await worker.executor.execute(
        script(worker, text, outputs=["./mapped//deep/A.bam", "plots/*.png", "a/*/y", "whole"])
    )
    assert worker.output["stdout"].split() == ["./a", "./mapped", "./mapped/deep", "./plots"]
    assert (worker.run_dir / "mapped/deep/A.bam").exists()


async def test_output_directories_are_not_created_through_a_link(worker):
    (worker.run_dir / "data").mkdir(parents=True)
    (worker.run_dir / "link").symlink_to("data")
    text = "ls data; rm link; mkdir -p link/new; touch link/new/x"
    failure = await worker.expect_failure(
        script(worker, f"{text}; exit 3", inputs=["data", "link"], outputs=["link/new/x"])
    )
    assert (failure.exit_code, worker.output["stdout"]) == (3, "")


@pytest.mark.parametrize("name", ["KILL", "TERM"])
async def test_attempt_is_lost_if_its_runner_is_killed(worker, name):
    failure = await worker.expect_failure(script(worker, f"kill -{name} $PPID; sleep 60"))
    assert failure.cause is FailureCause.LOST
