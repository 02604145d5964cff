"""Asks one worker a question through the broker."""

from __future__ import annotations

import asyncio

from warrener.broker.base import Broker
from warrener.broker.topology import get_reply_queue
from warrener.messages.base import decode
from warrener.messages.reports import FullLogRequest
from warrener.messages.restarts import RestartRequest
from warrener.messages.run_files import RunFileRequest
from warrener.messages.sensors import SensorCheckRequest
from warrener.messages.signing import DispatchSigner
from warrener.model.pools import get_worker_pool, parse_pool_user
from warrener.runtime.messaging import B, build_inbox_message
from warrener_services.control_plane.db.rows.pools import PoolDirectory


async def request_reply(
    broker: Broker,
    requester: str,
    worker: str,
    request: FullLogRequest | RestartRequest | RunFileRequest | SensorCheckRequest,
    reply_type: type[B],
    *,
    pools: PoolDirectory,
    timeout_s: float,
    signer: DispatchSigner | None = None,
) -> B:
    """Send a request to a worker's inbox, and return the first reply from a current user of the worker's pool.

    The reply arrives in a temporary queue that exists only during this call.

    Args:
        broker: The broker to use.
        requester: The name of the calling service, which becomes part of the reply queue's name.
        worker: The worker's full name. The caller must have checked that its pool may see the request.
        request: The request to send.
        reply_type: The expected type of the reply.
        pools: The current worker pools.
        timeout_s: How long to wait for a reply.
        signer: The key with which to sign the request, if any.

    Raises:
        TimeoutError: If no reply arrives within `timeout_s`.
        InvalidMessageError: If the reply is invalid.
        BrokerUnavailableError: If the broker is unavailable.
    """
    pool = get_worker_pool(worker)
    message = build_inbox_message(f"worker.{worker}", request, request.token, signer=signer, ttl_s=timeout_s)
    async with asyncio.timeout(timeout_s):
        replies = await broker.subscribe([get_reply_queue(requester, request.token, pool)], prefetch=1)
        try:
            await broker.publish(message)
            while True:
                (reply,) = await replies.receive(1)
                # A gateway does not know the schedulers' user, which the workers of the pool `default` may share.
                service_user = None if parse_pool_user(reply.user_id or "") else reply.user_id
                if pools.get_user_pool(reply.user_id, service_user) == pool:
                    return decode(reply.kind, reply.body, reply_type)
                await replies.ack([reply])
        finally:
            await replies.close()
