"""The executors of one site, with a job host behind a real SSH server and a proxy that counts the bytes."""

from __future__ import annotations

import shutil
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from pathlib import Path
from typing import Any

from tests.support.servers.proxy import FaultyProxy
from tests.support.servers.sshd import SshServer
from tests.support.ssh import make_ssh_settings
from warrener.config.settings import Settings
from warrener.files.transfers.registry import TransferRegistry
from warrener.messages.dispatches import Dispatch, RunSite
from warrener.messages.files import Layer
from warrener.model.ids import InstanceId
from warrener.model.task_kinds import TaskKind
from warrener.worker.executor import AssignedAttempt
from warrener.worker.startup import get_site
from warrener.worker.targets import create_provider
from warrener_services.data_staging.executor import StageExecutor
from warrener_services.job_submission.executor import JobExecutor
from warrener_services.job_submission.factory import open_executor


class Cluster:
    """Runs tasks one after the other. Each gets the outputs of all that have succeeded before it.

    Attributes:
        root: Warrener's directory on the host.
        data: A directory that jobs and stage tasks may use. `url` is its `sftp:` URL.
        remote: The executor for the host. Closing `worker` stops it.
        local: The executor for the site's own host.
    """

    def __init__(self, directory: Path, sshd: SshServer, proxy: FaultyProxy) -> None:
        self.proxy, self.root, self.data = proxy, directory / "there", directory / "data"
        self.data.mkdir()
        known = shutil.copytree(sshd.client, directory / "ssh") / "known_hosts"
        known.write_text(known.read_text().replace(f":{sshd.port} ", f":{proxy.port} "))
        self.address = f"127.0.0.1:{proxy.port}"
        self.url = f"sftp://{self.address}{self.data}"
        self.settings = make_ssh_settings(
            directory / "state", ssh=known.parent, target=f"ssh://{self.address}{self.root}", target_name="hpc",
            stage_sftp=[f"{self.address}{self.data}"], stage_roots=[self.data],
        )  # fmt: skip
        self.site, self.worker, self.others = get_site(self.settings), AsyncExitStack(), AsyncExitStack()
        self.layers: list[Layer] = []
        self.output, self._numbers = dict[int, str](), count(1)

    async def start_worker(self, **changes: Any) -> None:
        await self.worker.aclose()
        self.remote = await self._open(self.worker, self.settings.model_copy(update=changes))

    async def start_local_worker(self, **changes: Any) -> JobExecutor:
        settings = self.settings.model_copy(update={"target": "local", "target_name": "", **changes})
        return await self._open(self.others, settings)

    async def _open(self, stack: AsyncExitStack, settings: Settings) -> JobExecutor:
        provider = await stack.enter_async_context(create_provider(settings))
        self.target = await provider.create_target() if provider.is_remote else self.target
        target = self.target if provider.is_remote else await provider.create_target()
        return await stack.enter_async_context(open_executor(provider, target))

    def make_task(
        self, script: str = "", *, n: int = 0, attempt: int = 1, run_site: RunSite | None = None, **body: Any
    ) -> AssignedAttempt:
        """Return an attempt of a job, or of a stage task if there is no script."""
        dispatch = Dispatch(
            run="0123456789abcdef", n=n or next(self._numbers), attempt=attempt, task_name="t",
            workflow="w", task_kind=TaskKind.JOB, body={"argv": ["/bin/sh", "-c", script], **body} if script else body,
            layers=[*self.layers], run_site=run_site,
        )  # fmt: skip
        self.output[dispatch.n] = ""

        def log(stream: str, text: str, missing: int = 0) -> None:
            self.output[dispatch.n] += text * (stream == "stdout")

        until_s = time.clock_gettime(time.CLOCK_BOOTTIME) + 600
        return AssignedAttempt(dispatch, self.site, "0" * 32, InstanceId("boot1"), until_s, log)

    async def execute(self, task: AssignedAttempt, executor: JobExecutor | None = None) -> str:
        """Run a job, by default on the host, and return what it has printed."""
        executor = executor or self.remote
        try:
            await executor.execute(task)
        finally:
            await executor.clean_up(task.ref)
        self._accept(task)
        return self.output[task.dispatch.n].strip()

    async def run(self, script: str, executor: JobExecutor | None = None, **fields: Any) -> str:
        return await self.execute(self.make_task(script, **fields), executor)

    async def stage(self, *copies: tuple[str, str], **body: Any) -> Any:
        task = self.make_task(**body or {"items": [{"from": source, "to": to} for source, to in copies]})
        async with TransferRegistry(self.settings) as transfers:
            output = await StageExecutor(transfers).execute(task)
        self._accept(task)
        return output

    def _accept(self, task: AssignedAttempt) -> None:
        if task.files and task.files.outputs:
            self.layers.append(Layer(task.dispatch.n, task.files.outputs, is_direct=True))

    def list_stored_files(self) -> list[Path]:
        """Return the contents on the host, the largest first."""
        return sorted(self.root.glob("store/*/??/*"), key=lambda path: -path.stat().st_size)


@asynccontextmanager
async def open_cluster(directory: Path, sshd: SshServer) -> AsyncIterator[Cluster]:
    async with FaultyProxy(sshd.port) as proxy:
        cluster = Cluster(directory, sshd, proxy)
        async with cluster.others, cluster.worker:
            await cluster.start_worker()
            cluster.local = await cluster.start_local_worker()
            yield cluster
