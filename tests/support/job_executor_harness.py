"""A harness that runs real commands through a local `JobExecutor`, without a broker, a store or a scheduler."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

import pytest

from tests.support.attempts import get_command_pid
from tests.support.waiting import wait_until
from warrener.config.settings import SiteSettings
from warrener.core.errors import TaskFailedError
from warrener.files.local_access import LocalAccess
from warrener.files.run_files import SiteFiles
from warrener.files.workspace import get_job_dir
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.model.ids import AttemptRef, InstanceId, WorkerName
from warrener.model.task_kinds import TaskKind
from warrener.targets.base import Target
from warrener.targets.environments.images import get_engine_marker
from warrener.targets.environments.lifecycle import get_project_marker
from warrener.targets.local import LocalTarget
from warrener.worker.executor import AssignedAttempt
from warrener_services.job_submission.executor import JobExecutor
from warrener_services.job_submission.files.job_files import JobFiles
from warrener_services.job_submission.files.local_host import LocalJobHost
from warrener_services.job_submission.inputs.url_inputs import UrlInputFetcher


class JobExecutorHarness:
    """A job executor with the directories of its worker. `restart` returns the worker's next instance."""

    def __init__(
        self, directory: Path, name: str = "job-here", target: Target | None = None, *, is_shared: bool = False
    ) -> None:
        self.directory = directory
        self.name = name
        self.site = SiteLayout("local", directory / "site")
        self.secrets = directory / "secrets"
        self.secrets.mkdir(exist_ok=True)
        self.target = target or LocalTarget(self.site.attempts_dir)
        self.access = LocalAccess(forbidden=(self.site.root, self.secrets), trusts_workflows=True)
        host = LocalJobHost(self.site, self.access)
        self.files = JobFiles(host, SiteFiles(self.site), self.access, UrlInputFetcher(SiteSettings()))
        self.executor = JobExecutor(
            self.target, self.secrets, site=self.site, worker=WorkerName(name), files=self.files, is_shared=is_shared
        )
        self.output = {"stdout": "", "stderr": ""}

    def restart(self, name: str | None = None) -> JobExecutorHarness:
        return JobExecutorHarness(self.directory, name or self.name)

    def write_secret(self, name: str, value: str) -> None:
        (self.secrets / name).touch(0o600)
        (self.secrets / name).write_text(value)

    def log(self, stream, text, missing=0):
        self.output[stream] += (f"[{missing}]" if missing else "") + text

    def make_assignment(
        self, script: str = "true", *, attempt=1, timeout_s=None, lease_s=60.0, **body
    ) -> AssignedAttempt:
        dispatch = Dispatch(
            run="0123456789abcdef",
            n=1,
            attempt=attempt,
            task_name="fit",
            workflow="w",
            task_kind=TaskKind.JOB,
            body={"argv": ["/bin/sh", "-c", script], **body},
            timeout_s=timeout_s,
        )
        until_s = time.clock_gettime(time.CLOCK_BOOTTIME) + lease_s
        return AssignedAttempt(dispatch, self.site, "0" * 32, InstanceId("boot1"), until_s, self.log)

    async def expect_failure(self, assignment: AssignedAttempt) -> TaskFailedError:
        with pytest.raises(TaskFailedError) as failed:
            await self.executor.execute(assignment)
        return failed.value

    async def start_and_abandon(self, script: str, **body) -> Path:
        """Start a job, leave it running as an exiting worker would, and return the attempt directory."""
        assignment = self.make_assignment(script, **body)
        directory = self.site.attempts_dir / assignment.ref.file_name
        execution = asyncio.create_task(self.executor.execute(assignment))
        await wait_until(lambda: get_command_pid(directory))
        execution.cancel()
        await asyncio.wait({execution})
        return directory

    def list_processes(self, ref: AttemptRef) -> list[str]:
        return find_commands_with_env(f"{self.site.attempts_dir / ref.file_name}/out")

    @property
    def job_dir(self) -> Path:
        """The private directory of the first attempt."""
        return get_job_dir(self.site, self.make_assignment().ref, ())

    @property
    def run_dir(self) -> Path:
        return self.site.get_run_dir("0123456789abcdef")


def create_image_environment(site: SiteLayout, project: str, engine: str, **details: str) -> dict[str, object]:
    """Create the directory that an env task leaves for an image, and return that task's output."""
    (directory := site.environments_dir / f"{project}-{engine}").mkdir(parents=True)
    for name in (get_project_marker(project), get_engine_marker(engine)):
        (directory / name).touch()
    return {"manager": "container", "path": str(directory), "digest": "0", "details": {"engine": engine, **details}}


def find_commands_with_env(marker: str) -> list[str]:
    found = []
    for entry in Path("/proc").iterdir():
        try:
            if entry.name.isdecimal() and marker.encode() in (entry / "environ").read_bytes():
                found.append((entry / "cmdline").read_text(errors="replace"))
        except OSError:
            continue
    return found
