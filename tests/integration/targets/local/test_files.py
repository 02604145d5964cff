"""The local target's attempt files: size limits, a full disk, corruption, and tampering by the job."""

from __future__ import annotations

import asyncio

import pytest

from tests.contract.suites.targets import REF, get_deadline_s, read_output, shell, start_job, wait_for_end
from tests.support.attempts import (
    find_pids_with_env,
    get_command_pid,
    is_lost,
    leave_unstarted_attempt,
    output_file,
    read_text_or_empty,
)
from tests.support.waiting import wait_until
from warrener.model.ids import AttemptRef
from warrener.targets.base import JobLost
from warrener.targets.local import LocalTarget


@pytest.mark.slow
async def test_output_flood_neither_hangs_nor_fills_disk(target, job):
    started = await start_job(target, job("yes", "a flood of words", timeout_s=1.0, max_log_bytes=100_000))
    ended = await wait_for_end(target, started)
    assert ended.stop_reason == "timeout"
    stored = sum(path.stat().st_size for path in target.get_attempt_dir(started.ref).iterdir())
    assert stored < 120_000


FILES = ("spec", "note", "lease", "stop", "runner", "runner.log", "exit.json", "exit.json.new", "log.0",
         "log.1", "stdout", "stderr", "stdout.ring")  # fmt: skip


TRAPS = {
    "a FIFO": "mkfifo $name",
    "a link to a file without end": "ln -s /dev/zero $name",
    "a huge file": "truncate -s 100G $name",
    "a directory": "mkdir -p $name/more",
    "nothing": "true",
}


class TestJobTampering:
    """A job runs as the same user as its runner, so it can change the files in its attempt directory."""

    @pytest.mark.sampled
    @pytest.mark.parametrize("trap", TRAPS)
    async def test_replaced_files_do_not_block_worker(self, target, job, tmp_path, trap):
        names = " ".join(FILES)
        script = f'cd "$DIR" && for name in {names}; do rm -rf $name; {TRAPS[trap]}; done; echo hello; sleep 60'
        directory = tmp_path / "attempts" / REF.file_name
        work = job(*shell(script), env={"DIR": str(directory)}, timeout_s=1.5, grace_s=0.1)
        started = await start_job(target, work, lease_s=60)
        record = target.open_output(started)
        async with asyncio.timeout(30):
            waiting = asyncio.create_task(wait_for_end(target, started))
            while not waiting.done():
                record.read(100_000)
                await target.extend_lease(started, get_deadline_s(60))
                await asyncio.sleep(0.05)
            assert isinstance(waiting.result(), JobLost) or waiting.result().duration_s < 15
            await LocalTarget(tmp_path / "attempts").list_jobs()
            record.skip_to_tail(1000)
            assert sum(len(piece.data) for piece in record.read(100_000)) <= 100_000
            await target.clean_up(started)
        assert find_pids_with_env(str(output_file(target, started))) == []

    async def test_symlinks_do_not_expose_other_files(self, target, job, tmp_path):
        (tmp_path / "secret").write_text("0 0\no\0\0\0\x06canary")
        directory = tmp_path / "attempts" / REF.file_name
        script = f"cd {directory}; rm log.0; ln -s {tmp_path}/secret log.0; ln -s {tmp_path}/secret stdout"
        started = await start_job(target, job(*shell(script)))
        await wait_for_end(target, started)
        assert "canary" not in str(await read_output(target, started))
        assert "canary" not in str(await read_output(LocalTarget(tmp_path / "attempts"), started))

    async def test_removing_attempt_directory_marks_job_lost(self, target, job, tmp_path):
        started = await start_job(target, job(*shell(f"until rm -rf {tmp_path}/attempts; do :; done")))
        assert "the runner died" in (await wait_for_end(target, started)).reason
        await target.clean_up(started)


class TestDamagedFiles:
    @pytest.mark.sampled
    @pytest.mark.parametrize("name", ["lease", "spec", "runner"])
    @pytest.mark.parametrize("content", [b"", b"garbage", b"\xff\xfe\0", None])
    async def test_damaged_attempt_does_not_hide_other_attempts(self, target, job, tmp_path, name, content):
        other = AttemptRef(REF.run, 5, 1)
        damaged, _ = await asyncio.gather(
            start_job(target, job("sleep", "60")), start_job(target, job("sleep", "60"), ref=other)
        )
        await wait_until(
            lambda: get_command_pid(target.get_attempt_dir(damaged.ref))
        )  # By then, the runner has read all of its files.
        (target.get_attempt_dir(damaged.ref) / name).unlink()
        if content is not None:
            (target.get_attempt_dir(damaged.ref) / name).write_bytes(content)
        later = LocalTarget(tmp_path / "attempts")
        first, second = await later.list_jobs()
        assert (first.ref, second.ref, second.metadata) == (REF, other, "note")
        assert not await is_lost(later, second)
        assert await is_lost(later, first) == (name == "runner")
        for one in (first, second):
            await target.kill(one, "cancelled")
            await wait_for_end(target, one)

    @pytest.mark.parametrize("names", [["runner"], ["runner", "log.0", "spec", "lease"]])
    async def test_missing_files_do_not_restart_attempt(self, target, job, tmp_path, names):
        work = job(*shell("echo ran >> count; exec sleep 60"))
        started = await start_job(target, work)
        await wait_until(lambda: read_text_or_empty(tmp_path / "count"))
        for name in names:
            (target.get_attempt_dir(REF) / name).unlink()
        later = LocalTarget(tmp_path / "attempts")
        await start_job(later, work)
        assert await is_lost(later, started) or (target.get_attempt_dir(REF) / "exit.json").exists()
        assert find_pids_with_env(str(output_file(target, started))) == []
        assert read_text_or_empty(tmp_path / "count") == "ran\n"

    @pytest.mark.parametrize("garbage", [b"\xee\0", b"argv=fals"], ids=["no text", "another command"])
    async def test_damaged_spec_of_unstarted_job_is_rewritten(self, target, job, monkeypatch, garbage):
        await leave_unstarted_attempt(target, job("true"), monkeypatch)
        with (target.get_attempt_dir(REF) / "spec").open("r+b") as spec:
            spec.write(garbage)
        ended = await wait_for_end(target, await start_job(target, job("true")))
        assert (ended.exit_code, ended.error) == (0, None)


async def test_job_result_is_recorded_on_full_disk(small_disk, tmp_path, job):
    target, begun, go = LocalTarget(small_disk / "attempts"), tmp_path / "begun", tmp_path / "go"
    started = await start_job(target, job(*shell(f"touch {begun}; while [ ! -e {go} ]; do sleep 0.02; done; exit 5")))
    await wait_until(begun.exists)
    with pytest.raises(OSError, match="No space left"):
        (small_disk / "ballast").write_bytes(b"x" * 2_000_000)
    go.touch()
    ended = await wait_for_end(target, started)
    assert (ended.exit_code, ended.error) == (5, None)


CORRUPT_CONTENTS = (
    '{"exit_code": 1e999, "duration_s": 1, "stop_reason": null, "error": null}',
    '{"exit_code": 0, "duration_s": 1e999, "stop_reason": null, "error": null}',
    '{"exit_code": 0, "duration_s": 1, "stop_reason": {}, "error": [1]}', "[" * 50_000, "[]", "null",
)  # fmt: skip


@pytest.mark.sampled
@pytest.mark.parametrize("end", CORRUPT_CONTENTS, ids=lambda end: end[:30])
async def test_corrupt_result_file_marks_job_lost(tmp_path, end):
    target = LocalTarget(tmp_path / "attempts")
    directory = target.get_attempt_dir(REF)
    directory.mkdir(parents=True)
    (directory / "exit.json").write_text(end)
    (directory / "runner").write_text("99999999999999999999 1 x")
    (directory / "spec").write_text(end)
    [left] = await target.list_jobs()
    assert await is_lost(target, left) or isinstance(await wait_for_end(target, left), JobLost)
