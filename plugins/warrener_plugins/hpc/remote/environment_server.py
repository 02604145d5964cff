"""The RPC server that builds environments on an SSH host. `environments` is its client.

All attempts of a worker share one server, and each has a session with its own `EnvironmentAgent`.
"""

from __future__ import annotations

import asyncio
import os
from collections import defaultdict
from pathlib import Path
from typing import Any

from warrener.fs.site_layout import SiteLayout
from warrener.targets.environments.agent import EnvironmentAgent
from warrener.targets.environments.lifecycle import EnvironmentIntegrityChecker
from warrener_plugins.hpc.remote.rpc_server import serve_rpc

_IDLE_TIMEOUT_S = 60.0


def main(options: dict[str, Any]) -> None:
    """Serve requests on standard input and output. `options["root"]` is the site's root directory."""
    serve_rpc(_EnvironmentRpcHandler(SiteLayout("remote", Path(options["root"]).expanduser()).environments_dir))


class _EnvironmentRpcHandler:
    def __init__(self, envs_dir: Path) -> None:
        checker = EnvironmentIntegrityChecker()
        self._agents = defaultdict[int, EnvironmentAgent](lambda: EnvironmentAgent(envs_dir, checker))
        self._calls: dict[asyncio.Task[Any], int] = {}
        self._was_used = False
        self._watchdog: asyncio.Task[None] | None = None

    async def call_agent(self, session: int, operation: str, **params: Any) -> Any:
        self._watchdog = self._watchdog or asyncio.create_task(self._exit_when_abandoned())
        task = asyncio.create_task(self._agents[session].call(operation, **params))
        self._calls[task] = session
        try:
            return await task
        finally:
            del self._calls[task]
            self._was_used = True

    async def close_agent(self, session: int) -> None:
        calls = [task for task, owner in self._calls.items() if owner == session]
        for task in calls:
            task.cancel()
        await asyncio.gather(*calls, return_exceptions=True)
        if (agent := self._agents.pop(session, None)) is not None:
            await agent.close()

    async def _exit_when_abandoned(self) -> None:
        """Give up the builds of a silent worker. sshd can take hours to notice that a laptop has gone to sleep."""
        try:
            while self._calls or self._was_used:
                self._was_used = False
                await asyncio.sleep(_IDLE_TIMEOUT_S)
        finally:  # This task is cancelled if the channel closes.
            for session in [*self._agents]:
                await self.close_agent(session)
        os._exit(1)
