"""The ways in which a job is separated from its host: not at all, traced, in a sandbox, or in a container.

The executor chooses one for each attempt. The modules that only some of them need are imported when they are used.
"""

# ruff: noqa: ARG002 - each kind of isolation needs other arguments
from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from warrener.fs.threads import run_in_thread
from warrener.messages.dispatches import Dispatch
from warrener.targets.base import ContainerMount, Job
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.errors import translate_os_errors
from warrener_services.job_submission.files.job_files import JobFiles
from warrener_services.job_submission.kinds.base import JobKind

if TYPE_CHECKING:
    from warrener.targets.sandbox import Sandbox


class Isolation:
    """A job that runs directly on its host. The subclasses override the steps in which they differ."""

    _place = "on a target other than `local`"
    """Where the job has run, if `--check-inputs` could not trace it."""

    def __init__(self, files: JobFiles, kind: JobKind) -> None:
        self._files = files
        self._kind = kind

    def select_env(self, inherited: Mapping[str, str]) -> Mapping[str, str]:
        """Return the variables that the job inherits, given those that it would get directly on its host."""
        return inherited

    def find_tracer(self, env: Mapping[str, str]) -> Sequence[str]:
        """Return the prefix that traces the job's commands, if any. This may block."""
        return ()

    async def verify(self, dispatch: Dispatch, spec: JobSpec) -> None:
        """Raise `TaskFailedError` if the job must not run in this way."""

    async def wrap(self, dispatch: Dispatch, spec: JobSpec, job: Job, mounts: Sequence[ContainerMount]) -> Job:
        """Return a staged job as its target must get it. `mounts` are what a container needs for its inputs."""
        return job.with_changes(preload=await self._kind.choose_preload(dispatch, spec, job))

    async def check_inputs(self, dispatch: Dispatch, spec: JobSpec, env: Mapping[str, str]) -> tuple[str, list[str]]:
        """Return the undeclared inputs of a finished job as a problem, if its run checks them, and warnings."""
        if not dispatch.check_inputs:
            return "", []
        return "", [f"its inputs were not checked, because it ran {self._place}"]


class TracingIsolation(Isolation):
    """A job on the worker's host whose use of files is recorded, for `--check-inputs`."""

    def find_tracer(self, env: Mapping[str, str]) -> Sequence[str]:
        from warrener_services.job_submission.inputs.strace import find_strace

        return find_strace(env.get("PATH"))

    async def wrap(self, dispatch: Dispatch, spec: JobSpec, job: Job, mounts: Sequence[ContainerMount]) -> Job:
        return job  # A function in a preloaded process would not be traced.

    async def check_inputs(self, dispatch: Dispatch, spec: JobSpec, env: Mapping[str, str]) -> tuple[str, list[str]]:
        from warrener_services.job_submission.files.input_check import check_inputs

        return await check_inputs(self._files, dispatch, spec, env)


class SandboxIsolation(Isolation):
    """A job in the worker's sandbox."""

    _place = "in a sandbox"

    def __init__(self, files: JobFiles, kind: JobKind, sandbox: Sandbox) -> None:
        super().__init__(files, kind)
        self._sandbox = sandbox

    def select_env(self, inherited: Mapping[str, str]) -> Mapping[str, str]:
        return self._sandbox.select_env()

    async def wrap(self, dispatch: Dispatch, spec: JobSpec, job: Job, mounts: Sequence[ContainerMount]) -> Job:
        from warrener_services.job_submission.building.confinement import build_sandbox

        site = self._files.stores.site
        code_dirs = self._kind.list_readable_dirs(dispatch, spec)
        with translate_os_errors("cannot prepare the job's sandbox"):
            command = await run_in_thread(build_sandbox, self._sandbox, site, dispatch, spec, code_dirs)
        return job.with_changes(sandbox=command)


class ContainerIsolation(Isolation):
    """A job in a container."""

    _place = "in a container"

    async def wrap(self, dispatch: Dispatch, spec: JobSpec, job: Job, mounts: Sequence[ContainerMount]) -> Job:
        assert job.container is not None
        mounts = [*job.container.mounts, *mounts, *self._kind.list_mounts(dispatch, spec)]
        return job.with_changes(container=job.container._replace(mounts=mounts))


class ConfinedIsolation(ContainerIsolation):
    """An untrusted job, which must run in a container. See `confinement.py`."""

    async def verify(self, dispatch: Dispatch, spec: JobSpec) -> None:
        from warrener_services.job_submission.building.confinement import check_image

        await run_in_thread(check_image, spec.environment, self._files.stores.site, dispatch.project)

    async def wrap(self, dispatch: Dispatch, spec: JobSpec, job: Job, mounts: Sequence[ContainerMount]) -> Job:
        from warrener_services.job_submission.building.confinement import list_root_mounts

        job = await super().wrap(dispatch, spec, job, mounts)
        assert job.container is not None
        roots = await run_in_thread(list_root_mounts, job.container.mounts, self._files.access)
        mounts = [*roots, *self._kind.list_mounts(dispatch, spec)]
        return job.with_changes(container=job.container._replace(mounts=mounts, is_confined=True))
