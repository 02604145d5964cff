"""The host of jobs that share the worker's file system."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from warrener.core.concurrency import Batcher
from warrener.core.system.host import get_host_name
from warrener.files.base import AbsoluteInputs, Program
from warrener.files.digests import DigestCache
from warrener.files.disk_space import hold_space, release_space
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import Entry
from warrener.files.run_files import LocalStore
from warrener.files.workspace import (
    CollectedOutputs,
    FailedOutputs,
    Workspace,
    WorkspacePlan,
    collect_outputs,
    fill_at_once,
    open_store,
)
from warrener.fs import tree_removal
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.model.ids import AttemptRef
from warrener.targets.packages import list_packages
from warrener.targets.programs import hash_programs
from warrener.workflows.job_inputs import SourceReader


class LocalJobHost:
    """Implements `JobHost` with threads. `access` says which absolute paths the jobs may have as inputs.

    `remove_trees` removes some directories by their absolute paths. By default, a thread does that.
    """

    is_local = True

    def __init__(
        self,
        site: SiteLayout,
        access: LocalAccess,
        name: str = "",
        remove_trees: Callable[[Sequence[str]], Awaitable[None]] | None = None,
    ) -> None:
        self.site = site
        self.name = name
        self._access = access
        self._digests = DigestCache(site.digests_dir)
        self._removals = Batcher(remove_trees or _remove_in_thread)
        self._absolute_site = site if site.root.is_absolute() else replace(site, root=site.root.absolute())

    def get_store(self, project: str) -> LocalStore:
        return LocalStore(open_store(self.site, project))

    async def inspect(self, project: str, inputs: AbsoluteInputs) -> Sequence[Entry]:
        del project  # `LocalAccess` knows the project of the current attempt.
        reader = SourceReader(self._access, self._digests)
        return await run_in_thread(reader.list_absolute, inputs, get_host_name())

    async def hash_programs(
        self, names: Sequence[str], path: str, setup: Sequence[str], first_dir: str = ""
    ) -> dict[str, Program]:
        return await run_in_thread(hash_programs, names, path, setup, self._digests, first_dir)

    def hash_programs_now(self, names: Sequence[str], path: str, first_dir: str) -> dict[str, Program]:
        """Do what `hash_programs` does without a setup, for a caller that is in a thread already."""
        return hash_programs(names, path, (), self._digests, first_dir)

    def list_packages_now(self, prefix: str, *, with_sources: bool) -> dict[str, str]:
        """Do the same for `list_packages`."""
        return list_packages(prefix, self._digests, with_sources=with_sources)

    async def list_packages(self, prefix: str, *, with_sources: bool) -> dict[str, str]:
        return await run_in_thread(list_packages, prefix, self._digests, with_sources=with_sources)

    async def fill(self, ref: AttemptRef, project: str, plan: WorkspacePlan) -> set[str]:
        return await run_in_thread(Workspace(self.site, ref, project).fill, plan)

    async def collect(self, ref: AttemptRef, project: str) -> CollectedOutputs:
        return await run_in_thread(Workspace(self.site, ref, project).collect)

    async def keep_failed(self, ref: AttemptRef, project: str, tails: Collection[str]) -> FailedOutputs:
        return await run_in_thread(Workspace(self.site, ref, project).keep_failed, tails)

    async def remove(self, ref: AttemptRef) -> None:
        path = str(self._absolute_site.get_attempt_work_dir(ref))
        with suppress(OSError):  # The periodic site cleanup removes anything that is left.
            await self._removals.add(path)
        release_space(path)

    def defer_fill(self, ref: AttemptRef, project: str, plan: WorkspacePlan) -> Callable[[], None]:
        """Return the `Job.stage` that takes the place of `fill`."""
        hold_space(str(self._absolute_site.get_attempt_work_dir(ref)))
        return partial(fill_at_once, self._absolute_site, ref, project, plan)

    def defer_collect(self, ref: AttemptRef, project: str) -> Callable[[], CollectedOutputs]:
        """Return the `Job.collect` that can take the place of `collect`."""
        return partial(collect_outputs, self._absolute_site, ref, project)


async def _remove_in_thread(paths: Sequence[str]) -> None:
    await asyncio.to_thread(tree_removal.remove_trees, paths)
