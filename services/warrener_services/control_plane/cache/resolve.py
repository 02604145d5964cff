"""Decides whether a task reuses a result. The scheduler, linked runs and dry runs all ask `resolve`.

A result has a key in two halves. The *work key* covers what the scheduler knows: the command, its variables, its
software and so on. The *input digest* covers the files and programs that a job would read, which only a worker can
see. Examining those costs a round trip, so `resolve` asks for it only when the answer can matter:

    the cache has nothing with this work key          Execute; the job's report brings the input digest
    it has something, and the inputs are not known    Examine
    a valid result has the whole key                  Reuse
    another task is computing that result             Follow
    otherwise                                         Execute

A task that computes a result holds a *lease* while its attempt is in flight. A lease is a cache entry without an
output. Its key says which result the task computes or, until the task's inputs are known, only which work it does.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple

from warrener.formats.json_utils import Json
from warrener.messages.files import MAX_KNOWN_INPUTS, TouchRequest, parse_task_files
from warrener.model.task_states import NO_RESULT_REASON
from warrener.scheduling.wait_state import ExaminedInputs
from warrener.sdk.encoding import is_pickled_output, parse_output
from warrener_services.control_plane.cache.cache_keys import (
    OLD_RESULT_REASON,
    PickleScope,
    WorkKey,
    describe_key_change,
    list_file_parts,
    list_work_parts,
)
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow
from warrener_services.control_plane.db.rows.runs import RunRow

FORCED_REASON = "it is forced to run"
CHANGED_OUTPUTS_REASON = "its outputs in the workflow's directory were changed or deleted"
_CHANGED_INPUTS_REASON = "its inputs changed"


class Work(NamedTuple):
    """What a task would do, and which results it accepts.

    Attributes:
        key: Its work key.
        scope: The pickles that its run may load.
        ttl: The maximum age of a result, if there is one.
        is_forced: Whether it accepts no result at all.
    """

    key: WorkKey
    scope: PickleScope
    ttl: timedelta | None = None
    is_forced: bool = False

    def lacks_inputs(self, inputs: ExaminedInputs | None) -> bool:
        """Return whether a decision may depend on files that nobody has examined."""
        return inputs is None and self.key.reads_files

    def has_expired(self, result: ResultCacheEntryRow, now: datetime) -> bool:
        """Return whether a result is too old for the task."""
        return self.ttl is not None and now - result.at >= self.ttl


class Reuse(NamedTuple):
    """The task takes this result."""

    result: ResultCacheEntryRow


class Follow(NamedTuple):
    """The task waits for the one that holds this lease."""

    lease: ResultCacheEntryRow


class Examine(NamedTuple):
    """A worker must examine the task's inputs. One of these entries may then match."""

    entries: Sequence[ResultCacheEntryRow]


class Execute(NamedTuple):
    """The task runs. `reason` is empty if no result has its key, which `explain_miss` can put into words."""

    reason: str = ""


Resolution = Reuse | Follow | Examine | Execute


def resolve(
    work: Work, inputs: ExaminedInputs | None, entries: Sequence[ResultCacheEntryRow], now: datetime
) -> Resolution:
    """Decide what a task does. This is a pure function.

    Args:
        work: The task.
        inputs: What a worker has found out about its inputs, if one has examined them.
        entries: Results and leases with its work key. Without `inputs`, all of them, or any number above
            `MAX_KNOWN_INPUTS`. With `inputs`, at least those that `list_entry_keys` names.
        now: The time at which the task first asked. A result that it has waited for is thus never too old.
    """
    if work.lacks_inputs(inputs):
        relevant = [entry for entry in entries if entry.is_lease or not work.is_forced]
        if relevant or len(entries) > MAX_KNOWN_INPUTS:  # A lease may be among the entries that were left out.
            return Examine(relevant)
        return Execute(FORCED_REASON if work.is_forced else "")
    key = work.key.add_inputs(inputs.digest if inputs else "")
    by_key = {entry.key: entry for entry in entries}
    result = by_key.get(select_result_key(key, by_key.get(key), work.scope))
    reason = FORCED_REASON if work.is_forced else ""
    if result is not None and not reason:
        reason = _find_stale_reason(result, work, inputs, now)
        if not reason:
            return Reuse(result)
    lease = by_key.get(to_lease_key(key)) or by_key.get(to_lease_key(work.key.digest))
    return Execute(reason) if lease is None else Follow(lease)


def _find_stale_reason(result: ResultCacheEntryRow, work: Work, inputs: ExaminedInputs | None, now: datetime) -> str:
    if not parse_task_files(result.files).matches_project(inputs.project_outputs if inputs else None):
        return CHANGED_OUTPUTS_REASON
    if work.has_expired(result, now):
        return "its cached result has expired"
    return ""


def is_forced_by_run(spec: Mapping[str, Json], run: RunRow) -> bool:
    """Return whether a run's `force` covers the task with this unresolved spec, which then accepts no result."""
    return bool(run.force) or "is_forced" in spec


def build_work(key: WorkKey, scope: PickleScope, cache: Mapping[str, Json], *, is_forced: bool) -> Work:
    """Return the work of a task with these `cache` options."""
    ttl = timedelta(seconds=cache["ttl"]) if "ttl" in cache else None
    return Work(key, scope, ttl, is_forced)


def get_traced_key(result: ResultCacheEntryRow) -> WorkKey:
    """Return the work key of a job that has the trace ID of a result. It lacks the parts."""
    return WorkKey(result.work_key, result.task_id, {}, reads_files=True, has_inputs=True)


def build_touch_request(fields: Mapping[str, Json], previous: ResultCacheEntryRow | None) -> TouchRequest:
    """Return the request for a job with these `touch` fields, given the result that it has computed or used last."""
    if previous is None:
        return TouchRequest(**fields)
    files = parse_task_files(previous.files)
    return TouchRequest(**fields, time_s=previous.at.timestamp(), files=files, output=parse_output(previous.output))


def to_lease_key(key: str) -> str:
    """Return the key of the lease for a result, or for all results of some work."""
    return f"{key}+"


def list_entry_keys(work_key: str, key: str, scope: PickleScope) -> list[str]:
    """Return the keys of the entries that matter to a task whose whole key is known."""
    return [key, scope.restrict(key), to_lease_key(key), to_lease_key(work_key)]


def select_result_key(key: str, shared: ResultCacheEntryRow | None, scope: PickleScope) -> str:
    """Return the key under which a task finds or stores its result, given the entry that has its whole key.

    If that shared result contains a pickle that the task's run must not load, the task gets a key of its own. It thus
    computes the result once for its scope, and leaves the shared entry alone.
    """
    is_foreign = shared is not None and (shared.owner, shared.pool) != scope and is_pickled_output(shared.output)
    return scope.restrict(key) if is_foreign else key


def explain_miss(key: WorkKey, inputs: ExaminedInputs | None, previous: ResultCacheEntryRow | None) -> str:
    """Say what has changed since the `previous` result of a task. Without `inputs`, no files are named."""
    if previous is None:
        return NO_RESULT_REASON
    stored = json.loads(previous.parts)
    before = list_work_parts(stored)
    after = key.parts
    # The report of a job that has outlived its worker does not name the files.
    names_files = before != stored or not parse_task_files(previous.files).inputs
    if inputs is not None and key.has_inputs and names_files and not inputs.change:
        before = stored
        after = key.parts | list_file_parts(inputs.parts)
    if change := describe_key_change(before, after):
        return change
    if previous.work_key != key.digest:
        return OLD_RESULT_REASON if previous.owner is None else "the cache scope changed"  # Format 1 has no owner.
    return (inputs and inputs.change) or _CHANGED_INPUTS_REASON
