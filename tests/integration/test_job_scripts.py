"""Shell scripts fail when one of their commands fails, and find the directories of their outputs."""

from __future__ import annotations

import subprocess

import pytest

from tests.support.job_executor_harness import Worker
from warrener.core.errors import Cause
from warrener.core.posix import script_command, with_shell_fallback

HIDDEN_FAILURES = ["(exit 3)\necho done", "(exit 3) | cat"]


@pytest.fixture
def worker(tmp_path):
    return Worker(tmp_path)


def script(worker, text, **body):
    assignment = worker.assignment(shell=text, **body)
    del assignment.order.body["argv"]
    return assignment


@pytest.mark.parametrize("text", HIDDEN_FAILURES)
async def test_failed_command_fails_the_script(worker, text):
    assert (await worker.failure(script(worker, text))).exit_code == 3


async def test_closed_pipe_is_explained(worker):
    failure = await worker.failure(script(worker, "yes | head -1"))
    assert failure.exit_code == 141
    assert "(SIGPIPE); if `head` closes a pipe early" in str(failure)


@pytest.mark.parametrize(("part", "cause"), [("before", Cause.BEFORE), ("after", Cause.AFTER)])
async def test_failed_command_fails_before_and_after(worker, part, cause):
    failure = await worker.failure(worker.assignment(**{part: {"shell": "(exit 3) | cat; true"}}))
    assert (failure.cause, failure.exit_code) == (cause, 3)


async def test_failed_init_line_fails_the_job(worker):
    failure = await worker.failure(script(worker, "echo ran", setup={"init": ["true", "false | cat", "true"]}))
    assert "init line 2 has failed" in str(failure)
    assert worker.said["stdout"] == ""


async def test_bash_is_found_even_if_the_job_replaces_path(worker):
    await worker.performer.perform(script(worker, "set -euo pipefail; [[ a = a ]]", env={"PATH": "/nowhere"}))
    assert worker.said["stderr"] == ""


async def test_shebang_chooses_the_interpreter_and_its_options(worker):
    await worker.performer.perform(script(worker, "#!/bin/sh\nfalse\necho done"))
    assert worker.said["stdout"] == "done\n"
    assert (await worker.failure(script(worker, "#!/bin/sh -e\n(exit 3)\ntrue", attempt=2))).exit_code == 3


def test_host_without_bash_warns_and_still_stops_at_a_failure():
    argv = [
        word.replace("/bin/bash", "/nowhere") for word in with_shell_fallback(script_command("echo a; (exit 3); :"))
    ]
    done = subprocess.run(argv, env={"PATH": "/nowhere"}, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (3, "a\n")
    assert "warning: this host has no bash" in done.stderr


async def test_parent_directories_of_outputs_are_created(worker):
    text = "find . -mindepth 1 | sort; mkdir a/x whole; touch mapped/deep/A.bam plots/1.png a/x/y"
    await worker.performer.perform(
        script(worker, text, outputs=["./mapped//deep/A.bam", "plots/*.png", "a/*/y", "whole"])
    )
    assert worker.said["stdout"].split() == ["./a", "./mapped", "./mapped/deep", "./plots"]
    assert (worker.run_folder / "mapped/deep/A.bam").exists()


async def test_output_directories_are_not_created_through_a_link(worker):
    (worker.run_folder / "data").mkdir(parents=True)
    (worker.run_folder / "link").symlink_to("data")
    text = "ls data; rm link; mkdir -p link/new; touch link/new/x"
    failure = await worker.failure(script(worker, f"{text}; exit 3", inputs=["data", "link"], outputs=["link/new/x"]))
    assert (failure.exit_code, worker.said["stdout"]) == (3, "")
