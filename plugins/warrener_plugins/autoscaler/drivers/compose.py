"""A driver that runs workers as the containers of a Docker Compose service.

Scaling up uses `docker compose up --scale`. Scaling down does not, because Compose would immediately stop the container
with the highest number. The driver instead sends that container the drain signal, and removes it after it has exited.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import structlog

from warrener.api.admin import WorkerView
from warrener_plugins.autoscaler.config import ComposeDriverConfig
from warrener_plugins.autoscaler.drivers.base import ScalingDriverError, ScalingGroupMembers, run_command

_COMMAND_TIMEOUT_S = 120.0
_HOST_NAME_CHARS = 12
"""By default, a container's host name is this many leading characters of its ID."""
_INSPECT_FORMAT = (
    "{{.Id}} {{.State.Running}} {{.State.StartedAt}}"
    ' {{with index .Config.Labels "com.docker.compose.container-number"}}{{.}}{{else}}0{{end}}'
    ' {{eq (index .Config.Labels "com.docker.compose.oneoff") "True"}}'
)
"""The `oneoff` label marks containers that a person started with `docker compose run`. The driver ignores them."""

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class _DockerContainer:
    id: str
    running: bool
    started: str
    """The time of the container's most recent start, as formatted by Docker."""
    number: int
    one_off: bool

    @property
    def host(self) -> str:
        return self.id[:_HOST_NAME_CHARS]


class ComposeDriver:
    """Manages the containers of one Compose service. `drain_timeout_s` is how long a container may take to drain."""

    def __init__(self, group: str, config: ComposeDriverConfig, *, drain_timeout_s: float) -> None:
        self._group = group
        self._config = config
        self._drain_timeout_s = drain_timeout_s
        self._draining: dict[str, tuple[str, float]] = {}
        """Maps the ID of each draining container to its start time and the time at which the drain began."""

    @property
    def lock_name(self) -> str:
        return self._group

    async def list_members(self) -> ScalingGroupMembers:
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

        def find_member(worker: WorkerView) -> str | None:
            return worker.host if worker.host in working | leaving else None

        return ScalingGroupMembers(working, leaving, find_member)

    async def scale(self, count: int, load: Mapping[str, int]) -> None:  # noqa: ARG002 - required by `ScalingGroupDriver`
        members = await self.list_members()
        if count > members.count:
            # Compose counts exited containers too. It would restart them, or remove running containers instead of them.
            await self._remove([container for container in await self._list_containers() if not container.running])
            total = count + len(members.draining)
            await self._run_compose("up", "-d", "--no-recreate", "--scale", f"{self._config.service}={total}",
                                self._config.service)  # fmt: skip
            log.info("scaled up Compose service", group=self._group, service=self._config.service, count=total)
            return
        working = [container for container in await self._list_containers() if container.host in members.active]
        for container in sorted(working, key=lambda container: -container.number)[: members.count - count]:
            # The container must not restart after it exits.
            await self._run_docker("update", "--restart=no", container.id)
            await self._run_docker("kill", "--signal=USR1", container.id)
            self._draining[container.id] = container.started, asyncio.get_running_loop().time()
            log.info("draining container", group=self._group, container=container.host, number=container.number)

    def _is_draining(self, container: _DockerContainer) -> bool:
        """Return whether the container has been sent the drain signal since it last started."""
        return container.id in self._draining and self._draining[container.id][0] == container.started

    async def _remove(self, ended: Sequence[_DockerContainer]) -> None:
        for container in ended:
            await self._run_docker("rm", container.id)

    async def _stop_overdue(self, leaving: Sequence[_DockerContainer]) -> None:
        now_s = asyncio.get_running_loop().time()
        for container in leaving:
            if now_s - self._draining[container.id][1] > self._drain_timeout_s:
                log.warning("drain timed out, stopping container", group=self._group, container=container.host)
                await self._run_docker("stop", container.id)

    async def _list_containers(self) -> list[_DockerContainer]:
        try:
            return await self._inspect_containers()
        except ScalingDriverError:  # A container may have been removed between `ps` and `inspect`.
            return await self._inspect_containers()

    async def _inspect_containers(self) -> list[_DockerContainer]:
        ids = (await self._run_compose("ps", "-q", "-a", self._config.service)).split()
        if not ids:
            return []
        output = await self._run_docker("inspect", "--format", _INSPECT_FORMAT, *ids)
        containers = [_parse_container(line) for line in output.splitlines() if line.strip()]
        return [container for container in containers if not container.one_off]

    async def _run_compose(self, *args: str) -> str:
        return await run_command(
            [*self._config.compose, *args], timeout_s=_COMMAND_TIMEOUT_S, directory=self._config.directory
        )

    async def _run_docker(self, *args: str) -> str:
        return await run_command([*self._config.docker, *args], timeout_s=_COMMAND_TIMEOUT_S)


def _parse_container(line: str) -> _DockerContainer:
    try:
        name, running, started, number, one_off = line.split()
        return _DockerContainer(name, running == "true", started, int(number), one_off == "true")
    except ValueError as error:
        raise ScalingDriverError(
            f"docker inspect printed {line[:80]!r}, which does not describe a Compose container"
        ) from error
