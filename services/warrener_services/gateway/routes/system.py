"""The deployment: its workers, its health, the schema of workflows."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from importlib.metadata import version

from fastapi import APIRouter, Response

from warrener.api.admin import Health, MemberView, PoolView, WorkerView
from warrener.broker.base import Message
from warrener.core.errors import StoreUnavailable, Unavailable
from warrener.core.ids import new_token
from warrener.core.json_utils import Json
from warrener.messages.base import encode
from warrener.messages.heartbeats import RollCall
from warrener.messages.topology import CONTROL
from warrener.workflow.spec.json_schema import json_schema
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.queries.workers import standing
from warrener_services.gateway.routes.dependencies import TheGateway

router = APIRouter(tags=["deployment"])

_PATIENCE_S = 3.0


@router.get("/workers", summary="List the workers that were heard")
async def workers(gateway: TheGateway) -> Sequence[WorkerView]:
    """List the workers.

    A worker is `silent` if it was not heard for 35 s, and `gone` if it said goodbye; `note` says what is wrong.
    """
    gateway.known_shards()  # Scripts wait for the workers and then submit, so list none before submissions work.
    now = gateway.clock.now()
    heard = gateway.roll.call(now)
    try:
        return await gateway.read(lambda tx: standing(heard, tx, now))
    except StoreUnavailable:
        return heard  # without the store's drains and penalties


@router.get("/members", summary="List the members of the gossip pool")
async def members(gateway: TheGateway) -> Sequence[MemberView]:
    """Return every host, by the word of gossip; failed ones stay for a day, those that left for an hour."""
    return gateway.roll.members(gateway.clock.now())


@router.get("/pools", summary="List the pools of workers that start and stop by rules")
async def pools(gateway: TheGateway) -> Sequence[PoolView]:
    """Return the pools, by the word of `warrener serve elastic`; `silent` after 15 s without a report."""
    return gateway.pools.list(gateway.clock.now())


@router.get("/health", summary="Tell whether submissions are taken", responses={503: {"model": Health}})
async def health(gateway: TheGateway, response: Response) -> Health:
    """Needs no token. 200: the store is there. Without the broker, runs are accepted and start later."""
    store, trouble = await asyncio.gather(
        gateway.store_there(lambda: _store_there(gateway)), gateway.broker_trouble(lambda: _broker_trouble(gateway))
    )
    response.status_code = 200 if store else 503
    return Health(store=store, broker=not trouble, broker_trouble=trouble, version=version("warrener"))


@router.get("/schema", summary="Get the JSON schema of workflows")
async def schema() -> Json:
    """Return the schema for editors; `warrener validate` finds more faults than a schema can."""
    return json_schema()


async def _store_there(gateway: Gateway) -> bool:
    try:
        async with asyncio.timeout(_PATIENCE_S):
            await gateway.read(lambda tx: tx.evidence.parked(1))
    except (Unavailable, TimeoutError):
        return False
    return not gateway.intake.is_refused


async def _broker_trouble(gateway: Gateway) -> str:
    """Return the trouble of the broker. It tells only publishers of its alarms, so this publishes."""
    try:
        async with asyncio.timeout(_PATIENCE_S):
            if not gateway.broker.trouble():
                await gateway.broker.publish(
                    Message(CONTROL, "probe", RollCall.KIND, encode(RollCall()), new_token(gateway.rng),
                            durable=False, mandatory=False)
                )  # fmt: skip
    except (Unavailable, TimeoutError) as error:
        return gateway.broker.trouble() or str(error) or "the broker does not answer in time"
    return gateway.broker.trouble()
