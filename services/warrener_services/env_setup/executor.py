"""The executor of env tasks, which build an environment from its spec or reuse an existing one."""

from __future__ import annotations

import asyncio
import time

from warrener.config.settings import SiteSettings
from warrener.core.errors import FailureCause, InvalidRequestError, TaskFailedError
from warrener.core.json_utils import Json
from warrener.core.task_kinds import TaskKind
from warrener.environments.base import ENVIRONMENT_BUILDERS, EnvironmentBuilder, EnvironmentRequest
from warrener.scheduling.placement.resources import get_cache_keys
from warrener.worker.executor import AssignedAttempt
from warrener.worker.host.site_inventory import register_environment
from warrener.worker.startup import get_site
from warrener.workflows.spec.task_kinds import EnvironmentTaskSpec
from warrener_services.env_setup.store import EnvironmentStore


class EnvironmentTaskExecutor:
    """Executes the tasks that build software environments, using the builder for the requested package manager."""

    kind = TaskKind.ENV

    def __init__(self, settings: SiteSettings) -> None:
        self._settings = settings
        self._store = EnvironmentStore(get_site(settings).environments_dir)
        self._builders: dict[str, EnvironmentBuilder] = {}

    async def execute(self, assignment: AssignedAttempt) -> Json:
        spec, started_s = assignment.parse_spec(EnvironmentTaskSpec), time.monotonic()
        request = EnvironmentRequest(spec.manager, spec.requirements, spec.lock, spec.python)
        built = await self._store.get_or_build(
            self._get_builder(spec.manager), request, log=assignment.log, run=assignment.dispatch.run
        )
        (key,) = get_cache_keys(self.kind, assignment.dispatch.body)
        await asyncio.to_thread(register_environment, assignment.site, key, built.path)
        summary = "reused" if built.reused else f"built in {time.monotonic() - started_s:.1f} s:"
        assignment.log("stdout", f"{summary} {built.path}\n")
        return {
            "path": str(built.path),
            "python": built.python and str(built.python),
            "site_packages": built.site_packages and str(built.site_packages),
            "digest": built.digest,
            "reused": built.reused,
        }

    def _get_builder(self, manager: str) -> EnvironmentBuilder:
        if manager not in self._builders:
            try:
                self._builders[manager] = ENVIRONMENT_BUILDERS.load(manager).from_settings(self._settings)
            except InvalidRequestError as error:
                raise TaskFailedError(FailureCause.REJECTED, str(error)) from error
        return self._builders[manager]
