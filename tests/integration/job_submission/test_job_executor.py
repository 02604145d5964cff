"""`JobExecutor` with the local target and real commands."""

from __future__ import annotations

import asyncio
import errno
import json
import sys
import time
from datetime import timedelta
from functools import partial
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from tests.support.attempts import get_command_pid
from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.waiting import wait_until
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.messages.usage_and_progress import RequestedResources
from warrener.model.ids import AttemptRef
from warrener.targets import attempt_dir, local
from warrener.targets.output_reader import LocalOutputReader
from warrener.worker.attempt_runner import AttemptRunner
from warrener.worker.models import ActiveAttempt
from warrener_services.job_submission.attempts.logs import FullLogStore

WAIT_FOR_GO = "while [ ! -e go ]; do sleep 0.02; done"


@pytest.fixture
def worker(tmp_path: Path) -> JobExecutorHarness:
    return JobExecutorHarness(tmp_path)


async def test_output_file_becomes_task_output(worker):
    assert await worker.executor.execute(worker.make_assignment('echo \'{"a": 1}\' > "$WARRENER_OUTPUT"')) == {"a": 1}


async def test_job_runs_in_private_directory_with_its_inline_files(worker):
    done = await worker.executor.execute(worker.make_assignment("pwd; cat in/x", files={"in/x": "hello"}))
    assert done == {"exit_code": 0}
    assert worker.output["stdout"] == f"{worker.job_dir}\nhello"


async def test_failure_reports_exit_code_and_stderr(worker):
    failed = await worker.expect_failure(worker.make_assignment("echo fine; echo it is broken >&2; exit 9"))
    assert (failed.cause, failed.exit_code) == (FailureCause.EXIT, 9)
    assert str(failed) == "the command ended with exit code 9\nit is broken"


async def test_failure_message_keeps_tail_of_long_stderr(worker):
    failed = await worker.expect_failure(worker.make_assignment("seq 1 20000 >&2; exit 1"))
    assert len(str(failed)) < 2200
    assert str(failed).endswith("19999\n20000")


async def test_missing_command_fails_with_error(worker):
    failed = await worker.expect_failure(worker.make_assignment(argv=["no-such-command"]))
    assert failed.cause is FailureCause.ERROR
    assert "no-such-command cannot be started" in str(failed)


@pytest.mark.slow
async def test_usage_includes_all_processes_of_job(worker):
    script = "(head -c 30000000 /dev/zero | tail -c 30000000 | wc -c) & head -c 5000000 /dev/zero > file; wait"
    assignment = worker.make_assignment(script, resources={"cpus": 2, "memory": "1GiB"})
    await worker.executor.execute(assignment)
    assert assignment.usage.memory_bytes > 30_000_000
    assert assignment.usage.cpu_s > 0
    assert assignment.usage.requested == RequestedResources(cpus=2, memory_bytes=1024**3)


async def test_usage_is_reported_for_failed_job(worker):
    assignment = worker.make_assignment("exit 3")
    await worker.expect_failure(assignment)
    assert assignment.usage.memory_bytes > 0


async def test_disk_request_limits_file_size(worker):
    failed = await worker.expect_failure(
        worker.make_assignment("exec head -c 3000000 /dev/zero > file", resources={"disk": "2MB"})
    )
    assert "SIGXFSZ" in str(failed)
    assert (worker.job_dir / "file").stat().st_size == 2_000_000


async def test_progress_is_reported_with_secrets_masked(worker):
    worker.write_secret("token", "sesame-open")
    script = f"echo 40% first >> $WARRENER_PROGRESS; {WAIT_FOR_GO}; echo 3/4 $TOKEN >> $WARRENER_PROGRESS"
    assignment = worker.make_assignment(script, secrets={"TOKEN": "secret://token"})
    execution = asyncio.create_task(worker.executor.execute(assignment))
    await wait_until(lambda: assignment.progress is not None)
    assert (assignment.progress.fraction, assignment.progress.message) == (0.4, "first")
    (worker.job_dir / "go").touch()
    await execution
    assert assignment.progress.fraction == 0.75
    assert "sesame" not in assignment.progress.message


async def test_job_receives_progress_of_previous_attempt(worker):
    assignment = worker.make_assignment('echo "$WARRENER_LAST_PROGRESS"')
    assignment.dispatch = assignment.dispatch.model_copy(update={"progress": "0.4000 epoch 4"})
    await worker.executor.execute(assignment)
    assert worker.output["stdout"] == "0.4000 epoch 4\n"


async def test_python_job_reports_progress(worker):
    program = "import warrener; print(warrener.last_progress()); warrener.progress(0.5, 'half')"
    assignment = worker.make_assignment(argv=[sys.executable, "-c", program])
    await worker.executor.execute(assignment)
    assert worker.output["stdout"] == "None\n"
    assert (assignment.progress.fraction, assignment.progress.message) == (0.5, "half")


async def test_timeout_fails_job(worker):
    failed = await worker.expect_failure(worker.make_assignment("sleep 60", timeout_s=0.2))
    assert failed.cause is FailureCause.TIMEOUT


async def test_after_command_can_set_result(worker):
    after = {"argv": ["/bin/sh", "-c", 'echo "$WARRENER_MAIN_EXIT" "$TONE"'], "sets_result": True}
    assignment = worker.make_assignment("exit 3", after=after, env={"TONE": "calm"})
    assert await worker.executor.execute(assignment) == {"exit_code": 0}
    assert assignment.exit_summary == "main exit 3, masked by after"
    assert worker.output["stdout"] == "3 calm\n"


async def test_failed_before_command_is_failure_cause(worker):
    assignment = worker.make_assignment("echo main", before={"argv": ["/bin/sh", "-c", "exit 4"]})
    failed = await worker.expect_failure(assignment)
    assert (failed.cause, failed.exit_code, str(failed)) == (
        FailureCause.BEFORE, 4, "the command ended with exit code 4",
    )  # fmt: skip
    assert (assignment.exit_summary, worker.output["stdout"]) == ("before exit 4", "")


async def test_expired_lease_fails_job_as_lost(worker):
    failed = await worker.expect_failure(worker.make_assignment("sleep 60", lease_s=0.3))
    assert failed.cause is FailureCause.LOST


async def test_lease_extension_reaches_runner(worker):
    assignment = worker.make_assignment(WAIT_FOR_GO, lease_s=1.0)
    execution = asyncio.create_task(worker.executor.execute(assignment))
    directory = worker.site.attempts_dir / assignment.ref.file_name
    await wait_until(lambda: get_command_pid(directory))
    first = assignment.lease_until_s
    assignment.lease_until_s += 60
    await worker.executor.extend_lease(assignment)
    await wait_until(lambda: time.clock_gettime(time.CLOCK_BOOTTIME) > first + 0.2)
    (worker.job_dir / "go").touch()
    assert await execution == {"exit_code": 0}


async def test_output_is_streamed_while_job_runs(worker):
    execution = asyncio.create_task(
        worker.executor.execute(worker.make_assignment(f"echo now; {WAIT_FOR_GO}; echo end"))
    )
    await wait_until(lambda: worker.output["stdout"] == "now\n")
    (worker.job_dir / "go").touch()
    await execution
    assert worker.output["stdout"] == "now\nend\n"


async def test_invalid_utf8_in_output_is_replaced(worker):
    await worker.executor.execute(worker.make_assignment(r"printf 'a\377b\303\244'"))
    assert worker.output["stdout"] == "a\ufffdbä"


async def test_secrets_are_masked_in_output_logs_and_errors(worker):
    worker.write_secret("db", "canary-7261\n")
    script = (
        'echo "it is $P"; echo "$P" >&2; printf \'{"p": "%s"}\' "$P" > "$WARRENER_OUTPUT"; '
        'printf %s "$P" | cut -c1-6 | tr -d "\\n"; sleep 0.4; printf %s "$P" | cut -c7-; exit $CODE'
    )
    secrets = {"P": "secret://db"}
    rejected = await worker.expect_failure(worker.make_assignment(script, secrets=secrets, env={"CODE": "0"}))
    assert "the result contains one of the task's secrets" in str(rejected)
    failed = await worker.expect_failure(worker.make_assignment(script, secrets=secrets, env={"CODE": "1"}, attempt=2))
    assert "canary" not in str(failed) + str(worker.output)
    assert "it is ***" in worker.output["stdout"]


async def test_missing_secret_is_rejected_before_job_starts(worker):
    failed = await worker.expect_failure(worker.make_assignment("touch ran", secrets={"P": "secret://none"}))
    assert failed.cause is FailureCause.REJECTED
    assert "the secret 'none'" in str(failed)
    assert not worker.site.attempts_dir.exists()


class TestCancelled:
    @pytest.mark.parametrize("reason", ["cancelled", "revoked"])
    async def test_stopped_job_leaves_no_processes(self, worker, reason):
        assignment = worker.make_assignment("setsid sleep 300 & sleep 300")
        directory = worker.site.attempts_dir / assignment.ref.file_name
        execution = asyncio.create_task(worker.executor.execute(assignment))
        await wait_until(lambda: get_command_pid(directory))
        assignment.stop_reason = reason
        execution.cancel()
        with pytest.raises(asyncio.CancelledError):
            await execution
        assert worker.list_processes(assignment.ref) == []
        assert json.loads((directory / "exit.json").read_text())["stop_reason"] == reason

    async def test_job_cancelled_repeatedly_during_start_leaves_no_processes(self, worker):
        assignment = worker.make_assignment("sleep 300")
        directory = worker.site.attempts_dir / assignment.ref.file_name
        execution = asyncio.create_task(worker.executor.execute(assignment))
        await wait_until(directory.exists)
        assignment.stop_reason = "cancelled"
        for _ in range(3):
            execution.cancel()
            await asyncio.sleep(0)
        with pytest.raises(asyncio.CancelledError):
            await execution
        assert worker.list_processes(assignment.ref) == []

    @pytest.mark.parametrize(("reason", "script", "reported"), [
        ("revoked", 'echo 7 > "$WARRENER_OUTPUT"; echo done', 7),
        ("cancelled", "echo done", {"exit_code": 0}),
        ("revoked", "echo done; exit 4", FailureCause.EXIT),
    ])  # fmt: skip
    async def test_result_is_reported_if_job_finished_before_cancel(
        self, worker, monkeypatch, reason, script, reported
    ):
        awake = asyncio.Event()

        async def sleeps(_process):
            """Simulate a suspended host, on which the worker does not notice that the job has exited."""
            await awake.wait()

        assignment = worker.make_assignment(f"sleep 0.2; {script}")  # A quick job would leave no `exit.json`.
        with monkeypatch.context() as patch:
            patch.setattr(local, "wait_for_exit", sleeps)
            execution = asyncio.create_task(worker.executor.execute(assignment))
            await wait_until((worker.site.attempts_dir / assignment.ref.file_name / "exit.json").exists)
        assignment.stop_reason = reason
        execution.cancel()
        awake.set()
        if isinstance(reported, FailureCause):
            with pytest.raises(TaskFailedError) as failed:
                await execution
            assert failed.value.cause is reported
        else:
            assert await execution == reported
        assert worker.output["stdout"] == "done\n"

    async def test_result_is_reported_if_job_finished_before_start_returned(self, worker, monkeypatch):
        awake, start = asyncio.Event(), local.LocalTarget.start_listed
        ended = asyncio.Event()

        async def starts_and_sleeps(*given, **more):
            started = await start(*given, **more)

            async def sleep():
                handle = await started
                await worker.target.poll([handle], 60)
                ended.set()
                await awake.wait()
                return handle

            return asyncio.create_task(sleep())

        monkeypatch.setattr(local.LocalTarget, "start_listed", starts_and_sleeps)
        assignment = worker.make_assignment('echo 7 > "$WARRENER_OUTPUT"')
        execution = asyncio.create_task(worker.executor.execute(assignment))
        await ended.wait()
        assignment.stop_reason = "revoked"
        execution.cancel()
        awake.set()
        assert await execution == 7

    async def test_worker_shutdown_leaves_jobs_running(self, worker):
        assignment = worker.make_assignment(f"echo one; {WAIT_FOR_GO}; echo two; exit 6")
        execution = asyncio.create_task(worker.executor.execute(assignment))
        await wait_until(lambda: worker.output["stdout"] == "one\n")
        execution.cancel()
        with pytest.raises(asyncio.CancelledError):
            await execution

        next_instance = worker.restart()
        (left,) = await next_instance.executor.recover()
        assert (left.dispatch, left.token, left.instance_id) == (
            assignment.dispatch,
            assignment.token,
            assignment.instance_id,
        )
        assert left.lease_until_s == pytest.approx(assignment.lease_until_s, abs=0.01)
        left.log = next_instance.log
        joined = asyncio.create_task(next_instance.expect_failure(left))
        (worker.job_dir / "go").touch()
        assert (await joined).exit_code == 6
        assert next_instance.output["stdout"] == "one\ntwo\n"
        await next_instance.executor.clean_up(left.ref)
        assert await next_instance.executor.recover() == []


class TestRecovered:
    async def test_recovery_does_not_overwrite_files_changed_by_job(self, worker):
        await worker.start_and_abandon(f"echo changed > x; touch done; {WAIT_FOR_GO}; cat x", files={"x": "first"})
        await wait_until((worker.job_dir / "done").exists)
        next_instance = worker.restart()
        (left,) = await next_instance.executor.recover()
        left.log = next_instance.log
        (worker.job_dir / "go").touch()
        await next_instance.executor.execute(left)
        assert next_instance.output["stdout"] == "changed\n"

    async def test_job_with_damaged_metadata_is_killed_and_others_continue(self, worker):
        notes = {
            1: lambda note: note,
            2: lambda _: b"",
            3: lambda note: note[:60],
            4: lambda note: note.replace(b'"task_name"', b'"name_of_task"'),
            5: lambda note: note.replace(b'"worker": "job-here"', b'"worker": "job-there"')[:60],
        }
        for attempt, damage in notes.items():
            assignment = worker.make_assignment("sleep 60", attempt=attempt)
            execution = asyncio.create_task(worker.executor.execute(assignment))
            directory = worker.site.attempts_dir / assignment.ref.file_name
            await wait_until(partial(get_command_pid, directory))
            execution.cancel()
            await asyncio.wait({execution})
            spec, begins, note = (directory / "spec").read_bytes().rpartition(b"\0metadata=")
            (directory / "spec").write_bytes(spec + begins + damage(note))
        next_instance = worker.restart()
        [left] = await next_instance.executor.recover()
        assert left.ref.attempt == 1
        assert sorted(started.ref.attempt for started in await next_instance.target.list_jobs()) == [1, 5]
        assert [bool(worker.list_processes(AttemptRef(left.ref.run, 1, attempt))) for attempt in notes] == [
            True,
            False,
            False,
            False,
            True,
        ]
        for started in await next_instance.target.list_jobs():
            await next_instance.target.kill(started, "cancelled")
            await next_instance.target.poll([started], 30)

    async def test_other_worker_at_same_site_does_not_recover_job(self, worker):
        await worker.start_and_abandon("sleep 3")
        assert await worker.restart("job-there").executor.recover() == []

    async def test_job_that_cannot_be_reattached_is_stopped(self, worker):
        worker.write_secret("db", "canary-7261")
        await worker.start_and_abandon("sleep 300", secrets={"P": "secret://db"})
        (worker.secrets / "db").unlink()
        next_instance = worker.restart()
        (left,) = await next_instance.executor.recover()
        assert (await next_instance.expect_failure(left)).cause is FailureCause.REJECTED
        assert worker.list_processes(left.ref) == []

    async def test_job_cancelled_before_reattaching_is_stopped(self, worker):
        await worker.start_and_abandon("sleep 300")
        next_instance = worker.restart()
        (left,) = await next_instance.executor.recover()
        left.log = next_instance.log
        left.stop_reason = "cancelled"
        joining = asyncio.create_task(next_instance.executor.execute(left))
        await asyncio.sleep(0)
        joining.cancel()
        with pytest.raises(asyncio.CancelledError):
            await joining
        assert worker.list_processes(left.ref) == []

    async def test_clean_up_works_without_recovery(self, worker):
        assignment = worker.make_assignment()
        await worker.executor.execute(assignment)
        next_instance = worker.restart()
        await next_instance.executor.clean_up(assignment.ref)
        await next_instance.executor.clean_up(assignment.ref)
        assert await next_instance.target.list_jobs() == []


class TestFullDisk:
    """Whichever write fails, an attempt is never reported as failed while its job is still running."""

    @pytest.fixture
    def full(self, monkeypatch):
        """Provide a function that makes the worker's later writes fail with ENOSPC. The job's writes still work."""

        def raise_disk_full(*_, **__):
            raise OSError(errno.ENOSPC, "No space left on device")

        return lambda: monkeypatch.setattr(attempt_dir, "write_atomically", raise_disk_full)

    async def test_failed_lease_write_during_start_does_not_fail_job(self, worker, full, monkeypatch):
        assignment = worker.make_assignment("sleep 0.3; echo done")
        launch = worker.target._launch

        async def launched(*given):
            await launch(*given)
            assignment.lease_until_s += 10
            full()

        monkeypatch.setattr(worker.target, "_launch", launched)
        assert await worker.executor.execute(assignment) == {"exit_code": 0}
        assert worker.output["stdout"] == "done\n"

    async def test_job_can_be_stopped_on_full_disk(self, worker, full):
        assignment = worker.make_assignment("sleep 300")
        directory = worker.site.attempts_dir / assignment.ref.file_name
        execution = asyncio.create_task(worker.executor.execute(assignment))
        await wait_until(lambda: get_command_pid(directory))
        full()
        assignment.stop_reason = "cancelled"
        execution.cancel()
        with pytest.raises(asyncio.CancelledError):
            await execution
        assert worker.list_processes(assignment.ref) == []

    async def test_failure_to_store_full_log_does_not_fail_job(self, worker, small_disk):
        worker.executor._finisher.full_logs = FullLogStore(small_disk / "printed", lambda: timedelta(minutes=1))
        with capture_logs() as logs:
            assert await worker.executor.execute(worker.make_assignment("seq 1 300000")) == {"exit_code": 0}
        [reported] = [line for line in logs if line["event"] == "cannot save a job's full log"]
        assert "No space left" in reported["error"]
        assert list((small_disk / "printed").iterdir()) == []

    async def test_job_is_stopped_if_reading_its_output_fails(self, worker, monkeypatch):
        assignment = worker.make_assignment("sleep 300")
        directory = worker.site.attempts_dir / assignment.ref.file_name
        execution = asyncio.create_task(worker.executor.execute(assignment))
        await wait_until(lambda: get_command_pid(directory))

        def broken(*_):
            raise OSError(errno.EMFILE, "Too many open files")

        monkeypatch.setattr(LocalOutputReader, "read", broken)
        with pytest.raises(OSError, match="Too many open files"):
            await execution
        assert worker.list_processes(assignment.ref) == []


MODULES = """module() { if [[ $2 = plot* ]]; then export LOADEDMODULES=plot/2 PLOT=1; else echo "no $2" >&2; fi; }"""
"""A fake `module` command. Like the real one at some sites, it always exits with 0."""


async def test_main_before_and_after_commands_run_with_modules_loaded(worker):
    setup = {"init": [MODULES], "modules": ["plot"]}
    parts = {name: {"argv": ["printenv", "PLOT"]} for name in ("before", "after")}
    argv = ["printf", "%s\n", "$(id)", "a b"]
    await worker.executor.execute(worker.make_assignment(argv=argv, setup=setup, **parts))
    assert worker.output["stdout"] == "1\n$(id)\na b\n1\n"


async def test_module_load_failure_fails_job_and_names_module(worker):
    setup = {"init": [MODULES], "modules": ["plot/2", "gromacs/2024"]}
    failed = await worker.expect_failure(worker.make_assignment("echo it runs", setup=setup))
    assert failed.cause is FailureCause.ERROR
    assert (
        str(failed)
        == "the module gromacs/2024 cannot be loaded on this host; check its name with `module avail`\nno gromacs/2024"
    )
    assert worker.output["stdout"] == ""


async def test_host_without_module_command_names_missing_module(worker):
    failed = await worker.expect_failure(worker.make_assignment("echo it runs", setup={"modules": ["gromacs/2024"]}))
    assert str(failed).startswith(("this host has no `module` command", "the module gromacs/2024 cannot be loaded"))


@pytest.mark.parametrize(
    "script", ['mkfifo "o/$X"', 'ln -s "/$X" o/link', f'mkfifo "o/{"a" * 185}$X"'], ids=["pipe", "link", "long name"]
)
async def test_secret_in_file_name_does_not_reach_report(worker, script):
    worker.write_secret("db", "canary-of-the-database")
    assignment = worker.make_assignment(f"mkdir o; {script}", secrets={"X": "secret://db"}, outputs=["o"])
    work = ActiveAttempt(assignment, assignment.ref, 0.0, claimed=True)
    await AttemptRunner(worker.executor).execute(work)
    assert "***" in work.result.message
    assert "canary" not in work.result.message


async def test_job_from_an_ssh_session_does_not_run_bashrc(worker, tmp_path):
    (tmp_path / ".bashrc").write_text("echo bashrc")
    env = {"SSH_CLIENT": "127.0.0.1 1 22", "HOME": str(tmp_path)}
    await worker.executor.execute(worker.make_assignment(argv=["bash", "-uc", ":"], env=env, setup={"init": [":"]}))
    assert worker.output == {"stdout": "", "stderr": ""}
