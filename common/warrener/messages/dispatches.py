"""Messages from schedulers to workers: dispatches, and replies to claims, reports and heartbeats."""

from __future__ import annotations

from datetime import timedelta
from enum import Enum, auto
from typing import Annotated, Literal

from pydantic import Field

from warrener.core.errors import FailureCause
from warrener.formats.field_types import MAX_INT32, MessageText, Seconds, SequenceNumber, ShortString, UtcDatetime
from warrener.formats.json_utils import Json
from warrener.messages.base import (
    MAX_HELD_ATTEMPTS,
    MAX_REPLY_ITEMS,
    AttemptScopedModel,
    DigestText,
    InstanceIdText,
    MessageBody,
    MessageModel,
    NameText,
    RunIdText,
    Token,
    WorkerNameText,
)
from warrener.messages.files import FILES_FIELD, MAX_KNOWN_INPUTS, MAX_LAYERS, Layer, ShortDigest, TouchRequest
from warrener.messages.turns import HistoryPage
from warrener.model.attempt_progress import MAX_PROGRESS_LINE_LENGTH
from warrener.model.ids import DEFAULT_PROJECT, MAX_SHARDS, RunId, TaskRef
from warrener.model.task_kinds import TaskKind

DIRECT_DISPATCH_TTL = timedelta(hours=1)
"""How long after it was issued a direct dispatch may start without a claim."""
MAX_LIST_SIZE = 16
"""How many short jobs of one message a worker runs one after another in one slot."""
MAX_SECRETS_BYTES = 128 * 1024
"""All encrypted secrets of a project must fit into one dispatch. Each has more than 32 bytes in the database."""
_EncryptedSecret = Annotated[str, Field(max_length=MAX_SECRETS_BYTES)]


class RunSite(MessageModel):
    """The site that holds a run's directory. It is sent to a job that runs at a different site."""

    name: NameText
    site_dir_id: str = Field(default="", pattern=r"^[0-9a-z]{0,32}$")
    """The suffix of the ID of the site's directory, if it is known."""
    unreachable_timeout_s: Seconds | None = None
    """How long the site may be unreachable before the attempt counts as lost. `None` means to wait indefinitely."""


class UploadDownloadLink(MessageModel):
    """The parameters of the signed URL from which a worker downloads the uploaded files of a workflow.

    Any gateway serves `GET /api/v1/uploads/manifests/MANIFEST/chunks?content=…&until_s=…&signature=…`.
    """

    manifest: DigestText
    until_s: int = Field(ge=0, le=2**53)
    signature: Token
    run_signature: Token | None = None
    """The signature for `…/MANIFEST/run-values`, if a function's arguments refer to large parameters."""


class ClaimGrant(AttemptScopedModel):
    """A scheduler's permission for a worker to run an attempt, in reply to its claim or with the dispatch.

    `seq` is the sequence number of the claim message, or else of a heartbeat. The lease starts when that was sent.
    """

    token: Token
    seq: SequenceNumber
    run_site: RunSite | None = None
    """The run's site, if the attempt runs at a different site.

    A run has no site before its first grant.
    """
    pickle_key: ShortString = ""
    """For a job or a driver's call, the key for its pickled values. It depends on the worker's pool."""
    dispatched_at: UtcDatetime | None = None
    """When the attempt was last offered to the workers. It identifies this grant in `AttemptClaim.releases`."""


class JobWork(Enum):
    """What a dispatch asks of a job worker."""

    JOB = auto()
    TURN = auto()
    """A turn of a workflow function, with `history`."""
    FILE_REQUEST = auto()
    """A `FilesRequest` in the body."""
    TOUCH = auto()
    """Accepting a job's outputs, with `touch`."""


class Dispatch(AttemptScopedModel):
    """An instruction to a worker to run one attempt of a task.

    `body` is the rendered task spec for the task's kind (see `warrener.workflows.planning.definition`).

    `token` is set only for direct calls, and is derived from the attempt and the app. A claimed attempt receives its
    token in the grant.
    """

    task_name: ShortString
    workflow: ShortString
    task_kind: TaskKind
    project: NameText = DEFAULT_PROJECT
    """The run's project, which has its own store."""
    body: dict[str, Json]
    priority: int = Field(default=4, ge=0, le=9)
    timeout_s: Seconds | None = None
    expected_max_s: Seconds | None = None
    """For a job without a timeout, the duration that its earlier runs suggest it will not exceed."""
    max_queued_s: Seconds | None = None
    """How long a job may wait at a remote or batch target. This is what remains of its task's start timeout."""
    lease_s: Seconds = 30.0
    slots: int = Field(default=1, ge=1, le=MAX_INT32)
    on_lost: Literal["retry", "hold", "fail"] = "retry"
    retried_causes: list[FailureCause] = Field(default_factory=list, max_length=len(FailureCause))
    """The causes of an interrupted transfer after which the task is retried, so that its partial files are kept."""
    retries: dict[str, Json] | None = None
    """For a call that has retries left, which failures get one, as fields of `RetryPolicy`. Its hooks may ask."""
    token: Token | None = None
    run_signature: Token | None = None
    """For a call, the secret part of its token for the gateway. See `warrener.model.call_tokens`."""
    is_confined: bool = False
    """Whether the worker's pool requires containers. See `warrener.workflows.spec.confinement`."""
    check_inputs: bool = False
    """Whether the job is traced, and fails if it uses a file that is not among its inputs."""
    isolated: bool = False
    """Whether the call must run in a separate process, because workers died while running it."""
    progress: str = Field(default="", max_length=MAX_PROGRESS_LINE_LENGTH)
    """The previous attempt's last progress, as a line that `warrener.model.attempt_progress` parses."""
    first_run: RunIdText | None = None
    """For a task of a linked run, the first run of its chain."""
    call_signature: ShortString = ""
    """For a job that a workflow function has called, see `NewCall.signature`."""
    checkpoint_owner: tuple[RunIdText, Annotated[int, Field(ge=0, le=MAX_INT32)]] | None = None
    """The task of an earlier run from whose checkpoint the job continues."""
    layers: list[Layer] = Field(default_factory=list, max_length=MAX_LAYERS)
    """The manifests of the upstream tasks of a job or stage task. A later one takes precedence over an earlier one."""
    history: HistoryPage | None = None
    """For a turn of a driver, the part of its run's history that its worker may not have yet."""
    uncounted_attempts: int = Field(default=0, ge=0, le=MAX_INT32)
    """By how much `attempt` exceeds the number that users see, which counts only started attempts."""
    is_item: bool = False
    """Whether the task does the work of one item of a map. Its result is then stored in a file from a smaller size."""
    is_fast: bool = True
    """Whether the size and modification time of a large input that is read in place stand for its content."""
    is_cached: bool = False
    """Whether the job's result will be stored in the result cache."""
    known_inputs: list[ShortDigest] = Field(default_factory=list, max_length=MAX_KNOWN_INPUTS)
    """The input digests for which the cache has a result. A job with one of them is not started, but reported."""
    touch: TouchRequest | None = None
    """With this, the job is not started."""
    quota_error: MessageText = ""
    """Why the job must fail instead of starting, if its project is over its storage quota."""
    has_auto_memory: bool = False
    """Whether the scheduler chose the job's memory, because the task has `memory: auto`."""
    code_address: UploadDownloadLink | None = None
    """The download address for a task with `code`, if the database contains that manifest."""
    secrets: dict[ShortString, _EncryptedSecret] = Field(default_factory=dict, max_length=MAX_SECRETS_BYTES // 32)
    """The project's secrets that the job names, encrypted with its pool's key. An unreadable one is empty."""
    traceparent: str | None = Field(default=None, pattern=r"^00-[0-9a-f]{32}-[0-9a-f]{16}-0[01]$")
    """The W3C trace context of the attempt's span. Only jobs have it, and only if the scheduler exports traces."""
    run_site: RunSite | None = None
    """The run's site, which the worker copies here from the grant. Schedulers never set this field."""
    pickle_key: ShortString = ""
    """The worker copies this from the grant too."""
    gpus: list[ShortString] | None = Field(default=None, max_length=1_000)
    """The GPUs that the worker assigned to the attempt, if it has any. Schedulers never set this field."""
    requests_gpus: bool = False
    """Whether any task of the job's workflow requests GPUs. Otherwise a personal server hides none from the job."""
    queued_until_s: float | None = Field(default=None, ge=0, le=2**53, allow_inf_nan=False)
    """When `max_queued_s` ends, as a Unix time on the worker's clock. The worker sets this when it submits the job."""
    grant: ClaimGrant | None = None
    """The attempt's grant, if the receiver is the only worker that could have claimed it."""

    @property
    def work(self) -> JobWork:
        """What a job worker has to do."""
        if self.history is not None:
            return JobWork.TURN
        if FILES_FIELD in self.body:
            return JobWork.FILE_REQUEST
        return JobWork.JOB if self.touch is None else JobWork.TOUCH

    @property
    def chain_id(self) -> RunId:
        """The run ID that the task's code sees. It is the same in all runs of a chain."""
        return self.first_run or self.run

    @property
    def checkpoint_ref(self) -> TaskRef:
        """The task after which the job's checkpoint is named."""
        return TaskRef(*self.checkpoint_owner or (self.run, self.n))


class DispatchBatch(MessageBody):
    """A signed message that tells a worker to run one or more attempts.

    Either all of them need the scheduler's permission (a claim) before they start, or none does. The header `signature`
    contains the signature of the entire body.
    """

    kind: Literal["dispatches/1"] = "dispatches/1"
    issued_at: UtcDatetime
    dispatches: list[Dispatch] = Field(min_length=1, max_length=1_000)
    claim: bool = True
    """Whether each attempt must be claimed before it starts. A redelivered dispatch must always be claimed."""
    report_shard: int | None = Field(default=None, ge=0, le=MAX_SHARDS - 1)
    """The shard whose queue receives the reports of direct calls.

    A scheduler names the same one of its shards in all batches, so that workers can combine the reports of many batches
    in one message. The default is the shard of the first dispatch.
    """


class ClaimRejection(AttemptScopedModel):
    """A scheduler's refusal of a worker's request (claim) to run an attempt.

    The worker discards the dispatch or, if `requeue` is true, returns it to the queue for another worker.
    """

    reason: MessageText
    seq: SequenceNumber
    requeue: bool = False


class ReportReceipt(AttemptScopedModel):
    """A scheduler's confirmation that it has stored an attempt's result, so that the worker can delete its copy.

    `applied` is false if the report was late or did not come from the attempt's worker.
    """

    applied: bool


class StopAttemptCommand(AttemptScopedModel):
    """An instruction to stop an attempt, because it was cancelled or no longer belongs to this worker."""

    reason: Literal["cancelled", "revoked"]


class LeaseExtension(MessageModel):
    """The reply to a heartbeat. The leases of these attempts restart at the time when heartbeat `seq` was sent."""

    seq: SequenceNumber
    attempts: list[AttemptScopedModel] = Field(max_length=MAX_HELD_ATTEMPTS)


class WorkerSlotLimit(MessageModel):
    """The number of slots that a worker may use from now on, or `None` for all. Running attempts continue."""

    slots: int | None = Field(default=None, ge=0, le=100_000)
    reason: MessageText = ""


class SchedulerReplyToWorker(MessageBody):
    """A shard leader's replies to one worker.

    `instance_id` is the ID of the worker instance to which the message is addressed. Other instances of that worker
    ignore the grants, rejections and lease extensions. They still process stop commands, and also receipts, because the
    report spool survives a restart.
    """

    kind: Literal["scheduler-reply/1"] = "scheduler-reply/1"
    instance_id: InstanceIdText
    grants: list[ClaimGrant] = Field(default_factory=list, max_length=MAX_REPLY_ITEMS)
    rejections: list[ClaimRejection] = Field(default_factory=list, max_length=MAX_REPLY_ITEMS)
    receipts: list[ReportReceipt] = Field(default_factory=list, max_length=MAX_REPLY_ITEMS)
    stops: list[StopAttemptCommand] = Field(default_factory=list, max_length=MAX_REPLY_ITEMS)
    extensions: list[LeaseExtension] = Field(default_factory=list, max_length=MAX_REPLY_ITEMS)
    dropped_drivers: list[AttemptScopedModel] = Field(default_factory=list, max_length=MAX_REPLY_ITEMS)
    """The workflow functions whose process must end, unless it has had a later turn than this one."""
    paused_runs: list[RunIdText] = Field(default_factory=list, max_length=MAX_REPLY_ITEMS)
    """The runs that have just been paused. The worker gives back those of their jobs that have not started."""
    limit: WorkerSlotLimit | None = None
    """A new slot limit, sent when the worker is drained or its host is restricted after failures."""
    last_heartbeat_seq: SequenceNumber | None = None
    """The sequence number of the last heartbeat that the sender received from the worker. An outsider cannot know it.
    """
    instance_token: Token | None = None
    """The claim token of `NO_ATTEMPT`, sent to a worker instance that requested a proof of its identity."""
    secrets_key: ShortString = ""
    """The key of the worker's pool for `Dispatch.secrets`. It must never be stored."""


class DuplicateWorkerNotice(MessageBody):
    """An instruction to a worker instance to exit because another running worker has the same name.

    It is signed like a dispatch.
    """

    kind: Literal["duplicate-worker/1"] = "duplicate-worker/1"
    worker: WorkerNameText
    instance_id: InstanceIdText
    host: str = Field(max_length=255)
    """The host of the other worker."""
