"""Workers as containers of one service of docker compose.

Growing is compose's own `--scale`. Shrinking is not: compose would stop the container with the highest number at once.
So the driver first drains that container, by the signal that drains a worker, and removes it after its end.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import structlog

from warrener.messages.heartbeats import Heartbeat
from warrener_services.autoscaler.config import ComposeDriverConfig
from warrener_services.autoscaler.drivers.base import PoolDriverError, PoolMembers, run_command

_COMMAND_TIMEOUT_S = 120.0
_HOST_NAME_CHARS = 12
"""A container's host name, by default, is the beginning of its id."""
_INSPECT_FORMAT = (
    "{{.Id}} {{.State.Running}} {{.State.StartedAt}}"
    ' {{with index .Config.Labels "com.docker.compose.container-number"}}{{.}}{{else}}0{{end}}'
    ' {{eq (index .Config.Labels "com.docker.compose.oneoff") "True"}}'
)
"""The last label marks a container of `docker compose run`, which is a person's own."""

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class _Container:
    id: str
    running: bool
    started: str
    """The start of this life of the container, as Docker writes it."""
    number: int
    one_off: bool

    @property
    def host(self) -> str:
        return self.id[:_HOST_NAME_CHARS]


class ComposeDriver:
    """The containers of one service. `patience_s`: how long a draining one may take."""

    def __init__(self, pool: str, config: ComposeDriverConfig, *, drain_timeout_s: float) -> None:
        self._pool, self._config, self._drain_timeout_s = pool, config, drain_timeout_s
        self._draining: dict[str, tuple[str, float]] = {}
        """By container: the start of the life that is to end, and since when it drains."""

    @property
    def lock_name(self) -> str:
        return self._pool

    async def list_members(self) -> PoolMembers:
        containers = await self._list_containers()
        await self._remove(
            [container for container in containers if not container.running and self._is_draining(container)]
        )
        running = [container for container in containers if container.running]
        drained = [container for container in running if self._is_draining(container)]
        self._draining = {container.id: self._draining[container.id] for container in drained}
        await self._stop_overdue(drained)
        working = frozenset(container.host for container in running if container not in drained)
        leaving = frozenset(container.host for container in drained)

        def find_member(heartbeat: Heartbeat) -> str | None:
            return heartbeat.host if heartbeat.host in working | leaving else None

        return PoolMembers(working, leaving, find_member)

    async def scale(self, count: int, load: Mapping[str, int]) -> None:  # noqa: ARG002 - the contract's
        members = await self.list_members()
        if count > members.count:
            # Compose counts ended containers: it would start them again, or remove running ones in their place.
            await self._remove([container for container in await self._list_containers() if not container.running])
            total = count + len(members.draining)
            await self._run_compose("up", "-d", "--no-recreate", "--scale", f"{self._config.service}={total}",
                                self._config.service)  # fmt: skip
            log.info("compose scales a service", pool=self._pool, service=self._config.service, count=total)
            return
        working = [container for container in await self._list_containers() if container.host in members.active]
        for container in sorted(working, key=lambda container: -container.number)[: members.count - count]:
            await self._run_docker("update", "--restart=no", container.id)  # it must not start again after its end
            await self._run_docker("kill", "--signal=USR1", container.id)
            self._draining[container.id] = container.started, asyncio.get_running_loop().time()
            log.info("drains a container", pool=self._pool, container=container.host, number=container.number)

    def _is_draining(self, container: _Container) -> bool:
        """Tell whether the container was drained in this life."""
        return container.id in self._draining and self._draining[container.id][0] == container.started

    async def _remove(self, ended: Sequence[_Container]) -> None:
        for container in ended:
            await self._run_docker("rm", container.id)

    async def _stop_overdue(self, leaving: Sequence[_Container]) -> None:
        now_s = asyncio.get_running_loop().time()
        for container in leaving:
            if now_s - self._draining[container.id][1] > self._drain_timeout_s:
                log.warning("a container drains for too long; it is stopped", pool=self._pool, container=container.host)
                await self._run_docker("stop", container.id)

    async def _list_containers(self) -> list[_Container]:
        try:
            return await self._inspect_containers()
        except PoolDriverError:  # one of them may have gone between the two questions
            return await self._inspect_containers()

    async def _inspect_containers(self) -> list[_Container]:
        ids = (await self._run_compose("ps", "-q", "-a", self._config.service)).split()
        if not ids:
            return []
        output = await self._run_docker("inspect", "--format", _INSPECT_FORMAT, *ids)
        containers = [_parse_container(line) for line in output.splitlines() if line.strip()]
        return [container for container in containers if not container.one_off]

    async def _run_compose(self, *args: str) -> str:
        return await run_command(
            [*self._config.compose, *args], timeout_s=_COMMAND_TIMEOUT_S, directory=self._config.folder
        )

    async def _run_docker(self, *args: str) -> str:
        return await run_command([*self._config.docker, *args], timeout_s=_COMMAND_TIMEOUT_S)


def _parse_container(line: str) -> _Container:
    try:
        name, running, started, number, one_off = line.split()
        return _Container(name, running == "true", started, int(number), one_off == "true")
    except ValueError as error:
        raise PoolDriverError(f"docker inspect printed {line[:80]!r}, which is no container of compose") from error
