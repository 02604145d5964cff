"""Commit submissions in batches (group commit), and limit the backlog of accepted runs.

A commit costs about the same for one run as for hundreds. Submissions that arrive while a transaction is in progress
are therefore written together in the next one. No submission waits for others to arrive: the first one is written
immediately.

The backlog consists of accepted runs that no scheduler has started yet. They use no memory, but each new run has to
wait for all of them, and without a scheduler only the disk would limit their number. The gateway therefore rejects runs
beyond a limit. It counts the backlog periodically, which is cheap. Between counts, it adds its own runs to the total,
and it sees those of other gateways at the next count.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import partial

from warrener.api.runs import SubmitResponse, SubmittedRun
from warrener.core.errors import OverloadedError, StoreRejectedError, UnavailableError
from warrener.formats.json_utils import is_same_json
from warrener.messages.base import split_into_batches
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges, RunCommandChanges, ScheduleChanges
from warrener_services.control_plane.db.rows.runs import RunRow, WorkflowDefinitionRow
from warrener_services.gateway.submissions.validation import ValidatedSubmission

_MAX_BATCH_RUNS = 1_000
"""The maximum number of runs in a transaction that several submissions share."""
_RANDOM_KEY_PATTERN = re.compile("[0-9a-f]{20}")
"""A key that a client has drawn is almost always new, so it is looked up only if the database rejects it."""
_SERIES_GAP_S = 0.015
_FAILURE_WINDOW_S = 15.0
_MAX_ID_LEAD = timedelta(seconds=10)
_MAX_COMMIT_TRIES = 4
"""How often a rejected insert is attempted. Another gateway may have inserted the same key concurrently."""


@dataclass(slots=True, eq=False)
class _PendingSubmission:
    """A validated submission that is waiting to be committed."""

    submission: ValidatedSubmission
    notified_shard: int | None
    future: asyncio.Future[SubmitResponse] = field(default_factory=asyncio.Future)


class SubmissionWriter:
    """Queues submissions and commits them in batches."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._failed_at_s = self._finished_s = float("-inf")
        self._unfinished = 0
        self._waiting: list[_PendingSubmission] = []
        self._has_pending = asyncio.Event()
        self.next_call_at: datetime | None = None
        """The time after that in the last ID of a call. It is in the future just after a large submission."""

    def get_next_call_time(self, now: datetime) -> datetime:
        """Return the time for the ID of the next call. It follows a clock that has been set back."""
        return self.next_call_at if self.next_call_at and now < self.next_call_at < now + _MAX_ID_LEAD else now

    @property
    def is_quiet(self) -> bool:
        """Whether the next submission is a lone one, and not part of a series that is cheaper to start together."""
        return not self._unfinished and asyncio.get_running_loop().time() >= self._finished_s + _SERIES_GAP_S

    async def add(self, submission: ValidatedSubmission, notified_shard: int | None = None) -> SubmitResponse:
        """Queue a submission, and return once it is committed. Either all of its runs are committed, or none.

        `notified_shard` is that of `ChangeSet`.
        """
        pending = _PendingSubmission(submission, notified_shard)
        self._waiting.append(pending)
        self._has_pending.set()
        self._unfinished += 1
        try:
            return await pending.future
        finally:
            self._unfinished -= 1
            self._finished_s = asyncio.get_running_loop().time()

    @property
    def has_recent_failure(self) -> bool:
        """Whether the latest commit failed recently. A database with a full disk may still respond to reads."""
        return asyncio.get_running_loop().time() < self._failed_at_s + _FAILURE_WINDOW_S

    async def run(self) -> None:
        """Commit the queued submissions until cancelled."""
        while True:
            await self._has_pending.wait()
            self._has_pending.clear()
            waiting, self._waiting = self._waiting, []
            for batch in split_into_batches(
                waiting,
                lambda pending: len(pending.submission.rows),
                max_items=_MAX_BATCH_RUNS,
                max_size=_MAX_BATCH_RUNS,
            ):
                await self._write(batch)

    async def _write(self, batch: Sequence[_PendingSubmission]) -> None:
        """Commit a batch in one transaction. If that fails while the database is available, commit each separately."""
        try:
            responses = await self._commit(batch)
        except UnavailableError as error:
            self._failed_at_s = asyncio.get_running_loop().time()
            _fail_batch(batch, error)
        except Exception as error:  # noqa: BLE001 - the error is passed to the submitter
            if len(batch) == 1:
                _fail_batch(batch, error)
            for pending in batch if len(batch) > 1 else ():
                await self._write([pending])
        else:
            self._failed_at_s = float("-inf")
            for pending, response in zip(batch, responses, strict=True):
                if not pending.future.done():
                    pending.future.set_result(response)

    async def _commit(self, batch: Sequence[_PendingSubmission]) -> Sequence[SubmitResponse]:
        for attempt in range(_MAX_COMMIT_TRIES):
            try:
                return await self._store.apply(partial(_build_changes, batch=batch, is_first_try=not attempt))
            except StoreRejectedError:
                if attempt == _MAX_COMMIT_TRIES - 1:
                    raise
        raise AssertionError("unreachable")


def _fail_batch(batch: Sequence[_PendingSubmission], error: Exception) -> None:
    for pending in batch:
        if not pending.future.done():
            pending.future.set_exception(error)


def _build_changes(
    tx: Transaction, batch: Sequence[_PendingSubmission], *, is_first_try: bool
) -> tuple[list[SubmitResponse], ChangeSet]:
    keys = [row.run_key for pending in batch for row in pending.submission.rows]
    keys = [one for one in keys if not (is_first_try and _RANDOM_KEY_PATTERN.fullmatch(one.key))]
    known = tx.runs.get_by_keys(keys) if keys else {}
    new: list[RunRow] = []
    definitions: dict[str, WorkflowDefinitionRow] = {}
    responses: list[SubmitResponse] = []
    for pending in batch:
        results: list[SubmittedRun] = []
        for row in pending.submission.rows:
            existing = known.setdefault(row.run_key, _find_successor(tx, row, new) or row)
            if existing is row:
                new.append(row)
                definitions[row.digest] = pending.submission.definition
            elif row.continues is None and existing.latest_run is not None:
                existing = _find_latest_of_same_work(tx, existing)
            results.append(
                SubmittedRun.model_construct(
                    id=existing.id, key=row.key, new=existing is row, note=_describe_key_conflict(existing, row)
                )
            )
        responses.append(SubmitResponse.model_construct(runs=results))
    # All gateways insert rows in the same order. Otherwise, two with the same keys or definitions could deadlock.
    new.sort(key=lambda row: row.run_key)
    ids = {row.id for row in new}
    annotations = [
        annotation for pending in batch for annotation in pending.submission.annotations if annotation.run in ids
    ]
    occurrences = [
        occurrence for pending in batch for occurrence in pending.submission.occurrences if occurrence.run in ids
    ]
    audit_entries = [entry for pending in batch for entry in pending.submission.audit_entries if entry.run in ids]
    continued = [(earlier.id, row.id) for row in new if row.continues for earlier in tx.runs.list_chain(row)]
    definition_rows = [definitions[digest] for digest in sorted(definitions)]
    return responses, ChangeSet(
        notified_shard=batch[0].notified_shard,  # A lone submission finds no others waiting.
        runs=RunChanges(definitions=definition_rows, new=new, annotations=annotations, continued=continued),
        commands=RunCommandChanges(audit_entries=audit_entries),
        schedules=ScheduleChanges(occurrences=occurrences),
    )


def _find_successor(tx: Transaction, row: RunRow, new: Sequence[RunRow]) -> RunRow | None:
    """Return a run that already continues the run which this one would continue. A chain never forks."""
    if row.continues is None:
        return None
    return next((other for other in (*tx.runs.list_chain(row), *new) if other.continues == row.continues), None)


def _find_latest_of_same_work(tx: Transaction, run: RunRow) -> RunRow:
    """Return the run that a continued run's key stands for: the latest of its chain that has kept its parameters.

    A sweep that is submitted again therefore finds the results of its reruns.
    """
    return next((other for other in reversed(tx.runs.list_chain(run)) if is_same_json(other.params, run.params)), run)


def _describe_key_conflict(existing: RunRow, requested: RunRow) -> str:
    """Return a note if an idempotency key was reused with another workflow or other parameters, or else `""`."""
    if existing is requested:
        return ""
    if existing.digest != requested.digest:
        other = "a different workflow"
    elif not is_same_json(existing.params, requested.params):
        other = "different parameters"
    else:
        return ""
    return f"this key was submitted before, with {other}: the existing run is unchanged, and no new run was started"


_RECOUNT_INTERVAL = timedelta(seconds=5)
_RECOUNT_INTERVAL_WHEN_FULL = timedelta(seconds=1)
_RETRY_AFTER_S = 5.0


class RunBacklogLimiter:
    """Rejects submissions while too many accepted runs are waiting for a scheduler to start them."""

    def __init__(self, limit: Callable[[], int]) -> None:
        """Create a limiter. `limit` returns the current limit."""
        self._get_limit = limit
        self._size = 0
        self._counted_at: datetime | None = None
        self._lock = asyncio.Lock()

    async def add(self, runs: int, now: datetime, count: Callable[[int], Awaitable[int]]) -> None:
        """Count new runs towards the backlog of unstarted runs, or raise `OverloadedError` if it is full.

        `count` returns the size of the backlog in the database, counting no further than its argument.
        """
        async with self._lock:
            limit = self._get_limit()
            interval = _RECOUNT_INTERVAL if self._size < limit else _RECOUNT_INTERVAL_WHEN_FULL
            if self._counted_at is None or abs(now - self._counted_at) >= interval:  # The clock can be set back.
                self._size = await count(limit)
                self._counted_at = now
            if self._size >= limit:
                raise OverloadedError(
                    f"the backlog is full: {limit:,} accepted runs are waiting for a scheduler (the gateway's "
                    f"WARRENER_BACKLOG); nothing was accepted, retry in {_RETRY_AFTER_S:g} s. If this persists, "
                    "check that a scheduler is running and connected to the broker",
                    retry_after_s=_RETRY_AFTER_S,
                )
            self._size += runs
