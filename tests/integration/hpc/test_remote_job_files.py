"""Jobs on a host behind a real SSH server: which transfers happen, and what outages and purges do."""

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

from tests.support.servers.sshd import SshServer
from tests.support.ssh_cluster import Cluster, open_cluster
from tests.support.waiting import wait_until
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.base import MissingContentError
from warrener_plugins.hpc.remote.rpc_channel import RemoteHelperRpcChannel
from warrener_services.job_submission.attempts.follower import LOG_POLL_INTERVAL_S, MAX_REMOTE_POLL_INTERVAL_S

MB, MIB = 1_000_000, 1024 * 1024
DATA = os.urandom(2 * MB)


@pytest.fixture
async def cluster(sshd: SshServer, tmp_path: Path) -> AsyncIterator[Cluster]:
    async with open_cluster(tmp_path, sshd) as cluster:
        (cluster.data / "sample").write_bytes(DATA)
        yield cluster


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Provide a counter of the requests to remote helpers, by method."""
    counter, call = Counter[str](), RemoteHelperRpcChannel.call

    async def count(channel: RemoteHelperRpcChannel, method: str, **params: Any) -> Any:
        counter[method] += 1
        return await call(channel, method, **params)

    monkeypatch.setattr(RemoteHelperRpcChannel, "call", count)
    return counter


async def test_files_stay_on_the_host_until_another_task_needs_them(cluster: Cluster) -> None:
    sample = cluster.data / "sample"
    script = f"head -c 20000000 /dev/urandom > big; sha256sum big > sum; cp {sample} a; tac {sample} > b; cat a a > c"
    await cluster.run(script, outputs=["big", "sum", "a", "b", "c"])
    await cluster.start_worker()
    assert await cluster.run("sha256sum -c sum", inputs=["big", "sum"]) == "big: OK"
    assert cluster.proxy.forwarded_bytes < MB
    await asyncio.gather(*(cluster.run(f"cmp a {sample}", cluster.local, inputs=["a"]) for _ in range(2)))
    await cluster.stage(("c", f"file:{cluster.data}/c"))
    assert (cluster.data / "c").read_bytes() == DATA + DATA
    assert cluster.proxy.forwarded_bytes < MB + 3 * len(DATA)


async def test_source_is_uploaded_once_for_concurrent_jobs(cluster: Cluster, calls: Counter[str]) -> None:
    jobs = [cluster.run("wc -c < sample", directory=str(cluster.data), inputs=["sample"]) for _ in range(4)]
    assert await asyncio.gather(*jobs) == [str(len(DATA))] * 4
    assert calls["write_chunk"] == 2


async def test_git_finds_the_repository_of_an_input_and_none_around_the_job(cluster: Cluster, tmp_path: Path) -> None:
    commit = "git -c user.name=a -c user.email=a@example.org commit -q --allow-empty -m first"
    setup = f"git init -q {tmp_path} && git init -q tool && cd tool && {commit}"
    await asyncio.to_thread(subprocess.run, ["sh", "-c", setup], cwd=cluster.data, check=True)
    script = "git rev-parse || env -i git rev-parse || git -C tool log --format=%s"
    assert await cluster.run(script, directory=str(cluster.data), inputs=["tool"]) == "first"


async def test_transfers_resume_after_disconnects(cluster: Cluster, calls: Counter[str]) -> None:
    (cluster.data / "big").write_bytes(data := os.urandom(12 * MIB))

    async def copy() -> None:
        await cluster.run("cat big big > twice", directory=str(cluster.data), inputs=["big"], outputs=["twice"])
        await cluster.stage(("twice", f"file:{cluster.data}/twice"))

    execution = asyncio.create_task(copy())
    for method in ("write_chunk", "read_chunk"):
        await wait_until(lambda method=method: calls[method] > 5)
        cluster.target._channel.close()
    await execution
    assert (cluster.data / "twice").read_bytes() == data + data
    assert (calls["write_chunk"] <= 13, calls["read_chunk"] <= 25) == (True, True)


@pytest.mark.parametrize(("part", "chunks"), [(DATA[:MIB], 1), (bytes(MIB), 3)], ids=["intact", "damaged"])
async def test_upload_of_an_earlier_worker_is_continued(
    cluster: Cluster, calls: Counter[str], part: bytes, chunks: int
) -> None:
    (incoming := cluster.root / "store/default/incoming").mkdir(parents=True)
    (incoming / f"{sha256(DATA).hexdigest()}.part").write_bytes(part)
    await cluster.run(f"cmp sample {cluster.data}/../data/sample", directory=str(cluster.data), inputs=["sample"])
    assert calls["write_chunk"] == chunks


async def test_lost_content_is_missing_but_an_absent_worker_is_awaited(cluster: Cluster) -> None:
    script = f"cp {cluster.data}/sample x"
    for damage in (lambda path: path.write_bytes(bytes(len(DATA))), Path.unlink):
        for executor in (cluster.remote, cluster.local):
            await cluster.run(script, outputs=["x"])
            cluster.list_stored_files()[0].chmod(0o600)
            damage(cluster.list_stored_files()[0])
            with pytest.raises(MissingContentError) as raised:
                await cluster.run("true", executor, inputs=["x"])
            assert raised.value.tasks == [cluster.layers.pop().task]
    await cluster.run(script, outputs=["x"])
    await cluster.worker.aclose()
    task = cluster.make_task("wc -c < x", inputs=["x"])
    execution = asyncio.create_task(cluster.execute(task, cluster.local))
    await wait_until(lambda: task.progress and task.progress.message == "waiting for the job worker of 127.0.0.1")
    await cluster.start_worker()
    assert await execution == str(len(DATA))


async def test_jobs_on_both_hosts_wait_during_an_outage(cluster: Cluster, sshd: SshServer) -> None:
    await cluster.run(f"cp {cluster.data}/sample x", outputs=["x"])
    there, here = (cluster.make_task("wc -c < x", inputs=["x"]) for _ in range(2))
    sshd.drop_connections()
    executions = asyncio.gather(cluster.execute(there), cluster.execute(here, cluster.local))
    try:
        await wait_until(lambda: there.progress and there.progress.is_target_down)
        await wait_until(lambda: here.progress and here.progress.is_waiting and not here.progress.is_target_down)
    finally:
        sshd.start()
    assert await executions == [str(len(DATA))] * 2


async def test_job_does_not_start_after_a_purge_of_an_input(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    await cluster.run("mkdir d; touch d/a d/b", outputs=["d"])
    start = cluster.target.start

    async def purge_and_start(*args: Any, **fields: Any) -> Any:
        next(cluster.root.glob("work/*/files/d/b")).unlink()
        return await start(*args, **fields)

    monkeypatch.setattr(cluster.target, "start", purge_and_start)
    with pytest.raises(TaskFailedError, match="was not started, because its host lost some of its inputs") as raised:
        await cluster.run(f"touch {cluster.data}/ran", inputs=["d"])
    assert (raised.value.cause, (cluster.data / "ran").exists()) == (FailureCause.LOST, False)


async def test_result_is_discarded_after_a_purge_while_the_job_ran(cluster: Cluster) -> None:
    await cluster.run("mkdir d; touch d/a; touch -d 2020-01-01 d/old", outputs=["d"])
    assert await cluster.run("rm d/old; ls d | tee list", inputs=["d"], outputs=["list"]) == "a"
    with pytest.raises(TaskFailedError, match=r"a purge .* has deleted the job's input d/old") as raised:
        await cluster.run(f"find {cluster.root}/work -mtime +30 -delete; ls d > list", inputs=["d"], outputs=["list"])
    assert raised.value.cause is FailureCause.LOST


async def test_job_waits_for_disk_space_and_reports_it(cluster: Cluster, small_disk: Path) -> None:
    subprocess.run(["mount", "-o", "remount,size=8m", small_disk], check=True)
    await cluster.start_worker(target=f"ssh://{cluster.address}{small_disk}")
    (small_disk / "of others").write_bytes(bytes(5 * MIB))
    (cluster.data / "huge").write_bytes(bytes(9 * MIB))
    task = cluster.make_task("wc -c < sample", directory=str(cluster.data), inputs=["sample"])
    execution = asyncio.create_task(cluster.execute(task))
    await wait_until(lambda: task.progress and "waiting for disk space" in task.progress.message)
    (small_disk / "of others").unlink()
    assert await execution == str(len(DATA))
    with pytest.raises(TaskFailedError, match=r"a file of 9 MiB does not fit .* of 8 MiB are free"):
        await cluster.run("true", directory=str(cluster.data), inputs=["huge"])
    await cluster.worker.aclose()


async def test_staging_from_and_to_the_job_host_stays_there(cluster: Cluster, tmp_path: Path) -> None:
    (cluster.data / "in").mkdir()
    (cluster.data / "in/a b").write_bytes(DATA[::-1])
    staged = await cluster.stage((f"{cluster.url}/sample", "sample"), (f"{cluster.url}/in/", "in/"))
    assert staged["files"][0]["sha256"] == sha256(DATA).hexdigest()
    (cluster.data / "sample").write_text("edited after staging")
    await cluster.run("cat sample in/* > out/both", inputs=["sample", "in"], outputs=["out/both"])
    await cluster.run("echo here > out/local", cluster.local, inputs=[f"{cluster.data}/sample"], outputs=["out/local"])
    await cluster.stage(("out/both", f"{cluster.url}/both"), ("out/", f"{cluster.url}/out/"))
    assert (cluster.data / "both").read_bytes() == (cluster.data / "out/both").read_bytes() == DATA + DATA[::-1]
    assert (cluster.data / "out/local").read_text() == "here\n"
    assert cluster.proxy.forwarded_bytes < MB

    (tmp_path / "private").write_bytes(DATA)
    (cluster.data / "link").symlink_to(tmp_path / "private")
    for copy in [(f"{cluster.url}/link", "x"), ("out/both", f"{cluster.url}-other/x")]:
        with pytest.raises(TaskFailedError, match="outside"):
            await cluster.stage(copy)


async def test_absolute_inputs_are_checked_on_the_job_host(cluster: Cluster, tmp_path: Path) -> None:
    await cluster.start_worker(stage_roots=())  # The worker itself may read nothing.
    sample = str(cluster.data / "sample")
    assert await cluster.run(f"wc -c < {sample}", inputs=[sample]) == str(len(DATA))
    assert cluster.proxy.forwarded_bytes < MB
    (cluster.data / "link").symlink_to("/etc/passwd")
    for name, message in [
        (f"{sample}s", r"does not exist on 127\.0\.0\.1; did you mean"),
        (f"{cluster.data}/l*", "outside the directories .* WARRENER_STAGE_SFTP"),
        (f"{tmp_path}/missing", "outside the directories"),
        (sample, "changed while the job ran"),
    ]:
        with pytest.raises(TaskFailedError, match=message):
            await cluster.run(f"echo >> {sample}", inputs=[name])


async def test_program_on_the_hosts_search_path_is_an_input(cluster: Cluster, calls: Counter[str]) -> None:
    digests = []
    for version in ("1", "2", "1"):
        (tool := cluster.data / "own-tool").write_text(f"#!/bin/sh\necho {version}")
        tool.chmod(0o755)
        task = cluster.make_task("own-tool", setup={"init": [f"echo Welcome >&2; PATH={cluster.data}:$PATH"]})
        assert await cluster.execute(task) == version
        digests.append(task.files and task.files.input_digest)
    assert digests[0] == digests[2] != digests[1]
    assert calls["hash_programs"] == 3


async def test_job_cannot_work_in_the_project_directory(cluster: Cluster) -> None:
    with pytest.raises(TaskFailedError, match=r"`workdir: project`, but its target 127\.0\.0\.1 has its own"):
        await cluster.run("true", directory=str(cluster.data), workdir="project")


@pytest.mark.slow
@pytest.mark.timeout(900)
async def test_list_of_files_may_be_longer_than_a_frame(cluster: Cluster) -> None:
    """Set `TEST_FILE_COUNT` to try more files."""
    count = int(os.environ.get("TEST_FILE_COUNT", "15000"))
    await cluster.run(f"mkdir d; seq {count} | split -l 1 -a 5 - d/{'x' * 200}", outputs=["d"])
    for executor in (cluster.remote, cluster.local):
        assert await cluster.run("find d -type f -exec cat {} + | sort -u | wc -l", executor, inputs=["d"]) == str(
            count
        )


async def test_helper_is_restored_after_a_purge(cluster: Cluster) -> None:
    await cluster.remote.recover()
    shutil.rmtree(cluster.root / "bin")
    assert await cluster.run("echo started") == "started"
    next(cluster.root.glob("bin/*/warrener/runner/job.py")).write_text("raise SystemExit(3)")
    cluster.target.close()
    assert await cluster.run("echo again") == "again"


async def test_job_resumes_from_remote_checkpoint(cluster: Cluster) -> None:
    script = 'cd "$WARRENER_CHECKPOINT"; [ -z "$WARRENER_RESUME" ] || exec cat state; echo half > state; exit 85'
    with pytest.raises(TaskFailedError):
        await cluster.run(script, checkpoint={"exit": 85}, n=1)
    assert await cluster.run(script, checkpoint={"exit": 85}, n=1, attempt=2) == "half"


@pytest.mark.parametrize("query", ["read", "read_result", "collect"])
async def test_job_survives_host_outage_while_its_output_is_read(
    sshd: SshServer, cluster: Cluster, query: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    call = RemoteHelperRpcChannel.call

    async def drop(channel: RemoteHelperRpcChannel, method: str, **params: Any) -> Any:
        if method == query:
            monkeypatch.setattr(RemoteHelperRpcChannel, "call", call)
            sshd.drop_connections()
        return await call(channel, method, **params)

    monkeypatch.setattr(RemoteHelperRpcChannel, "call", drop)
    task = cluster.make_task('echo last; echo 7 > "$WARRENER_OUTPUT"')
    execution = asyncio.create_task(cluster.remote.execute(task))
    try:
        await wait_until(lambda: execution.done() or (task.progress and task.progress.is_waiting))
    finally:
        sshd.start()
    assert (await execution, cluster.output[1]) == (7, "last\n")


async def test_output_readers_do_not_occupy_threads_needed_to_reconnect(
    sshd: SshServer, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    call = RemoteHelperRpcChannel.call

    async def cut(channel: RemoteHelperRpcChannel, method: str, **params: Any) -> Any:
        answer = await call(channel, method, **params)
        if method == "skip_to_tail":  # The same thread then calls `read`.
            monkeypatch.setattr(RemoteHelperRpcChannel, "call", call)
            sshd.drop_connections()
            sshd.start()
            await wait_until(lambda: channel.is_closed)
        return answer

    monkeypatch.setattr(RemoteHelperRpcChannel, "call", cut)
    assert await asyncio.wait_for(cluster.run("echo done"), 45) == "done"


async def test_polls_of_a_silent_job_slow_down_until_it_prints(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    timeouts, wait = list[float](), asyncio.wait

    async def record(futures: Any, **options: Any) -> Any:
        if options.get("timeout") and asyncio.current_task() is job:
            timeouts.append(options["timeout"])
            options["timeout"] = 0.01
        return await wait(futures, **options)

    monkeypatch.setattr(asyncio, "wait", record)
    script = f"for f in print end; do until [ -e {cluster.data}/$f ]; do sleep 0.1; done; echo $f; done"
    job = asyncio.create_task(cluster.run(script))
    try:
        await wait_until(lambda: MAX_REMOTE_POLL_INTERVAL_S in timeouts)
        timeouts.clear()
        (cluster.data / "print").touch()
        await wait_until(lambda: LOG_POLL_INTERVAL_S in timeouts)
    finally:
        (cluster.data / "print").touch()
        (cluster.data / "end").touch()
        await job
