"""A driver that runs two user-supplied commands: one sets the number of workers, and the other prints it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import structlog

from warrener_plugins.autoscaler.config import ScriptDriverConfig
from warrener_plugins.autoscaler.drivers.base import ScalingDriverError, ScalingGroupMembers, run_command

log = structlog.get_logger(__name__)


class ScriptDriver:
    """Delegates scaling to a user-supplied command, which also decides which workers to stop."""

    def __init__(self, group: str, config: ScriptDriverConfig) -> None:
        self._group = group
        self._config = config

    @property
    def lock_name(self) -> str:
        return self._group

    async def list_members(self) -> ScalingGroupMembers:
        count = await self._count_workers()
        return ScalingGroupMembers(
            frozenset(f"{self._group}-{number}" for number in range(count)), owns_all_workers=True
        )

    async def scale(self, count: int, load: Mapping[str, int]) -> None:  # noqa: ARG002 - required by `ScalingGroupDriver`
        await self._run(self._config.argv, count)
        log.info("ran the scaling command", group=self._group, count=count)

    async def _count_workers(self) -> int:
        output = await self._run(self._config.count, 0)
        fields = output.split()
        if len(fields) != 1 or not fields[0].isdecimal():
            raise ScalingDriverError(
                f"`{self._config.count[0]}` printed {output[:80]!r} instead of the number of workers"
            )
        return int(fields[0])

    async def _run(self, argv: Sequence[str], count: int) -> str:
        args = [arg.replace("{count}", str(count)).replace("{group}", self._group) for arg in argv]
        return await run_command(args, timeout_s=self._config.timeout.total_seconds())
