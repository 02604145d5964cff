"""The host of jobs that share the worker's file system."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from warrener.core import system
from warrener.core.ids import DEFAULT_PROJECT, AttemptRef
from warrener.files.base import AbsoluteInputs, Program
from warrener.files.digests import DigestCache
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import Entry
from warrener.files.run_files import LocalStore
from warrener.files.workspace import CollectedOutputs, FailedOutputs, Workspace, WorkspacePlan, open_store
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.targets.packages import list_packages
from warrener.targets.programs import hash_programs
from warrener.workflows.job_inputs import SourceReader


class LocalJobHost:
    """Implements `JobHost` with threads. `access` says which absolute paths the jobs may have as inputs."""

    is_local = True

    def __init__(self, site: SiteLayout, access: LocalAccess, name: str = "") -> None:
        self.site = site
        self.name = name
        self._access = access
        self._digests = DigestCache(site.digests_dir)
        self._removal_pool = ThreadPoolExecutor(1, "work-dir-removal")
        """A dedicated thread, because a removal may involve millions of files and other jobs need the shared ones."""

    def close(self) -> None:
        """End the host's thread, for a process that outlives its worker."""
        self._removal_pool.shutdown()

    def get_store(self, project: str) -> LocalStore:
        return LocalStore(open_store(self.site, project))

    async def inspect(self, project: str, inputs: AbsoluteInputs) -> Sequence[Entry]:
        del project  # `LocalAccess` knows the project of the current attempt.
        reader = SourceReader(self._access, self._digests)
        return await run_in_thread(reader.list_absolute, inputs, system.get_host_name())

    async def hash_programs(
        self, names: Sequence[str], path: str, setup: Sequence[str], first_dir: str = ""
    ) -> dict[str, Program]:
        return await run_in_thread(hash_programs, names, path, setup, self._digests, first_dir)

    async def list_packages(self, prefix: str, *, with_sources: bool) -> dict[str, str]:
        return await run_in_thread(list_packages, prefix, self._digests, with_sources=with_sources)

    async def fill(self, ref: AttemptRef, project: str, plan: WorkspacePlan) -> set[str]:
        return await run_in_thread(Workspace(self.site, ref, project).fill, plan)

    async def collect(self, ref: AttemptRef, project: str) -> CollectedOutputs:
        return await run_in_thread(Workspace(self.site, ref, project).collect)

    async def keep_failed(self, ref: AttemptRef, project: str, tails: Collection[str]) -> FailedOutputs:
        return await run_in_thread(Workspace(self.site, ref, project).keep_failed, tails)

    async def remove(self, ref: AttemptRef) -> None:
        workspace = Workspace(self.site, ref, DEFAULT_PROJECT)  # Removal does not depend on the project.
        with suppress(OSError):  # The periodic site cleanup removes anything that is left.
            await asyncio.get_running_loop().run_in_executor(self._removal_pool, workspace.remove)
