"""The methods of both clients that are about the deployment: its configuration, workers, alerts and parked messages."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence

from warrener.client import answers, requests
from warrener.client.requests import Ask
from warrener.client.views.alerts import AlertDetail, AlertView, ParkedDetail, ParkedView
from warrener.client.views.fleet import (
    ConfiguredView,
    DrainView,
    LimitDetail,
    LimitView,
    MemberView,
    PoolView,
    TargetsView,
    WorkerView,
)
from warrener.values.json_text import Json


class DeploymentQuestions(ABC):
    """The questions of `Client` about the deployment."""

    @abstractmethod
    def _ask(self, ask: Ask) -> Json: ...

    def configuration(self) -> list[ConfiguredView]:
        """List what is configured for all programs while they run."""
        return [answers.read(ConfiguredView, one) for one in self._ask(Ask("GET", "/configuration"))]

    def configure(self, name: str, value: str | None) -> ConfiguredView:
        """Configure a setting for all programs; with None each program's own setting holds again."""
        return answers.read(ConfiguredView, self._ask(requests.configure(name, value)))

    def targets(self) -> TargetsView:
        """Return the targets file that holds now."""
        return answers.read(TargetsView, self._ask(Ask("GET", "/targets")))

    def apply_targets(self, file: Mapping[str, Json], *, after: int) -> TargetsView:
        """Let another targets file hold, in place of this version; raises InvalidWorkflow, and Conflict."""
        return answers.read(TargetsView, self._ask(requests.apply_targets(file, after)))

    def pause_target(self, name: str, *, reason: str = "", by: str | None = None) -> DrainView:
        """Let no more jobs go to a target; raises NotFound, with the nearest name."""
        return answers.read(DrainView, self._ask(requests.pause_target(name, reason=reason, by=by)))

    def resume_target(self, name: str) -> DrainView:
        """Let jobs go to a paused target again; raises NotFound."""
        return answers.read(DrainView, self._ask(requests.resume_target(name)))

    def members(self) -> list[MemberView]:
        """List the members of the gossip pool, as far as the gateway has heard."""
        return [answers.read(MemberView, one) for one in self._ask(Ask("GET", "/members"))]

    def workers(self) -> list[WorkerView]:
        """List the workers that the gateway has heard."""
        return [answers.read(WorkerView, one) for one in self._ask(Ask("GET", "/workers"))]

    def drain(self, name: str, *, host: bool = False, reason: str = "", by: str | None = None) -> DrainView:
        """Give a worker, or all workers of a host, no more work; raises NotFound, with the nearest name."""
        return answers.read(DrainView, self._ask(requests.drain(name, host=host, reason=reason, by=by)))

    def undrain(self, name: str, *, host: bool = False) -> DrainView:
        """Let a drained worker or host work again; raises NotFound."""
        return answers.read(DrainView, self._ask(requests.undrain(name, host=host)))

    def limits(self) -> list[LimitView]:
        """List the limits: how much work may go on at a time under one name."""
        return [answers.read(LimitView, one) for one in self._ask(Ask("GET", "/limits"))]

    def limit(self, name: str) -> LimitDetail:
        """Return a limit with the tasks that have it, and the next ones; raises NotFound."""
        return answers.read(LimitDetail, self._ask(Ask("GET", requests.path_of("limits", name))))

    def set_limit(self, name: str, most: int, *, reason: str = "", by: str | None = None) -> LimitView:
        """Let at most so much go on at a time under a name, or under each name that fits `writer:*`."""
        return answers.read(LimitView, self._ask(requests.set_limit(name, most, reason=reason, by=by)))

    def remove_limit(self, name: str) -> LimitView:
        """Remove a limit; raises NotFound. Tasks that name it wait until there is one again."""
        return answers.read(LimitView, self._ask(Ask("DELETE", requests.path_of("limits", name), safe=False)))

    def pools(self) -> list[PoolView]:
        """List the pools of workers that elastic programs keep."""
        return [answers.read(PoolView, one) for one in self._ask(Ask("GET", "/pools"))]

    def parked(self, *, limit: int = 100) -> list[ParkedView]:
        """List parked messages."""
        return [answers.read(ParkedView, one) for one in self._ask(Ask("GET", "/parked", {"limit": limit}))]

    def parked_message(self, number: int) -> ParkedDetail:
        """Look at a parked message."""
        return answers.read(ParkedDetail, self._ask(Ask("GET", requests.path_of("parked", number))))

    def replay(self, number: int) -> ParkedView:
        """Publish a parked message again."""
        ask = Ask("POST", requests.path_of("parked", number, "replay"), safe=False)
        return answers.read(ParkedView, self._ask(ask))

    def drop(self, number: int) -> ParkedView:
        """Drop a parked message for good."""
        ask = Ask("DELETE", requests.path_of("parked", number), safe=False)
        return answers.read(ParkedView, self._ask(ask))

    def alerts(
        self,
        *,
        open_only: bool = False,
        kind: Sequence[str] = (),
        severity: Sequence[str] = (),
        site: str | None = None,
        owner: str | None = None,
        before: int | None = None,
        limit: int = 50,
    ) -> list[AlertView]:
        """List alerts, newest first; with `open_only`, those that are neither over nor acknowledged."""
        ask = requests.list_alerts(
            open_only=open_only, kind=kind, severity=severity, site=site, owner=owner, before=before, limit=limit
        )
        return [answers.read(AlertView, one) for one in self._ask(ask)]

    def alert(self, number: int) -> AlertDetail:
        """Look at an alert."""
        return answers.read(AlertDetail, self._ask(Ask("GET", requests.path_of("alerts", number))))

    def ack_alert(self, number: int, *, by: str, note: str = "") -> AlertView:
        """Acknowledge an alert: a person takes care of it; raises Conflict if it was acknowledged before."""
        body = {"by": by, "note": note}
        ask = Ask("POST", requests.path_of("alerts", number, "ack"), body=body, safe=False)
        return answers.read(AlertView, self._ask(ask))

    def test_alert(self) -> AlertDetail:
        """Send a test alert; look at it with `alert` until its letters have ended."""
        return answers.read(AlertDetail, self._ask(Ask("POST", "/alerts/test", safe=False)))


class AsyncDeploymentQuestions(ABC):
    """The questions of `AsyncClient` about the deployment."""

    @abstractmethod
    async def _ask(self, ask: Ask) -> Json: ...

    async def configuration(self) -> list[ConfiguredView]:
        """List what is configured for all programs while they run."""
        return [answers.read(ConfiguredView, one) for one in await self._ask(Ask("GET", "/configuration"))]

    async def configure(self, name: str, value: str | None) -> ConfiguredView:
        """Configure a setting for all programs; with None each program's own setting holds again."""
        return answers.read(ConfiguredView, await self._ask(requests.configure(name, value)))

    async def targets(self) -> TargetsView:
        """Return the targets file that holds now."""
        return answers.read(TargetsView, await self._ask(Ask("GET", "/targets")))

    async def apply_targets(self, file: Mapping[str, Json], *, after: int) -> TargetsView:
        """Let another targets file hold, in place of this version; raises InvalidWorkflow, and Conflict."""
        return answers.read(TargetsView, await self._ask(requests.apply_targets(file, after)))

    async def pause_target(self, name: str, *, reason: str = "", by: str | None = None) -> DrainView:
        """Let no more jobs go to a target; raises NotFound, with the nearest name."""
        return answers.read(DrainView, await self._ask(requests.pause_target(name, reason=reason, by=by)))

    async def resume_target(self, name: str) -> DrainView:
        """Let jobs go to a paused target again; raises NotFound."""
        return answers.read(DrainView, await self._ask(requests.resume_target(name)))

    async def members(self) -> list[MemberView]:
        """List the members of the gossip pool, as far as the gateway has heard."""
        return [answers.read(MemberView, one) for one in await self._ask(Ask("GET", "/members"))]

    async def workers(self) -> list[WorkerView]:
        """List the workers that the gateway has heard."""
        return [answers.read(WorkerView, one) for one in await self._ask(Ask("GET", "/workers"))]

    async def drain(self, name: str, *, host: bool = False, reason: str = "", by: str | None = None) -> DrainView:
        """Give a worker, or all workers of a host, no more work; raises NotFound, with the nearest name."""
        return answers.read(DrainView, await self._ask(requests.drain(name, host=host, reason=reason, by=by)))

    async def undrain(self, name: str, *, host: bool = False) -> DrainView:
        """Let a drained worker or host work again; raises NotFound."""
        return answers.read(DrainView, await self._ask(requests.undrain(name, host=host)))

    async def limits(self) -> list[LimitView]:
        """List the limits: how much work may go on at a time under one name."""
        return [answers.read(LimitView, one) for one in await self._ask(Ask("GET", "/limits"))]

    async def limit(self, name: str) -> LimitDetail:
        """Return a limit with the tasks that have it, and the next ones; raises NotFound."""
        return answers.read(LimitDetail, await self._ask(Ask("GET", requests.path_of("limits", name))))

    async def set_limit(self, name: str, most: int, *, reason: str = "", by: str | None = None) -> LimitView:
        """Let at most so much go on at a time under a name, or under each name that fits `writer:*`."""
        return answers.read(LimitView, await self._ask(requests.set_limit(name, most, reason=reason, by=by)))

    async def remove_limit(self, name: str) -> LimitView:
        """Remove a limit; raises NotFound. Tasks that name it wait until there is one again."""
        return answers.read(LimitView, await self._ask(Ask("DELETE", requests.path_of("limits", name), safe=False)))

    async def pools(self) -> list[PoolView]:
        """List the pools of workers that elastic programs keep."""
        return [answers.read(PoolView, one) for one in await self._ask(Ask("GET", "/pools"))]

    async def parked(self, *, limit: int = 100) -> list[ParkedView]:
        """List parked messages."""
        return [answers.read(ParkedView, one) for one in await self._ask(Ask("GET", "/parked", {"limit": limit}))]

    async def parked_message(self, number: int) -> ParkedDetail:
        """Look at a parked message."""
        return answers.read(ParkedDetail, await self._ask(Ask("GET", requests.path_of("parked", number))))

    async def replay(self, number: int) -> ParkedView:
        """Publish a parked message again."""
        ask = Ask("POST", requests.path_of("parked", number, "replay"), safe=False)
        return answers.read(ParkedView, await self._ask(ask))

    async def drop(self, number: int) -> ParkedView:
        """Drop a parked message for good."""
        ask = Ask("DELETE", requests.path_of("parked", number), safe=False)
        return answers.read(ParkedView, await self._ask(ask))

    async def alerts(
        self,
        *,
        open_only: bool = False,
        kind: Sequence[str] = (),
        severity: Sequence[str] = (),
        site: str | None = None,
        owner: str | None = None,
        before: int | None = None,
        limit: int = 50,
    ) -> list[AlertView]:
        """List alerts, newest first; with `open_only`, those that are neither over nor acknowledged."""
        ask = requests.list_alerts(
            open_only=open_only, kind=kind, severity=severity, site=site, owner=owner, before=before, limit=limit
        )
        return [answers.read(AlertView, one) for one in await self._ask(ask)]

    async def alert(self, number: int) -> AlertDetail:
        """Look at an alert."""
        return answers.read(AlertDetail, await self._ask(Ask("GET", requests.path_of("alerts", number))))

    async def ack_alert(self, number: int, *, by: str, note: str = "") -> AlertView:
        """Acknowledge an alert: a person takes care of it; raises Conflict if it was acknowledged before."""
        body = {"by": by, "note": note}
        ask = Ask("POST", requests.path_of("alerts", number, "ack"), body=body, safe=False)
        return answers.read(AlertView, await self._ask(ask))

    async def test_alert(self) -> AlertDetail:
        """Send a test alert; look at it with `alert` until its letters have ended."""
        return answers.read(AlertDetail, await self._ask(Ask("POST", "/alerts/test", safe=False)))
