"""Checks that a target's batch system responds, that its limits are suitable, and that it accepts the jobs' options."""

from __future__ import annotations

import re
import shlex
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import replace
from typing import TypeVar

from warrener.core.doctor_findings import DoctorFinding, fault, ok, warning
from warrener.core.errors import TaskFailedError
from warrener.targets.base import Job, JobStatusUnknown
from warrener.targets.host_checks import NOT_STARTED_EXIT_CODE
from warrener.targets.provider import format_command_error
from warrener_plugins.hpc.batch.base import BatchSystemCommand
from warrener_plugins.hpc.batch.system import CHECK_SUBJECT, MIB, BatchSystem
from warrener_plugins.hpc.host_probe import TargetProbe

T = TypeVar("T")


class BatchSystemChecker:
    """Runs a batch system's commands through a probe. `name` is the system's name in a target, such as `slurm`."""

    def __init__(self, name: str, system: BatchSystem, probe: TargetProbe) -> None:
        self._name = name
        self.system = system
        self._probe = probe

    async def run(self, command: BatchSystemCommand[T]) -> T:
        """Run a command on the host that submits the jobs, and return its parsed result."""
        return command.parse(await self._probe.run(command.argv, command.stdin))

    async def check_readiness(self) -> Sequence[DoctorFinding]:
        """Check that the system's programs exist, and that some job could run with the settings."""
        argv = self.system.build_version_argv()
        result = await self._probe.run(argv)
        if result.code == 0:
            return [
                ok(CHECK_SUBJECT, result.stdout.strip().partition("\n")[0]),
                *await self.system.check_settings(self),
            ]
        if result.code != NOT_STARTED_EXIT_CODE and "option" in result.stderr:
            remedy = "correct the batch options"
        elif self._probe.channel is None:
            remedy = f"run this command on a login node of the cluster, or use the target {self._name}+ssh://HOST"
        else:
            command = shlex.join(word for word in argv if word not in self.system.options)
            remedy = (
                f"check that `ssh HOST {command}` works, "
                f"or use the target ssh://HOST for a host without {self.system.title}"
            )
        return [fault(CHECK_SUBJECT, format_command_error(result), remedy)]

    async def check(self, slots: int) -> Sequence[DoctorFinding]:
        """Ask the system for this user's jobs and for its limits."""
        title = self.system.title
        query = self.system.build_status_command()
        rows = await self.run(query)
        if isinstance(rows, JobStatusUnknown):
            remedy = (
                f"`{query.argv[0]}` must work on that host without a login shell; check PATH and {title}'s variables"
            )
            return [fault(CHECK_SUBJECT, f"{title} is not responding: {rows.reason}", remedy)]
        version = re.search(r" \d+\.\d\S*", (await self._probe.run(self.system.build_version_argv())).stdout)
        count = sum(row.phase != "ended" for row in rows)
        message = f"{title}{version[0] if version else ''} responds; {count} Warrener jobs are queued or running"
        return [
            ok(CHECK_SUBJECT, message),
            *await self.system.check_settings(self),
            *await self.system.check_limits(self, slots),
        ]

    async def check_options(self, job: Job, offered: Mapping[str, Sequence[str]]) -> AsyncIterator[DoctorFinding]:
        """Check whether the system would accept a job with the defaults, and one with each option or resource."""
        title = self.system.title
        if reason := await self._get_rejection(job):
            remedy = "correct WARRENER_BATCH_OPTIONS, or the `defaults` in the targets file"
            yield fault("options", f"{title} rejects a job with the default options: {reason}", remedy)
        else:
            yield ok("options", f"{title} accepts a job with the default options")
        for name, value in ((name, value) for name, values in offered.items() for value in values):
            resources = job.resources._replace(gpus=1) if name == "gpu" else job.resources
            if reason := await self._get_rejection(replace(job, options={name: value}, resources=resources)):
                remedy = "remove it from the targets file, unless it works in combination with another option"
                yield warning("options", f"{title} rejects the {name} {value}: {reason}", remedy)
            else:
                yield ok("options", f"{title} accepts the {name} {value}")
        for name, sample in self._list_template_samples(job).items():
            request = f"`{name}` as `{self.system.templates[name]}`"
            if reason := await self._get_rejection(sample):
                remedy = f"set `target_config.{name}` in warrener.toml to the options that your site uses"
                yield warning("resources", f"{title} rejects {request}: {reason}", remedy)
            else:
                yield ok("resources", f"{title} accepts {request}")

    def _list_template_samples(self, job: Job) -> dict[str, Job]:
        """Return a small job for each template of a resource. Many sites have no GPUs, so theirs needs to be set."""
        resources = job.resources
        templates = self.system.templates
        samples = {
            "cpus": replace(job, resources=resources._replace(cpus=2)),
            "tasks": replace(job, resources=resources._replace(tasks=2)),
            "memory": replace(job, resources=resources._replace(memory_bytes=256 * MIB)),
            "disk": replace(job, resources=resources._replace(disk_bytes=MIB)),
            "time": replace(job, timeout_s=60),
        }
        if templates.get("gpus") != self.system.default_templates.get("gpus"):
            samples["gpus"] = replace(job, resources=resources._replace(gpus=1))
        return {name: sample for name, sample in samples.items() if templates.get(name)}

    async def _get_rejection(self, job: Job) -> str:
        try:
            options = self.system.build_resource_options(job)
        except TaskFailedError as error:
            return str(error)
        return await self.run(self.system.build_test_command(options))
