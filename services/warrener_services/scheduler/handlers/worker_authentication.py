"""Decides which pool sent a worker's message, and limits the message to that pool's workers and attempts.

Every message from a worker passes three checks before a handler sees it:

1. `is_sent_by_pool`: its `user_id`, which the broker has validated, belongs to the pool whose queue it arrived in.
   Routing keys prove nothing, because a sender can add more of them in the headers `CC` and `BCC`.
2. `check_worker_name`: it names a worker of that pool. A handler can therefore take the pool from the worker's name.
3. `remove_foreign_attempts`: it does not mention attempts that were dispatched to another pool.

The checks inspect the fields of a message instead of listing its types, so they also cover types that are added later.
"""

from __future__ import annotations

from typing import TypeVar

from warrener.broker.base import BrokerDelivery
from warrener.broker.topology import REPORTS_EXCHANGE
from warrener.core.errors import ForgedMessageError
from warrener.messages.base import AttemptScopedModel, MessageBody
from warrener.model.pools import get_worker_pool, parse_pool_user, qualify_worker
from warrener_services.control_plane.db.rows.pools import PoolDirectory
from warrener_services.scheduler.tick.tick import Tick

B = TypeVar("B", bound=MessageBody)


def is_sent_by_pool(delivery: BrokerDelivery, pool: str, pools: PoolDirectory, own_user: str) -> bool:
    """Return whether a message comes from an active pool. `own_user` is this scheduler's broker user.

    A service may also forward or replay a pool's message, through an exchange to which no pool can write.
    """
    if delivery.exchange == REPORTS_EXCHANGE and delivery.user_id and parse_pool_user(delivery.user_id) is None:
        return pool in pools.active
    return pools.get_user_pool(delivery.user_id, own_user) == pool


def check_worker_name(body: MessageBody, pool: str) -> None:
    """Raise `ForgedMessageError` unless the message names a worker of the pool as its sender."""
    worker = getattr(body, "worker", "")
    if not worker or worker != qualify_worker(pool, worker.rpartition(".")[2]):
        raise ForgedMessageError(f"the pool {pool} sent a {body.KIND} message in the name of the worker {worker!r}")


def remove_foreign_attempts(tick: Tick, body: B) -> B:
    """Return a worker's message without the parts about attempts that are in flight in another pool.

    This must be called in the tick that handles the message, because a later tick may dispatch such an attempt.
    """
    if len(tick.state.fleet.pools.rows) == 1:
        return body
    fields = vars(body)
    attempts = tick.state.attempts
    pool = get_worker_pool(fields["worker"])
    for name, parts in fields.items():
        if isinstance(parts, list) and parts and isinstance(parts[0], AttemptScopedModel):
            own = [part for part in parts if (row := attempts.get(part.task, part.attempt)) is None or row.pool == pool]
            if len(own) < len(parts):
                tick.state.count_ignored("attempt of another pool")
                body = body.model_copy(update={name: own})
    return body
