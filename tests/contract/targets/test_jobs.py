"""Target contract: a job's command, files, environment variables, result and progress."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.attempts import read_output, shell, start, wait_for_end
from warrener.core.errors import FailureCause, TaskFailedError


async def test_command_is_not_interpreted_by_shell(target, job):
    started = await start(target, job("echo", "$(id); `id` > x"))
    await wait_for_end(target, started)
    assert (await read_output(target, started))["stdout"] == "$(id); `id` > x\n"


async def test_job_runs_in_its_directory_with_its_inline_files(target, job):
    work = job("./way/run.sh", files={"way/run.sh": "#!/bin/sh\npwd; cat data", "data": "hello"})
    started = await start(target, work)
    assert (await wait_for_end(target, started)).exit_code == 0
    assert (await read_output(target, started))["stdout"] == f"{work.directory}\nhello"


@pytest.mark.parametrize("name", ["../x", "/x", "a/../../x"])
async def test_files_outside_job_directory_are_rejected(target, job, name):
    with pytest.raises(TaskFailedError) as failed:
        await start(target, job("true", files={name: "x"}))
    assert failed.value.cause is FailureCause.REJECTED
    assert await target.list_jobs() == []


async def test_argument_with_null_byte_fails_job(target, job):
    with pytest.raises(TaskFailedError) as failed:
        await start(target, job("echo", "a\0b"))
    assert failed.value.cause is FailureCause.ERROR


async def test_job_receives_env_variables_and_secrets(target, job):
    script = 'echo "$PLAIN $PASSWORD"'
    started = await start(target, job(*shell(script), env={"PLAIN": "ü"}, secrets={"PASSWORD": "canary"}))
    await wait_for_end(target, started)
    assert (await read_output(target, started))["stdout"].encode("latin-1").decode() == "ü canary\n"


async def test_result_is_read_up_to_size_limit(target, job):
    started = await start(target, job(*shell('printf 1234567 > "$WARRENER_OUTPUT"')))
    await wait_for_end(target, started)
    recorded = target.open_output(started)
    assert [await asyncio.to_thread(recorded.read_result, maximum) for maximum in (100, 3)] == [b"1234567", b"123"]


async def test_result_is_none_if_job_wrote_none(target, job):
    started = await start(target, job("true"))
    await wait_for_end(target, started)
    assert await asyncio.to_thread(target.open_output(started).read_result, 100) is None


async def test_unreadable_result_raises_os_error(target, job):
    started = await start(target, job(*shell('mkdir "$WARRENER_OUTPUT"')))
    await wait_for_end(target, started)
    with pytest.raises(OSError, match=r"."):
        await asyncio.to_thread(target.open_output(started).read_result, 100)


async def test_progress_is_last_complete_line(target, job):
    script = 'printf "1/3\\n2/3 second\\n3/3 unfinish" >> "$WARRENER_PROGRESS"'
    started = await start(target, job(*shell(script)))
    await wait_for_end(target, started)
    assert await asyncio.to_thread(target.open_output(started).read_progress) == "2/3 second"


async def test_overlong_progress_line_is_ignored(target, job):
    script = 'head -c 100000 /dev/zero | tr "\\0" x > "$WARRENER_PROGRESS"; echo >> "$WARRENER_PROGRESS"'
    started = await start(target, job(*shell(script)))
    await wait_for_end(target, started)
    assert not await asyncio.to_thread(target.open_output(started).read_progress)


async def test_subdirectories_exist_when_job_starts(target, job):
    started = await start(target, job("touch", "mapped/deep/a.bam", subdirectories=["mapped/deep"]))
    assert (await wait_for_end(target, started)).exit_code == 0
