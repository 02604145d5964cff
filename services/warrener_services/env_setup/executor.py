"""Env tasks: build the environment of a recipe, or reuse it."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from warrener.core.errors import Cause, TaskFailed
from warrener.core.json_utils import Json
from warrener.core.kinds import Kind
from warrener.environments.base import Environment
from warrener.scheduling.placement.resources import cache_keys
from warrener.worker.executor import Assignment
from warrener.worker.host.site_inventory import note_environment
from warrener.workflow.spec.kinds import EnvSection


class EnvPerformer:
    """Performs env tasks with the environments given, by the name of their manager."""

    kind = Kind.ENV

    def __init__(self, environments: Mapping[str, Environment]) -> None:
        self._environments = environments

    async def perform(self, assignment: Assignment) -> Json:
        section = assignment.section(EnvSection)
        manager = section.manager
        environment = self._environments.get(manager)
        if environment is None:
            known = ", ".join(sorted(self._environments))
            raise TaskFailed(Cause.REFUSED, f"this worker has no environments of {manager!r}, only of: {known}")
        built = await environment.build(section, log=assignment.log, run=assignment.order.run)
        (key,) = cache_keys(self.kind, assignment.order.body)
        await asyncio.to_thread(note_environment, assignment.site, key, built.path)
        how = "reused" if built.reused else f"built in {built.seconds:.1f} s:"
        assignment.log("stdout", f"{how} {built.path}\n")
        return {
            "path": str(built.path),
            "python": str(built.python),
            "site_packages": str(built.site_packages),
            "digest": built.digest,
            "reused": built.reused,
        }
