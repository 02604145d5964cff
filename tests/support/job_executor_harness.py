"""A worker of jobs on this host, with real commands, and without broker, store and owner."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

import pytest

from tests.support.attempts import command_of
from tests.support.waiting import until
from warrener.core.errors import TaskFailed
from warrener.core.ids import AttemptRef, BootId, WorkerName
from warrener.core.kinds import Kind
from warrener.fs.site import Site
from warrener.messages.dispatches import Order
from warrener.targets.base import Target
from warrener.targets.local import LocalTarget
from warrener.worker.executor import Assignment
from warrener_services.job_submission.executor import JobPerformer


class Worker:
    """What a worker of jobs has, and how it hands out work; `again` is its next life."""

    def __init__(self, folder: Path, name: str = "job-here", target: Target | None = None) -> None:
        self.folder = folder
        self.name = name
        self.site = Site("local", folder / "site")
        self.secrets = folder / "secrets"
        self.secrets.mkdir(exist_ok=True)
        self.target = target or LocalTarget(self.site.attempts)
        self.performer = JobPerformer(self.target, self.secrets, site=self.site, worker=WorkerName(name))
        self.said = {"stdout": "", "stderr": ""}

    def again(self, name: str | None = None) -> Worker:
        return Worker(self.folder, name or self.name)

    def hide(self, name: str, value: str) -> None:
        (self.secrets / name).touch(0o600)
        (self.secrets / name).write_text(value)

    def log(self, stream, text, missing=0):
        self.said[stream] += (f"[{missing}]" if missing else "") + text

    def assignment(
        self, script: str = "true", *, attempt=1, first_attempt=1, timeout_s=None, lease_s=60.0, **body
    ) -> Assignment:
        order = Order(
            run="0123456789abcdef",
            n=1,
            attempt=attempt,
            first_attempt=first_attempt,
            task_name="fit",
            workflow="w",
            task_kind=Kind.JOB,
            body={"argv": ["/bin/sh", "-c", script], **body},
            timeout_s=timeout_s,
        )
        until_s = time.clock_gettime(time.CLOCK_BOOTTIME) + lease_s
        return Assignment(order, self.site, "0" * 32, BootId("boot1"), until_s, self.log)

    async def failure(self, assignment: Assignment) -> TaskFailed:
        with pytest.raises(TaskFailed) as failed:
            await self.performer.perform(assignment)
        return failed.value

    async def leave(self, script: str, **body) -> Path:
        """Begin a job, and end this life while it runs; return the attempt's folder."""
        assignment = self.assignment(script, **body)
        folder = self.site.attempts / assignment.ref.file_name
        performing = asyncio.create_task(self.performer.perform(assignment))
        await until(lambda: command_of(folder))
        performing.cancel()
        await asyncio.wait({performing})
        return folder

    def processes_of(self, ref: AttemptRef) -> list[str]:
        return running(str(self.site.outputs / ref.file_name))

    @property
    def run_folder(self) -> Path:
        return self.site.run_folder("0123456789abcdef")


def running(mark: str) -> list[str]:
    found = []
    for entry in Path("/proc").iterdir():
        try:
            if entry.name.isdecimal() and mark.encode() in (entry / "environ").read_bytes():
                found.append((entry / "cmdline").read_text(errors="replace"))
        except OSError:
            continue
    return found
