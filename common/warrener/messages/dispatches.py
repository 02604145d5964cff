"""From schedulers to workers: orders, and the answers to claims, reports and heartbeats."""

from __future__ import annotations

from datetime import timedelta
from typing import Literal

from pydantic import Field

from warrener.core.field_types import MAX_INT32, Count, MessageText, Seconds, SequenceNumber, ShortString, UtcDatetime
from warrener.core.ids import DEFAULT_PROJECT, MAX_SHARDS
from warrener.core.json_utils import Json
from warrener.core.kinds import TaskKind
from warrener.messages.base import (
    MAX_HELD_ATTEMPTS,
    MAX_REPLY_ITEMS,
    AttemptModel,
    InstanceIdText,
    MessageBody,
    MessageModel,
    NameText,
    Token,
    WorkerNameText,
)
from warrener.scheduling.progress import MAX_PROGRESS_LINE_LENGTH

DIRECT_DISPATCH_TTL = timedelta(hours=1)
"""How long after it was issued a direct order may start without a claim."""

MAX_STALE_RANGES = 1_000


class RunSite(MessageModel):
    """The site with the folder of a run, for a job that is a guest at another one."""

    name: NameText
    folder: str = Field(default="", pattern=r"^[0-9a-z]{0,32}$")
    """The end of the id of the site's folder, if that is known."""
    patience_s: Seconds | None = None
    """The attempt is lost once that site was out of reach for so long; None: it waits."""


class CodePackageAddress(MessageModel):
    """The signed address of a job's code: `GET /packs/DIGEST/pieces/N?until_s=…&signature=…` at any gateway."""

    pieces: int = Field(ge=1, le=1_000)
    until_s: int = Field(ge=0, le=2**53)
    signature: Token


class Dispatch(AttemptModel):
    """One task to do. `body` is the rendered section of its kind (see `warrener.workflow.planning.definition`).

    `token` is set for direct calls only: the proof for (attempt, app). A claimed attempt gets its token by the grant.
    """

    task_name: ShortString
    workflow: ShortString
    task_kind: TaskKind
    project: NameText = DEFAULT_PROJECT
    """The project of its run: a part of the path of the run's folder."""
    body: dict[str, Json]
    priority: int = Field(default=4, ge=0, le=9)
    timeout_s: Seconds | None = None
    lease_s: Seconds = 30.0
    weight: int = Field(default=1, ge=1, le=MAX_INT32)
    on_lost: Literal["retry", "hold", "fail"] = "retry"
    token: Token | None = None
    isolated: bool = False
    """Whether the call runs in a process of its own, because workers died or fell silent with it."""
    progress: str = Field(default="", max_length=MAX_PROGRESS_LINE_LENGTH)
    """How far the attempt before was, by its own words: a line as `warrener.scheduling.progress` reads it."""
    first_attempt: int = Field(default=1, ge=1, le=2**31 - 1)
    """The first attempt that did the same work as this one. Attempts with the same value share their checkpoint."""
    iteration: int = Field(default=1, ge=1, le=MAX_INT32)
    """The iteration of a job or stage task with `repeat`. It builds on earlier iterations, not on earlier attempts."""
    stale_outputs: list[tuple[Count, Count, Count]] = Field(default=[], max_length=MAX_STALE_RANGES)
    """Tasks of the run whose output files are removed before this one starts: the numbers of the first and the last
    task of a range, and their last stale attempt."""
    code_at: CodePackageAddress | None = None
    """Set for a job with `code`, if the store has that pack."""
    run_site: RunSite | None = None
    """No scheduler writes it: the worker keeps that of the grant here."""
    gpus: list[ShortString] | None = Field(default=None, max_length=1_000)
    """No scheduler writes it: the devices that the worker has given it, if the worker has any."""


class DispatchBatch(MessageBody):
    """A bundle of orders, all claimed or all direct. The signature of the whole body is in the header `signature`."""

    kind: Literal["orders/1"] = "orders/1"
    issued_at: UtcDatetime
    orders: list[Dispatch] = Field(min_length=1, max_length=1_000)
    claim: bool = True
    """Whether each must be claimed before it starts. A redelivered order is claimed in any case."""
    home: int | None = Field(default=None, ge=0, le=MAX_SHARDS - 1)
    """The shard whose queue takes the reports of direct calls: one of the sender's, the same in all that it sends, so
    that reports of many bundles travel together. Without it: the shard of the first order."""


class ClaimGrant(AttemptModel):
    """The attempt is yours. `seq` is the number of the claim: the lease counts from the sending of that claim."""

    token: Token
    seq: SequenceNumber
    run_site: RunSite | None = None
    """Set if the attempt is a guest. A run has no site before its first grant, so an order cannot say it."""


class ClaimRejection(AttemptModel):
    """The attempt is not yours: drop the order, or, with `back`, give it back for another worker."""

    reason: MessageText
    seq: SequenceNumber
    back: bool = False


class ReportReceipt(AttemptModel):
    """The report of a claimed attempt is committed; forget it. `applied` is false for late and strange ones."""

    applied: bool


class StopCommand(AttemptModel):
    """Stop this attempt: it is cancelled, or no longer yours."""

    reason: Literal["cancelled", "not yours"]


class LeaseExtension(MessageModel):
    """The answer to one heartbeat: these attempts' leases begin anew at the sending of heartbeat `seq`."""

    seq: SequenceNumber
    attempts: list[AttemptModel] = Field(max_length=MAX_HELD_ATTEMPTS)


class SlotLimit(MessageModel):
    """How many of its slots a worker may fill from now on; None: all of them. Running attempts go on."""

    slots: int | None = Field(default=None, ge=0, le=100_000)
    reason: MessageText = ""


class SchedulerReply(MessageBody):
    """An owner's answers to one worker.

    `boot` names the life of the worker it is meant for; other lives ignore grants, refusals and extensions, but heed
    receipts (a spool outlives its boot) and stops.
    """

    kind: Literal["answers/1"] = "answers/1"
    boot: InstanceIdText
    grants: list[ClaimGrant] = Field(default_factory=list, max_length=MAX_REPLY_ITEMS)
    refusals: list[ClaimRejection] = Field(default_factory=list, max_length=MAX_REPLY_ITEMS)
    receipts: list[ReportReceipt] = Field(default_factory=list, max_length=MAX_REPLY_ITEMS)
    stops: list[StopCommand] = Field(default_factory=list, max_length=MAX_REPLY_ITEMS)
    extensions: list[LeaseExtension] = Field(default_factory=list, max_length=MAX_REPLY_ITEMS)
    limit: SlotLimit | None = None
    """Set if the worker should obey another limit: it is drained, or its host is in the penalty box."""
    heard: SequenceNumber | None = None
    """The number of the last heartbeat that the sender heard of the worker: no stranger can know it."""
    proof: Token | None = None
    """The token of `NO_ATTEMPT` for a life that has asked for a proof."""


class DuplicateWorkerNotice(MessageBody):
    """This life of a worker has the name of another living worker, and must end. Signed as orders are."""

    kind: Literal["nametaken/1"] = "nametaken/1"
    worker: WorkerNameText
    boot: InstanceIdText
    host: str = Field(max_length=255)
    """The host of the other worker."""
