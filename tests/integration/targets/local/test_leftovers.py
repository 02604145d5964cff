"""A job waits for its process substitutions, and stops the other processes that its command has left."""

from __future__ import annotations

import asyncio
import os
import sys

import pytest

from tests.contract.suites.targets import REF, read_output, shell, start_job, wait_for_end
from tests.support.waiting import wait_until
from warrener.core.shell_and_paths import STRICT_BASH
from warrener.targets.base import AfterCommand, BeforeCommand

NOTE = "note: the command has ended; waiting for a process substitution"
RESETS_SIGNALS = "env --default-signal"  # As Node.js does.
POPEN = "import subprocess; subprocess.Popen(['sleep', '300'], stdin=subprocess.PIPE)"


@pytest.fixture
def start(target, job, tmp_path):
    """Provide a function that starts a script. In it, `cat gate` lasts until the test opens that pipe."""
    os.mkfifo(tmp_path / "gate")
    (tmp_path / "step.sh").write_text("seq 3 | tee >(cat gate; sort -r > out) > /dev/null\n")
    (tmp_path / "filter.sh").write_text("seq 3 | tee >(sort -r - gate > out) > /dev/null\n")

    async def start(script, **fields):
        return await start_job(target, job(*STRICT_BASH, script, **{"outputs": ["out"]} | fields))

    return start


async def wait_for_note(target, started):
    await wait_until(lambda: read_output(target, started), lambda output: NOTE in output["stderr"])


@pytest.mark.sampled
@pytest.mark.parametrize(
    "script",
    [
        "seq 3 | tee >(cat gate; sort -r > out) > /dev/null",
        "seq 3 > >(sort -r - gate | cat > out)",
        "seq 3 > >(tee >(cat gate; sort -r > out) > /dev/null)",
        "seq 3 > >(cat > copy; sort -r - gate < copy > out)",
        "seq 3 > >(timeout 300 sort -r - gate > out)",
        "seq 3 > >(env --ignore-signal=INT sort -r - gate > out)",
        """seq 3 > >(awk 'BEGIN { system("cat gate; sort -r > out") }')""",
        "f() { (seq 3 > >(cat gate; sort -r > out)); }; f & wait",
        "bash step.sh",
        "bash step.sh & wait",
        "bash filter.sh & wait",
        "exec > >(sort -r - gate > out); seq 3",
        "exec > >(sort -r - gate > out); seq 3; sleep 300 &",
        "exec > >(sort -r - gate > out); seq 3; setsid sleep 300 &",
        "seq 3 > copy; mkfifo p; tail -f copy > >(head -3 > p; sort -r - copy gate > out) & cat p",
    ],
)
async def test_job_waits_for_a_process_substitution(start, target, tmp_path, script):
    started = await start(script)
    await wait_for_note(target, started)
    await asyncio.to_thread((tmp_path / "gate").write_text, "")
    ended = await wait_for_end(target, started)
    assert (ended.exit_code, ended.stop_reason, ended.error) == (0, None, None)
    assert (tmp_path / "out").read_text() == "3\n2\n1\n"


async def test_wait_is_reported_as_progress(start, target):
    started = await start("true > >(sleep 300)")
    progress = target.get_attempt_dir(REF) / "out/progress"
    await wait_until(lambda: asyncio.to_thread(lambda: progress.exists() and progress.read_text()))
    assert progress.read_text() == "waiting for a process substitution (sleep)\n"
    await target.kill(started, "cancelled")
    assert (await wait_for_end(target, started)).stop_reason == "cancelled"


async def test_timeout_ends_the_wait(start, target):
    ended = await wait_for_end(target, await start("true > >(sleep 300)", timeout_s=0.1))
    assert ended.stop_reason == "timeout"


async def test_job_fails_if_its_substitution_is_killed(start, target, tmp_path):
    started = await start("true > >(cat gate; kill -KILL $BASHPID)")
    await wait_for_note(target, started)
    await asyncio.to_thread((tmp_path / "gate").write_text, "")
    assert (await wait_for_end(target, started)).exit_code == -9


async def test_failed_command_is_not_followed_by_a_wait(start, target):
    ended = await wait_for_end(target, await start("true > >(sleep 300); exit 3"))
    assert (ended.exit_code, ended.stop_reason) == (3, None)


async def test_server_lives_as_long_as_a_substitution(start, target, tmp_path):
    started = await start("sleep 300 & true > >(cat gate; kill -0 $! && echo alive > out)")
    await wait_for_note(target, started)
    await asyncio.to_thread((tmp_path / "gate").write_text, "")
    await wait_for_end(target, started)
    assert (tmp_path / "out").read_text() == "alive\n"


@pytest.mark.sampled
@pytest.mark.parametrize(
    "script",
    [
        "sleep 300 &",
        "nohup sleep 300 &",
        "true | setsid --fork sleep 300",
        f"{RESETS_SIGNALS} sleep 300 &",
        "tail -f /dev/null | grep y &",
        "sleep 300 | tee other &",
        "true | sleep 300 &",
        "true | { sleep 300; true; } &",
        "sleep 300 <<< text &",
        "bash <<< 'sleep 300; true' &",
        "while :; do :; done &",
        "grep -q . <(echo ready; sleep 300)",
        "sleep 300 < step.sh > server.log 2> errors &",
        "exec > >(tee out); sleep 300 &",
        "tail -f /dev/null > out & kill $!",
        "{ echo a; sleep 300; true; } > out & until pgrep -P $! -x sleep; do :; done; kill $!",
        f'{sys.executable} -S -c "{POPEN}"',
    ],
)
async def test_other_process_is_stopped_without_a_wait(start, target, script):
    ended = await wait_for_end(target, await start(script, outputs=["out", "server.log", "errors"], logs=["errors"]))
    assert (ended.exit_code, ended.stop_reason, ended.error) == (0, None, None)


async def test_child_of_python_is_not_taken_for_a_substitution(target, job):
    started = await start_job(target, job(sys.executable, "-S", "-c", POPEN))
    assert (await wait_for_end(target, started)).exit_code == 0
    assert (await read_output(target, started))["stderr"] == (
        "note: stopped what the command left running (sleep); to let it finish, add `wait`\n"
    )


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("script", "output", "name"),
    [
        ("sleep 300 > out &", "out", "out"),
        ("tail -f /dev/null | sleep 300 >> out &", "out", "out"),
        ("setsid sleep 300 3> out &", "out", "out"),
        ("mkdir -p a/b; sleep 300 > a/b/c &", "a", "a/b/c"),
        ("mkdir a; sleep 300 > 'a/[1].txt' &", "*/[1]*", "a/[1].txt"),
        ("true > >(sleep 301); sleep 300 > out &", "out", "out"),
    ],
)
async def test_background_writer_fails_the_job(start, target, script, output, name):
    ended = await wait_for_end(target, await start(script, outputs=[output]))
    assert (ended.stop_reason, ended.error) == (
        "rejected",
        (
            f"the command ended while its background process `sleep` had the output {name} open for writing; "
            "end the command with `wait` to let the process finish, or with `kill $!; wait` to stop it"
        ),
    )


@pytest.mark.parametrize(
    ("redirection", "stop_reason"), [("> out", "rejected"), ("> out 2>&1", None), ("> a.log", None)]
)
async def test_background_writer_of_a_job_without_outputs(start, target, redirection, stop_reason):
    started = await start(f"sleep 300 {redirection} &", outputs=[], result_dirs=["."])
    assert (await wait_for_end(target, started)).stop_reason == stop_reason


async def test_after_command_learns_of_a_background_writer_and_cannot_hide_it(start, target):
    started = await start("sleep 300 > out &", after=AfterCommand(shell("echo $WARRENER_MAIN_STATE")))
    assert (await wait_for_end(target, started)).stop_reason == "rejected"
    assert (await read_output(target, started))["stdout"] == "failed\n"


async def test_main_command_does_not_follow_a_background_writer(start, target):
    started = await start("echo main", before=BeforeCommand(shell("sleep 300 > out &")))
    assert (await wait_for_end(target, started)).stop_reason == "rejected"
    assert (await read_output(target, started))["stdout"] == ""
