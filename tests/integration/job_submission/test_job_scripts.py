"""A job's shell script fails when any of its commands fails, and the parent directories of its outputs exist."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from uuid import uuid4

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.job_executor_harness import JobExecutorHarness
from warrener.core.errors import FailureCause
from warrener.core.shell_and_paths import add_shell_fallback, build_script_command, hide_script
from warrener.runner.processes import select_signal_receivers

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


@pytest.mark.slow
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


@pytest.mark.parametrize("name", ["KILL", "TERM"])
async def test_attempt_is_lost_if_its_runner_is_killed(worker, name):
    failure = await worker.expect_failure(script(worker, f"kill -{name} $PPID; sleep 60"))
    assert failure.cause is FailureCause.LOST


@pytest.mark.parametrize(
    "text",
    [
        "ps -eww -o args; true",
        "#!/bin/sh\nps -eww -o args; true",
        f"#!{sys.executable}\nimport os; os.system('ps -eww -o args')",
        "#!/usr/bin/env perl\nsystem('ps -eww -o args');",
    ],
    ids=["bash", "sh", "python", "perl"],
)
async def test_no_script_is_in_the_process_list(worker, text):
    mark = uuid4().hex
    hook = {"shell": f"{text} # {mark}"}
    await worker.executor.execute(script(worker, hook["shell"], before=hook, after=hook, setup={"init": ["true"]}))
    assert worker.output["stdout"].count("COMMAND\n") == 3
    assert mark not in worker.output["stdout"]


LINES = [
    "echo $0 $# $LINENO", "false", "false && true", "(exit 3) | cat", "echo $unset", "# comment", "", "no-such-program",
    "cat <<'END'\n$x \\ `y`\nEND", "trap 'echo exit $?' EXIT", "shopt -s extglob\necho @(a|b)", "set +e",
    "cat", "exit 4",
    "f() { false; echo in; }; f || echo out", "echo \"it's\" \\\n  more", "env | grep -c SCRIPT", "! true",
]  # fmt: skip


@given(st.lists(st.sampled_from(LINES), min_size=1, max_size=6))
def test_hidden_script_behaves_as_in_plain_bash(lines):
    def run(argv, env):
        done = subprocess.run(argv, env=env, stdin=subprocess.DEVNULL, capture_output=True, check=False)
        return done.returncode, done.stdout, done.stderr

    plain = build_script_command("\n".join(lines))
    assert run(*hide_script(plain, "SCRIPT")) == run(plain, {})


@pytest.mark.parametrize(
    ("shebang", "line"),
    [("", "printf {}"), (f"#!{sys.executable}", "print(end='{}')"), ("#!/usr/bin/env perl", "print '{}'")],
)
def test_hidden_script_can_be_longer_than_one_variable(shebang, line):
    text = "".join(map(str, range(90_000)))
    argv, env = hide_script(build_script_command(f"{shebang}\n{line.format(text)}"), "SCRIPT")
    assert subprocess.check_output(argv, env=env, text=True) == text


@pytest.mark.parametrize("shebang", ["", "#!/bin/sh", f"#!{sys.executable}", "#!/usr/bin/env perl"])
def test_hidden_script_fails_without_its_variable(shebang):
    argv, _ = hide_script(build_script_command(f"{shebang}\n"), "SCRIPT")
    assert subprocess.run(argv, env={}, capture_output=True, check=False).returncode != 0


@pytest.mark.parametrize(
    ("name", "setup"),
    [
        ("USR1", "signal(SIGUSR1, print)"),
        ("INT", "signal(SIGINT, print)"),
        ("USR1", "signal(SIGUSR1, SIG_IGN)"),
        ("USR1", "pthread_sigmask(SIG_BLOCK, [SIGUSR1])"),
    ],
)
def test_checkpoint_signal_is_for_the_program_of_a_script_without_a_trap(name, setup):
    program = f"import os, time; from signal import *; {setup}; print(os.getpid()); time.sleep(60)"
    argv = build_script_command(f"{sys.executable} -uc '{program}' | cat; true")
    with subprocess.Popen(argv, stdout=subprocess.PIPE, start_new_session=True) as shell:
        pid = int(shell.stdout.readline())
        receivers = select_signal_receivers(shell.pid, signal.Signals[f"SIG{name}"])
        os.killpg(shell.pid, signal.SIGKILL)
    assert receivers == [pid]
