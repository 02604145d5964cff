"""Clients that submit the generated load to an installation, through either the broker or the gateway."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from random import Random
from typing import Protocol

from scripts.orchestrator.amqp_client import AmqpClient
from scripts.orchestrator.workflows import WorkflowDict
from warrener.api.runs import RunRequest
from warrener.broker.factory import open_broker
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import BrokerUnavailableError, ConflictError, GatewayUnavailableError, OverloadedError
from warrener.messages.signing import read_submit_key
from warrener.messages.submissions import RunSubmission
from warrener.model.ids import RunId

_RETRY_DELAY_S = 0.1


class LoadClient(Protocol):
    """Submits and cancels runs. Both methods retry until they succeed, however often the server side crashes."""

    async def submit(self, workflow: WorkflowDict, run: RunSubmission) -> RunId:
        """Submit a run and return its ID once it is committed. The same key always returns the same run."""
        ...

    async def cancel(self, run: RunId) -> None: ...


class AmqpLoadClient:
    """A load client that uses AMQP, as an external orchestrator would."""

    def __init__(self, orchestrator: AmqpClient) -> None:
        self._client = orchestrator

    async def submit(self, workflow: WorkflowDict, run: RunSubmission) -> RunId:
        (result,) = await self._client.submit(workflow, [run])
        if result.run is None:
            raise SystemExit(f"{run.key} was refused: {'; '.join(result.problems)}")
        return result.run

    async def cancel(self, run: RunId) -> None:
        while True:
            with suppress(BrokerUnavailableError):
                return await self._client.cancel([run])
            await asyncio.sleep(_RETRY_DELAY_S)


class RestLoadClient:
    """A load client that uses the REST API over the installation's Unix socket."""

    def __init__(self, client: AsyncClient, owner: str) -> None:
        self._client, self._owner = client, owner

    async def submit(self, workflow: WorkflowDict, run: RunSubmission) -> RunId:
        request = RunRequest(key=run.key, params=run.params, priority=run.priority)
        while True:
            with suppress(GatewayUnavailableError, OverloadedError):
                (found,) = await self._client.submit_many(workflow, [request], owner=self._owner)
                return RunId(found.id)
            await asyncio.sleep(_RETRY_DELAY_S)

    async def cancel(self, run: RunId) -> None:
        while True:
            with suppress(GatewayUnavailableError):
                with suppress(ConflictError):  # The run has already finished.
                    await self._client.cancel(run)
                return
            await asyncio.sleep(_RETRY_DELAY_S)


@asynccontextmanager
async def open_load_clients(settings: Settings, owner: str, rng: Random) -> AsyncIterator[dict[str, LoadClient]]:
    """Yield the load clients for this installation by name. An in-process broker cannot be reached, so it has none."""
    async with AsyncClient(settings.listen_url) as rest:
        found: dict[str, LoadClient] = {"gateway": RestLoadClient(rest, owner)}
        if settings.has_memory_broker:
            yield found
            return
        async with (
            open_broker(settings.broker, name="load") as broker,
            AmqpClient(broker, read_submit_key(settings.keys_dir), owner, rng) as orchestrator,
        ):
            yield {**found, "broker": AmqpLoadClient(orchestrator)}
