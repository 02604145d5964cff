"""Loads the cache entries on which the decision about a task depends."""

from __future__ import annotations

from collections.abc import Iterable

from warrener.messages.reports import AttemptClaim, AttemptReport
from warrener.model.ids import TaskRef
from warrener_services.control_plane.cache.cache_keys import join_key
from warrener_services.control_plane.cache.resolve import Examine, Resolution, Work, list_entry_keys
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.events.topics import compute_short_digest
from warrener_services.scheduler.lifecycle.reuse.cached_tasks import get_pickle_scope
from warrener_services.scheduler.tick.tick import Tick


def load_entries(tick: Tick, row: TaskRow, work_key: str, key: str | None) -> list[ResultCacheEntryRow]:
    """Return the entries that `resolve` needs for a task, without its own lease. `key` is its whole key, if known."""
    if key is None:
        entries = tick.results.list_by_work(work_key)
    else:
        entries = [*tick.results.load(list_entry_keys(work_key, key, get_pickle_scope(tick, row.run))).values()]
    found = []
    for entry in entries:
        try:
            holder = _find_holder(tick, entry) if entry.is_lease else None
        except ValueError:  # The holder's row is damaged. That ends its run, but must not stop this one.
            found.append(entry)
            continue
        if entry.is_lease and (holder is None or not holder.holds_cache_lease):
            tick.results.drop_abandoned(entry)  # It has ended since the read, or a backup was restored.
        elif holder is None or holder.ref != row.ref:
            found.append(entry)
    return found


def _find_holder(tick: Tick, lease: ResultCacheEntryRow) -> TaskRow | None:
    return tick.state.attempts.in_flight.get(TaskRef(lease.run, lease.n)) or tick.tasks.find(lease.run, lease.n)


def preload_entries(tick: Tick, attempts: Iterable[AttemptClaim | AttemptReport]) -> None:
    """Read together what the claims or the reports of one message will need from the cache."""
    keys = list[str]()
    work_keys = list[str]()
    for attempt in attempts:
        row = tick.state.attempts.get(attempt.task, attempt.attempt)
        if row is None or (miss := row.wait_state.miss) is None:
            continue
        keys.append(miss.lease)
        if miss.key is not None:
            keys += list_entry_keys(miss.work_key, miss.key, get_pickle_scope(tick, row.run))
        elif isinstance(attempt, AttemptClaim):
            work_keys.append(miss.work_key)
        elif attempt.inputs is not None:
            keys.append(join_key(miss.work_key, attempt.inputs.digest))
    tick.results.preload_work(work_keys)
    tick.results.load(keys)


def hash_entries(entries: Iterable[ResultCacheEntryRow]) -> str:
    """Return a digest that changes when one of some entries is added, removed or replaced."""
    versions = sorted(f"{entry.key} {entry.ticket}" for entry in entries)
    return compute_short_digest(" ".join(versions)) if versions else ""


def find_likely_result(tick: Tick, work: Work, resolution: Resolution) -> ResultCacheEntryRow | None:
    """Return the most recently used of the valid results that a task may match once its inputs are examined."""
    entries = resolution.entries if isinstance(resolution, Examine) else ()
    results = (entry for entry in entries if not entry.is_lease and not work.has_expired(entry, tick.now))
    return max(results, key=lambda entry: entry.used_at, default=None)
