"""Tracks the entries of the result cache that one tick reads or changes."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from warrener.messages.files import MAX_KNOWN_INPUTS
from warrener.model.ids import RunId, TaskRef
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ResultCacheChanges
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow, ResultUse

_MAX_WORK_ENTRIES = MAX_KNOWN_INPUTS + 2
"""The lease of the task that asks must not hide the one entry too many."""


class TickResults:
    """A tick's view of the result cache, which overlays its uncommitted changes on the database."""

    def __init__(self, tx: Transaction) -> None:
        self._tx = tx
        self.released: dict[TaskRef, ResultCacheEntryRow | None] = {}
        """The tasks whose attempts have ended with their leases. A lease is None if it had been lost."""
        self.freed_work_keys: list[str] = []
        """The work keys of the leases that have ended, until the tasks that wait for them have been woken."""
        self.changed_outputs: set[TaskRef] = set()
        """The cached jobs that have just written other files than they did the last time."""
        self.likely_misses: set[TaskRef] = set()
        """The direct successors of those jobs."""
        self.without_results: set[TaskRef] = set()
        """The tasks that are known to have had no result in any run."""
        self.runs_without_function: set[RunId] = set()
        """The runs that are known to have no workflow function."""
        self._stored: dict[str, ResultCacheEntryRow | None] = {}
        self._stored_by_work: dict[str, list[ResultCacheEntryRow]] = {}
        self._changed: dict[str, ResultCacheEntryRow | None] = {}
        self._new_keys_by_work: dict[str, list[str]] = {}
        self._deleted: dict[str, ResultCacheEntryRow] = {}
        self._abandoned_keys: set[str] = set()
        self._uses: dict[str, ResultUse] = {}

    def load(self, keys: Collection[str]) -> dict[str, ResultCacheEntryRow]:
        """Return the entries that have these keys. Each is read only once in a tick."""
        unknown = [key for key in keys if key not in self._changed and key not in self._stored]
        if unknown:
            self._stored |= dict.fromkeys(unknown) | self._tx.events.results.get(unknown)
        return {entry.key: entry for entry in self._list_current(keys)}

    def get(self, key: str) -> ResultCacheEntryRow | None:
        """Return the entry that has a key, if there is one."""
        if key not in self._changed and key not in self._stored:
            self.load([key])
        return self._changed[key] if key in self._changed else self._stored[key]

    def refresh(self, entries: Sequence[ResultCacheEntryRow]) -> None:
        """Do what `load` does for entries that an earlier tick has read. Only the replaced ones are read in full."""
        unknown = [entry for entry in entries if entry.key not in self._changed and entry.key not in self._stored]
        if len(unknown) > 1:
            tickets = self._tx.events.get_result_tickets([entry.key for entry in unknown])
            self._stored.update((entry.key, entry) for entry in unknown if tickets.get(entry.key) == entry.ticket)
        self.load([entry.key for entry in unknown if entry.key not in self._stored])

    def list_by_work(self, work_key: str) -> list[ResultCacheEntryRow]:
        """Return the entries with a work key. Of more than `MAX_KNOWN_INPUTS`, some are left out."""
        self.preload_work([work_key])
        keys = [entry.key for entry in self._stored_by_work[work_key]]
        return self._list_current(dict.fromkeys([*keys, *self._new_keys_by_work.get(work_key, ())]))

    def has_work(self, work_key: str) -> bool:
        """Return whether the entries with a work key have been read."""
        return work_key in self._stored_by_work

    def preload_work(self, work_keys: Iterable[str]) -> None:
        """Read the entries for several calls of `list_by_work` in one query."""
        unknown = {work_key for work_key in work_keys if work_key not in self._stored_by_work}
        if not unknown:
            return
        limit = len(unknown) * _MAX_WORK_ENTRIES
        entries = self._tx.events.list_work_entries(unknown, limit)
        if len(entries) == limit and len(unknown) > 1:
            return  # One of them has so many that those of the others may be incomplete.
        self._stored |= {entry.key: entry for entry in entries}
        for work_key in unknown:
            self._stored_by_work[work_key] = []
        for entry in entries:
            if len(found := self._stored_by_work[entry.work_key]) < _MAX_WORK_ENTRIES:
                found.append(entry)

    def _list_current(self, keys: Iterable[str]) -> list[ResultCacheEntryRow]:
        entries = (self._changed[key] if key in self._changed else self._stored[key] for key in keys)
        return [entry for entry in entries if entry is not None]

    def save(self, entry: ResultCacheEntryRow) -> None:
        """Add or replace an entry."""
        self._changed[entry.key] = entry
        self._new_keys_by_work.setdefault(entry.work_key, []).append(entry.key)

    def delete(self, entry: ResultCacheEntryRow) -> None:
        """Delete an entry."""
        self._changed[entry.key] = None
        self._deleted.setdefault(entry.key, entry)
        if entry.is_lease:
            self.freed_work_keys.append(entry.work_key)

    def drop_abandoned(self, lease: ResultCacheEntryRow) -> None:
        """Delete a lease whose task no longer holds it.

        Another scheduler may have given its key to a new task since it was read, so this tick stores no lease under
        that key. A task to which it gives one nevertheless is dispatched again when its claim finds the lease missing.
        """
        self.delete(lease)
        self._abandoned_keys.add(lease.key)

    def get_lease(self, task: TaskRef, lease_key: str) -> ResultCacheEntryRow | None:
        """Return a task's lease, unless another scheduler had given that to another task first."""
        lease = self.load([lease_key]).get(lease_key)
        return lease if lease is not None and TaskRef(lease.run, lease.n) == task else None

    def release(self, task: TaskRef, lease_key: str) -> ResultCacheEntryRow | None:
        """Delete and return a task's lease, if it has that."""
        lease = self.get_lease(task, lease_key)
        if lease is not None:
            self.delete(lease)
        return lease

    def record_use(self, use: ResultUse) -> None:
        """Record a cache hit."""
        self._uses[use.key] = use

    def finalize(self, changes: ResultCacheChanges) -> None:
        # All schedulers write their rows in the order of the keys, so that they do not deadlock.
        changed = sorted((self._changed | dict.fromkeys(self._abandoned_keys)).items())
        entries = [entry for _, entry in changed if entry is not None]
        changes.leases = [entry for entry in entries if entry.is_lease and entry.key not in self._deleted]
        changes.saved = [entry for entry in entries if not entry.is_lease or entry.key in self._deleted]
        deleted = [self._deleted[key] for key, entry in changed if entry is None]
        changes.deleted = [(entry.key, entry.ticket) for entry in deleted]
        changes.used = [use for key, use in sorted(self._uses.items()) if key not in self._changed]
