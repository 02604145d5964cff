"""Files that stay on the SSH host of their jobs. A proxy in front of a real SSH server counts the bytes."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from hashlib import sha256
from itertools import chain, count
from pathlib import Path
from typing import Any

import pytest

from tests.integration.test_function_jobs import call
from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.servers.proxy import FaultyProxy
from tests.support.servers.sshd import SshServer
from tests.support.ssh import make_ssh_settings
from tests.support.waiting import wait_until
from warrener.core.errors import TaskFailedError
from warrener.fs.job_files import compute_fingerprint
from warrener.fs.remote_files import download_remote_files, iter_remote_links
from warrener.fs.site_layout import SiteLayout
from warrener.maintenance.site_cleanup import list_run_entries
from warrener.transfers.registry import TransferRegistry
from warrener.worker.targets import create_provider
from warrener_plugins.hpc.remote.run_dir_server import RunDirectoryRpcHandler
from warrener_services.data_staging.executor import StageExecutor
from warrener_services.job_submission.executor import LOG_POLL_INTERVAL_S, MAX_REMOTE_POLL_INTERVAL_S
from warrener_services.job_submission.factory import open_executor

MB = 1_000_000
DATA = os.urandom(2 * MB)


class Cluster:
    """A local job worker, a staging worker, and a job worker for an SSH host, which all share one site."""

    def __init__(self, directory: Path, sshd: SshServer, proxy: FaultyProxy) -> None:
        self.proxy, self.root, self.data = proxy, directory / "there", directory / "data"
        self.data.mkdir()
        (self.data / "sample").write_bytes(DATA)
        known = shutil.copytree(sshd.client, directory / "ssh") / "known_hosts"
        known.write_text(known.read_text().replace(f":{sshd.port} ", f":{proxy.port} "))
        self.local, self.remote = JobExecutorHarness(directory), JobExecutorHarness(directory)
        self.run_dir, host = self.local.run_dir, f"127.0.0.1:{proxy.port}"
        self.url = f"sftp://{host}{self.data}"
        self.settings = make_ssh_settings(
            directory / "state", ssh=known.parent, target=f"ssh://{host}{self.root}", site_root=self.local.site.root,
            stage_sftp=[f"{host}{self.data}"], stage_roots=[self.data], input_cache_size=1000,
        )  # fmt: skip
        self.worker, self._numbers = AsyncExitStack(), count(1000)

    async def start_worker(self) -> None:
        provider = await self.worker.enter_async_context(create_provider(self.settings))
        self.remote.executor = await self.worker.enter_async_context(
            open_executor(provider, await provider.create_target())
        )

    async def run(self, script: str, *, is_local: bool = False, n: int = 0, **fields: Any) -> str:
        """Run a job, and return what it has printed."""
        worker = self.local if is_local else self.remote
        job, worker.output["stdout"] = worker.make_assignment(script, **fields), ""
        job.dispatch = job.dispatch.model_copy(update={"n": n or next(self._numbers)})
        try:
            await worker.executor.execute(job)
        finally:
            await worker.executor.clean_up(job.ref)
        return worker.output["stdout"].strip()

    async def stage(self, *copies: tuple[str, str], **body: Any) -> Any:
        task = self.local.make_assignment()
        body = body or {"items": [{"from": source, "to": to} for source, to in copies]}
        task.dispatch = task.dispatch.model_copy(update={"n": next(self._numbers), "body": body})
        async with TransferRegistry(self.settings) as transfers:
            return await StageExecutor(transfers).execute(task)

    def list_links(self) -> list[str]:
        return sorted(name for name, _ in iter_remote_links(self.run_dir, ["."]))

    def list_remote_files(self) -> list[Path]:
        return [Path(top, name) for top, _, names in os.walk(self.root / "remote-files") for name in names]


@pytest.fixture
async def cluster(sshd: SshServer, tmp_path: Path) -> AsyncIterator[Cluster]:
    async with FaultyProxy(sshd.port) as proxy:
        cluster = Cluster(tmp_path, sshd, proxy)
        async with cluster.worker:
            await cluster.start_worker()
            yield cluster


async def test_file_between_two_jobs_is_neither_transferred_nor_copied_nor_evicted(cluster: Cluster) -> None:
    script = "mkdir d; head -c 20000000 /dev/urandom > d/big; sha256sum d/big > d/sum; stat -c %i d/big"
    inode = await cluster.run(script, outputs=["d"])
    assert cluster.list_links() == ["d/big"]
    for mode in ("rb", "ab"):
        with pytest.raises(FileNotFoundError):
            (cluster.run_dir / "d/big").open(mode)
    for directory, name in chain(*list_run_entries(SiteLayout("", cluster.root)).values()):
        shutil.rmtree(directory / name)
    await cluster.worker.aclose()
    await cluster.start_worker()
    seen = await cluster.run("sha256sum --quiet -c d/sum && stat -c %i d/big", inputs=["d/*"])
    clone = ["cp", "--reflink=always", cluster.data / "sample", cluster.data / "clone"]
    is_cloned = subprocess.run(clone, capture_output=True, check=False).returncode == 0
    assert is_cloned or seen == inode
    assert cluster.proxy.forwarded_bytes < MB

    await cluster.run("echo x >> d/big", inputs=["d/big"], outputs=["d/big"], n=7)
    assert await cluster.run("wc -c < d/big", inputs=["d/big"], outputs=["d/big"], n=7, attempt=2) == "20000000"
    if not is_cloned:
        with pytest.raises(TaskFailedError, match="the input d/big changed while the job ran"):
            await cluster.run("mv d/big mine; echo x 1<> mine", inputs=["d/big"])
        with pytest.raises(TaskFailedError, match="deleted or modified there"):
            await cluster.run("true", inputs=["d/big"])


async def test_each_local_reader_downloads_only_what_it_needs(cluster: Cluster) -> None:
    sample, names = cluster.data / "sample", ["job", "published", "staged", "url", "site", "undeclared"]
    script = f"for f in {' '.join(names)}; do mkdir $f; cp {sample} $f/x; done; chmod 751 job/x; ln -s published latest"
    await cluster.run(script, outputs=[*names, "latest"], n=1)
    fingerprint, sent = compute_fingerprint(cluster.run_dir, "job"), cluster.proxy.forwarded_bytes
    readers = [
        lambda: asyncio.gather(
            *(cluster.run(f"test -x job/x && cmp job/x {sample}", is_local=True, inputs=["job"]) for _ in "ab")
        ),
        lambda: cluster.stage(publish={"to": str(cluster.data), "files": ["latest/*"]}),
        lambda: cluster.stage(("staged/", f"file:{cluster.data}/staged/")),
        lambda: cluster.stage((f"file:{cluster.run_dir}/url/x", "copy")),
        lambda: RunDirectoryRpcHandler(cluster.local.site).step(
            "prepare", [cluster.run_dir.name, 2, 1], "default", [["site"], 1]
        ),
        lambda: cluster.run(f"cmp undeclared/x {sample}", is_local=True),
    ]
    for done, read in enumerate(readers, 1):
        await read()
        assert cluster.list_links() == sorted(f"{name}/x" for name in names[done:])
    assert (cluster.data / "latest/x").read_bytes() == (cluster.data / "staged/x").read_bytes() == DATA
    assert cluster.proxy.forwarded_bytes - sent < 1.05 * len(names) * len(DATA)
    assert compute_fingerprint(cluster.run_dir, "job") == fingerprint
    await cluster.run("touch other", outputs=["other"], n=1, attempt=2)
    assert not (cluster.run_dir / "job").exists()
    shutil.rmtree(cluster.run_dir)
    await wait_until(lambda: not cluster.list_remote_files())


async def test_lost_file_is_an_error_until_its_task_is_rerun(cluster: Cluster) -> None:
    script = f"cp {cluster.data}/sample x"
    await cluster.run(script, outputs=["x"], n=1)
    cluster.list_remote_files()[0].touch()  # Users do this to prevent a purge.
    await cluster.run(f"cmp x {cluster.data}/sample", inputs=["x"])
    for damage in (lambda path: path.write_bytes(bytes(len(DATA))), Path.unlink):
        damage(cluster.list_remote_files()[0])
        for is_local in (False, True):
            with pytest.raises(TaskFailedError, match=r"x was kept on 127\.0\.0\.1, but .* purge .* rerun the task"):
                await cluster.run("true", inputs=["x"], is_local=is_local)
    await cluster.run(script, outputs=["x"], n=1, attempt=2)

    await cluster.worker.aclose()
    messages = list[str]()
    download = asyncio.create_task(download_remote_files(cluster.local.site, cluster.run_dir, ["x"], messages.append))
    await wait_until(lambda: "waiting for the job worker of 127.0.0.1" in str(messages))
    await cluster.start_worker()
    await download
    assert (cluster.run_dir / "x").read_bytes() == DATA


async def test_staging_from_and_to_the_job_host_stays_there(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (cluster.data / "in").mkdir()
    (cluster.data / "in/a b").write_bytes(DATA[::-1])
    await cluster.run("true")
    staged = await cluster.stage((f"{cluster.url}/sample", "sample"), (f"{cluster.url}/in/", "in/"))
    assert staged["files"][0]["sha256"] == sha256(DATA).hexdigest()
    (cluster.data / "sample").write_text("edited after staging")
    await cluster.run("cat sample in/* > out/both", inputs=["sample", "in"], outputs=["out/both"])
    await cluster.stage(("out/both", f"{cluster.url}/both"))
    monkeypatch.setattr("asyncssh.SFTPClient.supports_remote_copy", False)  # As with OpenSSH 8.
    await cluster.stage(("out/", f"{cluster.url}/out/"))
    assert (cluster.data / "both").read_bytes() == (cluster.data / "out/both").read_bytes() == DATA + DATA[::-1]
    assert cluster.proxy.forwarded_bytes < MB

    (tmp_path / "private").write_bytes(DATA)
    (cluster.data / "link").symlink_to(tmp_path / "private")
    for copy in [(f"{cluster.url}/link", "x"), ("out/both", f"{cluster.url}-other/x")]:
        with pytest.raises(TaskFailedError, match="outside"):
            await cluster.stage(copy)


async def test_absolute_inputs_are_checked_on_the_job_host(cluster: Cluster, tmp_path: Path) -> None:
    await cluster.worker.aclose()
    cluster.settings = cluster.settings.model_copy(update={"stage_roots": ()})  # The worker itself may read nothing.
    await cluster.start_worker()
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
    error = await cluster.remote.expect_failure(job := cluster.remote.make_assignment("cat /etc/passwd > /dev/full"))
    assert "'No space left on device'" in job.failure_note, error


async def test_values_of_functions_stay_until_a_local_function_needs_them(cluster: Cluster) -> None:
    value = {"$type": "result", "value": await call(cluster.remote, "blobs")}
    assert await call(cluster.remote, "measure", {"blobs": value}) == 4 * MB
    assert cluster.proxy.forwarded_bytes < MB
    assert await call(cluster.local, "measure", {"blobs": value}) == 4 * MB


@pytest.mark.parametrize("is_local", [True, False])
async def test_update_in_place_is_applied_once_if_another_worker_repeats_it(cluster: Cluster, is_local: bool) -> None:
    await cluster.run(f"cp {cluster.data}/sample count", outputs=["count"])
    worker, files = cluster.local if is_local else cluster.remote, {"inputs": ["count"], "outputs": ["count"]}
    # A worker that dies after moving the output neither reports the attempt nor cleans up.
    await worker.executor.execute(worker.make_assignment("echo x >> count", **files))
    await download_remote_files(cluster.local.site, cluster.run_dir, ["count"])
    cluster.local = cluster.local.restart("another")
    await cluster.run("echo x >> count", is_local=True, n=1, attempt=2, **files)
    assert (cluster.run_dir / "count").read_bytes() == DATA + b"x\n"


async def test_staging_onto_a_full_disk_quotes_the_error(cluster: Cluster, small_disk: Path) -> None:
    await cluster.run("true")
    (cluster.root / "remote-files").symlink_to(small_disk)
    with pytest.raises(TaskFailedError, match="No space left on device; delete files there"):
        await cluster.stage((f"{cluster.url}/sample", "sample"))
    assert not cluster.list_links()
    await cluster.run(f"cp {cluster.data}/sample x", outputs=["x"])
    assert (cluster.run_dir / "x").read_bytes() == DATA


async def test_job_starts_after_a_purge_of_the_connected_helper(cluster: Cluster) -> None:
    await cluster.remote.executor.recover()
    shutil.rmtree(cluster.root / "bin")
    assert await cluster.run("echo started") == "started"


async def test_jobs_without_declared_files_share_the_run_directory_across_hosts(cluster: Cluster) -> None:
    sample = cluster.data / "sample"
    await cluster.run("echo b > b.txt; mkdir empty d; touch d/x; ln -s b.txt link", is_local=True)
    await cluster.run(f"cp {sample} a.txt", outputs=["a.txt"])
    script = "echo *; cp a.txt big; echo c >> link; rm -r d; echo true > d; ln -s /etc out"
    assert await cluster.run(script) == "a.txt b.txt d empty link"
    assert "not shared between hosts: out" in cluster.remote.output["stderr"]
    assert await cluster.run(f"cmp big {sample} && cat b.txt", inputs=["big", "b.txt"]) == "b\nc"
    assert cluster.proxy.forwarded_bytes < MB

    await cluster.worker.aclose()
    await cluster.start_worker()
    with pytest.raises(TaskFailedError):
        await cluster.run("rm out; chmod +x d; exit 1")
    await cluster.run(f"./d && cmp big {sample} && rm a.txt && echo new > b.txt", is_local=True)
    next(cluster.root.glob("runs/**/big")).unlink()  # A purge must not spread.
    assert await cluster.run("echo * $(cat link)") == "b.txt big d empty link new"
    await cluster.run("find . -type f -delete")  # Nor must a purge while a job runs.
    assert await cluster.run("cat b.txt") == "new"
    await asyncio.gather(*(cluster.run(f"echo {n} >> all") for n in range(6)))
    assert sorted((cluster.run_dir / "all").read_text().split()) == [*"012345"]
    with pytest.raises(TaskFailedError, match="all was changed both on"):
        await cluster.run(f"echo there >> all; echo here >> {cluster.run_dir}/all")


async def test_file_that_a_local_job_is_writing_does_not_fail_a_remote_job(cluster: Cluster) -> None:
    script = "for n in $(seq 30000); do [ -e stop ] && break; echo $n >> log; sleep 0.002; done; test -e stop"
    async with asyncio.TaskGroup() as group:
        group.create_task(cluster.run(script, is_local=True))
        await wait_until((cluster.run_dir / "log").exists)
        assert await cluster.run("head -n 1 log; touch stop") == "1"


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
