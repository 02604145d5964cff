"""The executor of env tasks, which build an environment from its spec or reuse an existing one."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json
from warrener.core.kinds import TaskKind
from warrener.environments.base import EnvironmentBuilder
from warrener.scheduling.placement.resources import get_cache_keys
from warrener.worker.executor import Assignment
from warrener.worker.host.site_inventory import register_environment
from warrener.workflow.spec.kinds import EnvSpec


class EnvExecutor:
    """Executes env tasks, choosing a builder by the spec's manager name."""

    kind = TaskKind.ENV

    def __init__(self, environments: Mapping[str, EnvironmentBuilder]) -> None:
        self._environments = environments

    async def execute(self, assignment: Assignment) -> Json:
        spec = assignment.parse_spec(EnvSpec)
        manager = spec.manager
        environment = self._environments.get(manager)
        if environment is None:
            known = ", ".join(sorted(self._environments))
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"this worker does not support the environment manager {manager!r}; supported: {known}",
            )
        built = await environment.build(spec, log=assignment.log, run=assignment.dispatch.run)
        (key,) = get_cache_keys(self.kind, assignment.dispatch.body)
        await asyncio.to_thread(register_environment, assignment.site, key, built.path)
        how = "reused" if built.reused else f"built in {built.duration_s:.1f} s:"
        assignment.log("stdout", f"{how} {built.path}\n")
        return {
            "path": str(built.path),
            "python": str(built.python),
            "site_packages": str(built.site_packages),
            "digest": built.digest,
            "reused": built.reused,
        }
