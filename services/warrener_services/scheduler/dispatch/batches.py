"""Orders as messages: the orders that travel together, and their queue."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from datetime import timedelta
from functools import lru_cache

from warrener.broker.base import Message
from warrener.core import task_queues
from warrener.core.ids import DEFAULT_PROJECT, new_token
from warrener.core.json_utils import compact
from warrener.core.kinds import Kind
from warrener.core.task_queues import Lane
from warrener.db.rows.tasks import TaskRow
from warrener.messages.dispatches import DIRECT_FOR, Orders, PackAddress
from warrener.messages.signing import HEADER
from warrener.messages.topology import ORDERS
from warrener.scheduling.credit import LONG, bundle_size
from warrener.scheduling.ordering import TOP
from warrener.workflow.spec.policy import is_said, policy_of
from warrener_services.scheduler.dispatch.attempt_specs import body_of, policy_for
from warrener_services.scheduler.handlers.telemetry import last_progress
from warrener_services.scheduler.handlers.worker_failures import is_apart
from warrener_services.scheduler.lifecycle.stale_outputs import stale_ranges
from warrener_services.scheduler.lifecycle.start_timeout import grace_deadline
from warrener_services.scheduler.state.scheduler_state import Book
from warrener_services.scheduler.tick.tick import Tick

_FETCHED_WITHIN = timedelta(days=1)
MAX_BUNDLE_BYTES = 512 * 1024
"""The largest sum of the sections of a bundle, as JSON in ASCII; a message may hold twice as much."""


def send_all(tick: Tick, ordered: Sequence[tuple[TaskRow, float | None]], lane: Lane, workers: int) -> None:
    """Send the orders of a release in their turn, each with its expected run time; light calls follow in bundles."""
    light: dict[bool, list[TaskRow]] = {False: [], True: []}
    are_known, long_s = True, LONG.total_seconds()
    for row, seconds in ordered:
        if _is_light(row) and row.level != TOP and not row.templated and (seconds is None or seconds < long_s):
            light[not (row.limits or "grace_s" in row.policy) or is_direct(tick, row)].append(row)
            are_known = are_known and seconds is not None
            continue
        tick.doing = row.ref
        if row.worker is None:
            send(tick, [row], lane)
        else:  # a heavy order that nobody wants any more must not keep its worker waiting
            send(
                tick,
                [row],
                task_queues.of_worker(row.worker),
                lives=tick.terms.order_timeout if row.weight > 1 else None,
            )
    tick.doing = None
    for alike in filter(None, light.values()):
        for bundle in _bundles(tick.book, alike, lane, workers, are_known=are_known):
            send(tick, bundle, lane)


def is_direct(tick: Tick, row: TaskRow) -> bool:
    """Tell whether a worker may start this task without a claim."""
    if not _is_light(row) or (row.limits and tick.book.limits.are_strict(row.limits)):
        return False
    deadline = grace_deadline(tick, row)  # only the answer to a claim can keep a call from starting after its grace
    return deadline is None or deadline - tick.now > DIRECT_FOR


def _is_light(row: TaskRow) -> bool:
    return row.kind == Kind.CALL and row.weight == 1 and row.worker is None and not policy_of(row.policy).once


def _bundles(
    book: Book, light: Sequence[TaskRow], lane: Lane, workers: int, *, are_known: bool
) -> Iterator[list[TaskRow]]:
    mean = timedelta(seconds=book.lanes[lane].mean_s)
    size = bundle_size(orders=len(light), workers=workers, mean=mean, are_known=are_known)
    bundle: list[TaskRow] = []
    weighs = 0
    for row in light:
        if bundle and (len(bundle) == size or weighs + len(row.section) > MAX_BUNDLE_BYTES):
            yield bundle
            bundle, weighs = [], 0
        bundle.append(row)
        weighs += len(row.section)
    if bundle:
        yield bundle


def send(tick: Tick, rows: Sequence[TaskRow], lane: Lane, *, lives: timedelta | None = None) -> None:
    """Send the order of these tasks to a lane; `lives`: how long it may wait there."""
    direct = is_direct(tick, rows[0])
    body = write_orders(tick, rows, claim=not direct, lane=lane, lives=lives)
    tick.out.order(
        rows[0].shard,
        Message(
            exchange=ORDERS,
            routing_key=lane,
            kind=Orders.KIND,
            body=body,
            message_id=new_token(tick.terms.rng),
            priority=max([tick.lifted.get(row.ref, row.priority) for row in rows]),
            headers={HEADER: tick.terms.keys.signer.sign(body)},
            expires=lives,
        ),
    )


def write_orders(
    tick: Tick, rows: Sequence[TaskRow], *, claim: bool, lane: Lane, lives: timedelta | None = None
) -> bytes:
    """Write the body of an `orders/1` message; sections are JSON already and are copied as they are."""
    before = last_progress(tick, rows)
    orders = ",".join(_order_json(tick, row, before.get(row.ref), claim=claim) for row in rows)
    issued_at = tick.now.isoformat()
    flag = "true" if claim else "false"
    home = min(tick.book.epochs)  # any of our shards would do; all orders name the same one
    expires_at = (tick.now + (lives or tick.terms.order_timeout)).isoformat()
    head = (
        f'"kind":"{Orders.KIND}","to":"{lane}","expires_at":"{expires_at}","kid":"{tick.terms.keys.signer.kid}",'
        f'"issued_at":"{issued_at}","claim":{flag},"home":{home}'
    )
    return f'{{{head},"orders":[{orders}]}}'.encode()


def _order_json(tick: Tick, row: TaskRow, before: str | None, *, claim: bool) -> str:
    policy, section = row.policy, row.section
    if row.tries or row.templated:
        policy, section = policy_for(tick, row), body_of(tick, row, row.attempt)
    priority = tick.lifted.get(row.ref, row.priority)
    same = _same_for_many(row.name, row.workflow, row.kind, priority, row.weight, policy, tick.terms.lease_of(row))
    token = ""
    if not claim:
        app = task_queues.app_of(row.lane) or ""
        token = f',"token":"{tick.terms.keys.claims.direct_token(row.attempt_ref, app)}"'
    isolated = ',"isolated":true' if is_apart(tick, row) else ""
    within = "" if row.project == DEFAULT_PROJECT else f',"project":"{row.project}"'
    progress = f',"progress":{json.dumps(before)}' if before else ""
    own = f'"run":"{row.run}","n":{row.n},"attempt":{row.attempt}{token}{isolated}{within}{progress}'
    if row.first_attempt is not None:
        own += f',"first_attempt":{row.first_attempt}'
    if row.kind in (Kind.JOB, Kind.STAGE) and is_said(policy, "repeats"):
        packed = json.loads(row.section)
        if "repeat" in packed:  # the reader of a map's list repeats without iterations
            own += f',"iteration":{packed["item"]["iteration"]}'
    if claim and (stale := stale_ranges(tick, row)):
        own += f',"stale_outputs":{json.dumps(stale)}'
    if claim and row.kind == Kind.JOB and '"code":' in section:
        own += _code_at(tick, json.loads(section).get("code"))
    return f'{{{own},{same},"body":{section}}}'


def _code_at(tick: Tick, digest: str | None) -> str:
    """Write the field with the signed address of a job's pack."""
    if digest is None or (pack := tick.tx.packs.whole(digest)) is None:
        return ""
    until_s = int((tick.now + tick.terms.order_timeout + _FETCHED_WITHIN).timestamp())
    address = PackAddress(pieces=len(pack.pieces), until_s=until_s, signature=pack.signature(until_s))
    return f',"code_at":{address.model_dump_json()}'


@lru_cache(maxsize=4096)
def _same_for_many(  # noqa: PLR0917 - what tasks of the same definition have in common
    name: str, workflow: str, kind: str, priority: int, weight: int, policy: str, lease: timedelta
) -> str:
    """Write the fields of an order that tasks of many runs have in common."""
    said = policy_of(policy)
    fields = {
        "task_name": name, "workflow": workflow, "task_kind": kind, "priority": priority, "weight": weight,
        "on_lost": said.on_lost, "timeout_s": said.timeout_s, "lease_s": lease.total_seconds(),
    }  # fmt: skip
    return compact(fields)[1:-1]
