"""Files of jobs on a host behind a real SSH server: which transfers happen, and which are avoided."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from collections import Counter
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.servers.sshd import SshServer
from tests.support.ssh import close_hosts, get_shared_sshd, make_remote_target
from tests.support.waiting import wait_until
from warrener.core.errors import TaskFailedError
from warrener.core.ids import WorkerName
from warrener.fs.site_layout import SiteLayout
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_plugins.hpc.remote.rpc_channel import RemoteHelperRpcChannel
from warrener_services.job_submission.executor import JobExecutor
from warrener_services.job_submission.file_stager import JobFileStager

MIB = 1024 * 1024


def make_worker(directory: Path, root: Path, **params: Any) -> JobExecutorHarness:
    """Return a new worker instance whose jobs run over SSH, under this root directory."""
    server, there = get_shared_sshd(), SiteLayout("there", root)
    target = make_remote_target(server.client, server.port, {"root": str(root), "batch_system": "", **params})
    worker = JobExecutorHarness(directory, target=target)
    worker.run_dir.mkdir(parents=True, exist_ok=True)
    worker.executor = JobExecutor(
        target,
        worker.secrets,
        site=worker.site,
        worker=WorkerName("job-here"),
        stager=JobFileStager(target, worker.site, there, access=worker.access),
    )
    return worker


@pytest.fixture
async def worker(sshd: SshServer, tmp_path: Path) -> AsyncIterator[JobExecutorHarness]:
    yield make_worker(tmp_path, tmp_path / "there")
    await close_hosts()


@pytest.fixture
def transferred(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Provide a counter of the file chunks that are uploaded ("write") and downloaded ("fetch")."""
    count, make_request = Counter[str](), RemoteHelperRpcChannel.call

    async def counted(channel: RemoteHelperRpcChannel, method: str, **params: Any) -> Any:
        if method in ("write", "fetch"):
            count[method] += 1
        return await make_request(channel, method, **params)

    monkeypatch.setattr(RemoteHelperRpcChannel, "call", counted)
    return count


async def test_input_is_uploaded_once_for_concurrent_jobs(
    worker: JobExecutorHarness, transferred: Counter[str]
) -> None:
    (worker.run_dir / "data").write_bytes(os.urandom(3 * MIB))
    jobs = [
        worker.make_assignment(
            f"tail -c 5 data > end-{n}; echo >> data", attempt=1, inputs=["data"], outputs=[f"end-{n}"]
        )
        for n in range(8)
    ]
    for n, job in enumerate(jobs):
        job.dispatch = job.dispatch.model_copy(update={"n": n})
    await asyncio.gather(*map(worker.executor.execute, jobs))
    assert transferred == {"write": 3, "fetch": 8}
    assert {path.read_bytes() for path in worker.run_dir.glob("end-*")} == {(worker.run_dir / "data").read_bytes()[-5:]}


async def test_output_stays_cached_on_host_for_next_job(worker: JobExecutorHarness, transferred: Counter[str]) -> None:
    first = worker.make_assignment(f"head -c {2 * MIB} /dev/urandom > big", outputs=["big"])
    await worker.executor.execute(first)
    await worker.executor.clean_up(first.ref)
    assert transferred == {"fetch": 2}
    (worker.run_dir / "big").rename(worker.run_dir / "renamed")
    await worker.executor.execute(worker.make_assignment("true", attempt=2, inputs=["renamed"], outputs=["renamed"]))
    assert transferred == {"fetch": 2}


async def test_corrupted_cached_input_is_uploaded_again(worker: JobExecutorHarness, transferred: Counter[str]) -> None:
    (worker.run_dir / "data").write_text("right")
    for attempt in (1, 2):
        job = worker.make_assignment("cat data", attempt=attempt, inputs=["data"])
        await worker.executor.execute(job)
        for stored in (worker.directory / "there/inputs").iterdir():
            stored.write_text("wrong")
    assert worker.output["stdout"] == "rightright"
    assert transferred == {"write": 2}


async def test_transfer_resumes_after_disconnect(worker: JobExecutorHarness, transferred: Counter[str]) -> None:
    data = os.urandom(20 * MIB)
    (worker.run_dir / "data").write_bytes(data)
    job = worker.make_assignment("cat data data > twice", inputs=["data"], outputs=["twice"])
    execution = asyncio.create_task(worker.executor.execute(job))
    for direction in ("write", "fetch"):
        await wait_until(lambda direction=direction: transferred[direction] > 3)
        worker.target._channel.close()
    await execution
    assert (worker.run_dir / "twice").read_bytes() == data + data
    assert transferred["write"] < 25


@pytest.mark.parametrize("query", ["read", "read_progress", "skip_to_tail", "read_result"])
async def test_job_survives_host_outage_while_its_output_is_read(
    sshd: SshServer, worker: JobExecutorHarness, query: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    server, make_request = sshd, RemoteHelperRpcChannel.call

    async def dropping(channel: RemoteHelperRpcChannel, method: str, **params: Any) -> Any:
        if method == query:
            monkeypatch.setattr(RemoteHelperRpcChannel, "call", make_request)
            server.drop_connections()
        return await make_request(channel, method, **params)

    monkeypatch.setattr(RemoteHelperRpcChannel, "call", dropping)
    job = worker.make_assignment('echo half > "$WARRENER_PROGRESS"; sleep 0.5; echo last; echo 7 > "$WARRENER_OUTPUT"')
    execution = asyncio.create_task(worker.executor.execute(job))
    try:
        await wait_until(
            lambda: execution.done() or (job.progress and "has been unreachable since" in job.progress.message)
        )
        counts_from_s = job.timeout_start_s
    finally:
        server.start()
    assert await execution == 7
    assert (worker.output["stdout"], job.progress.message, counts_from_s) == ("last\n", "half", float("inf"))


async def test_job_reports_target_down_until_it_starts(
    sshd: SshServer, worker: JobExecutorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener_plugins.hpc.remote.target._RETRY_DELAY_S", 0.1)
    server, job = sshd, worker.make_assignment("true")
    server.drop_connections()
    execution = asyncio.create_task(worker.executor.execute(job))
    try:
        await wait_until(lambda: job.progress and job.progress.is_target_down)
    finally:
        server.start()
    await execution
    assert not job.progress.is_target_down


async def test_cached_input_is_reused_by_other_run(worker: JobExecutorHarness, transferred: Counter[str]) -> None:
    for run in ("000000000000000a", "000000000000000b"):
        job = worker.make_assignment(f"cat {run}", inputs=[run])
        job.dispatch = job.dispatch.model_copy(update={"run": run})
        worker.site.get_run_dir(run).mkdir()
        (worker.site.get_run_dir(run) / run).write_text("same")
        await worker.executor.execute(job)
        await worker.executor.clean_up(job.ref)
    assert (worker.output["stdout"], transferred) == ("samesame", {"write": 1})


@pytest.mark.parametrize("is_damaged", [False, True])
async def test_restarted_worker_resumes_partial_upload(
    worker: JobExecutorHarness, transferred: Counter[str], is_damaged: bool
) -> None:
    data, there = os.urandom(4 * MIB), worker.directory / "there"
    (worker.run_dir / "data").write_bytes(data)

    def die(message: str) -> None:
        if message == "uploading inputs: 3 MiB of 4 MiB":
            raise InterruptedError

    first = worker.make_assignment(inputs=["data"])
    with pytest.raises(TaskFailedError):
        await JobFileStager(worker.target, worker.site, SiteLayout("there", there)).stage_inputs(
            first.dispatch, first.parse_spec(JobSpec), die
        )
    if is_damaged:
        next(there.glob("inputs/.*.part")).write_bytes(bytes(3 * MIB))
    transferred.clear()
    again = make_worker(worker.directory, there)
    await again.executor.execute(again.make_assignment("sha256sum data", attempt=2, inputs=["data"]))
    assert again.output["stdout"].startswith(sha256(data).hexdigest())
    assert transferred == {"write": 5 if is_damaged else 1}


async def test_job_waits_for_disk_space_and_reports_it(worker: JobExecutorHarness, small_disk: Path) -> None:
    subprocess.run(["mount", "-o", "remount,size=8m", small_disk], check=True)
    tight = make_worker(worker.directory, small_disk)
    (small_disk / "of others").write_bytes(bytes(4 * MIB))
    (tight.run_dir / "data").write_bytes(os.urandom(2 * MIB))
    (tight.run_dir / "huge").write_bytes(bytes(5 * MIB))
    job = tight.make_assignment("wc -c < data", inputs=["data"])
    execution = asyncio.create_task(tight.executor.execute(job))
    await wait_until(lambda: job.progress and "free at the target, 4 MiB needed" in job.progress.message)
    (small_disk / "of others").unlink()
    await execution
    assert (tight.output["stdout"], job.progress.message) == (f"{2 * MIB}\n", "")
    never = tight.make_assignment(attempt=2, inputs=["huge"])
    assert "their copies need 10 MiB, but the disk's total size is 8 MiB" in str(await tight.expect_failure(never))
    for one in (job, never):
        await tight.executor.clean_up(one.ref)
    assert not list(small_disk.glob("work/*"))


async def test_deleted_or_modified_remote_modules_are_uploaded_again(worker: JobExecutorHarness) -> None:
    await worker.target.list_jobs()
    (program,) = (worker.directory / "there/bin").iterdir()
    (program / "warrener/core/ids.py").unlink()
    (program / "warrener/targets/runner.py").write_text("raise SystemExit(3)")
    worker.target.close()
    assert await asyncio.wait_for(worker.executor.execute(worker.make_assignment()), 60) == {"exit_code": 0}


async def test_output_readers_do_not_occupy_threads_needed_to_reconnect(
    sshd: SshServer, worker: JobExecutorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    server, make_request = sshd, RemoteHelperRpcChannel.call

    async def cutting(channel: RemoteHelperRpcChannel, method: str, **params: Any) -> Any:
        answer = await make_request(channel, method, **params)
        if method == "skip_to_tail":  # The same thread then calls `read`.
            monkeypatch.setattr(RemoteHelperRpcChannel, "call", make_request)
            server.drop_connections()
            server.start()
            await wait_until(lambda: channel.is_closed)
        return answer

    monkeypatch.setattr(RemoteHelperRpcChannel, "call", cutting)
    assert await asyncio.wait_for(worker.executor.execute(worker.make_assignment()), 45) == {"exit_code": 0}


async def test_all_inputs_are_staged_even_if_work_directory_is_removed_meanwhile(worker: JobExecutorHarness) -> None:
    there = SiteLayout("there", worker.directory / "there")
    stager, (first, second) = (
        JobFileStager(worker.target, worker.site, there),
        (worker.make_assignment(attempt=n) for n in (1, 2)),
    )
    for name in ("cached", "new"):
        (worker.run_dir / name).write_text(name)
    await stager.stage_inputs(first.dispatch, JobSpec(argv=["true"], inputs=["cached"]))
    directory = stager.get_work_dir(second.ref)
    await stager.stage_inputs(
        second.dispatch, JobSpec(argv=["true"], inputs=["cached", "new"]), lambda _: shutil.rmtree(directory.parent)
    )
    assert sorted(path.name for path in directory.iterdir()) == ["cached", "new"]


async def test_job_resumes_from_remote_checkpoint(worker: JobExecutorHarness) -> None:
    script = 'cd "$WARRENER_CHECKPOINT"; [ -z "$WARRENER_RESUME" ] || exec cat state; echo half > state; exit 85'
    assert (await worker.expect_failure(worker.make_assignment(script, checkpoint={"exit": 85}))).exit_code == 85
    await worker.executor.execute(worker.make_assignment(script, checkpoint={"exit": 85}, attempt=2))
    assert worker.output["stdout"] == "half\n"


async def test_fresh_start_sees_no_checkpoint_and_old_one_is_removed(worker: JobExecutorHarness) -> None:
    script = 'cd "$WARRENER_CHECKPOINT"; echo "resume=${WARRENER_RESUME:-}" $(ls -A . ..); echo old > state'
    await worker.executor.execute(worker.make_assignment(script, checkpoint={"exit": 85}))
    worker.output["stdout"] = ""
    await worker.executor.execute(worker.make_assignment(script, checkpoint={"exit": 85}, attempt=2, first_attempt=2))
    assert worker.output["stdout"] == "resume= .: ..: 2\n"


async def test_remote_jobs_get_source_files(worker: JobExecutorHarness, tmp_path: Path) -> None:
    (project := tmp_path / "project").mkdir()
    (project / "words").write_text("words ")
    jobs = [("declared", {"inputs": ["words"]}), ("undeclared", {}), ("edited", {})]
    for attempt, (text, files) in enumerate(jobs, 1):
        (project / "show.sh").write_text(f"cat words; echo {text}")
        await worker.executor.execute(
            worker.make_assignment("sh show.sh", attempt=attempt, directory=str(project), **files)
        )
    assert worker.output["stdout"] == "words declared\nwords undeclared\nwords edited\n"
