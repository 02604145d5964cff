"""Runs, the definitions of their workflows, and the packs with their code."""

from __future__ import annotations

import hmac
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Literal, NamedTuple, Protocol

from warrener.core.ids import DEFAULT_PROJECT, RunId, RunKey, TaskRef
from warrener.core.run_states import FINAL_RUN_STATES, RunState
from warrener.db.rows.schedules import build_schedule_name


@dataclass(slots=True)
class RunRow:
    """A run. `workflow` is the name; `digest` the definition's. Counts are of its tasks."""

    id: RunId
    shard: int
    owner: str
    key: str
    workflow: str
    digest: str
    params: str
    priority: int | None
    logical_time: datetime | None
    state: RunState
    accepted_at: datetime
    tasks: int = 0
    unfinished: int = 0
    failed: int = 0
    cancelled: int = 0
    site: str | None = None
    finished_at: datetime | None = None
    project: str = DEFAULT_PROJECT
    paused_at: datetime | None = None
    closing: int | None = None
    on_failure: str | None = None
    outcome: str | None = None
    groups: str | None = None
    parent: RunId | None = None
    parent_n: int | None = None
    task_class: str | None = None
    concurrency: str | None = None
    most_runs: int | None = None
    when_full: str | None = None
    """The policy of its `concurrency`. A run of a backfill has none: it waits, and neither replaces nor is replaced."""
    notify: str | None = None
    """The occasions on which its owner is told, with blanks between."""
    blocked: bool | None = None
    """True while it waits for its time or for admission, False once it is admitted, None before a decision."""
    origin: str | None = None
    """What started it, if that bounds its runs: an empty text for a schedule, a backfill's id, or a trigger's name."""
    counts_from: datetime | None = None
    """The moment from which deadlines and graces count, if not its acceptance: logical time, `not_before`, or retry."""
    not_before: datetime | None = None
    """It is blocked until then. This moment and the next are removed once they have come."""
    expires_at: datetime | None = None
    cancelled_by_operator: bool | None = None
    """Whether an operator has cancelled the run since it last started. Cleared when the run ends."""
    stale_outputs: str | None = None
    """The ranges of tasks whose output files a rerun has made stale, as JSON."""
    origin_max: int | None = None
    """How many runs of its backfill or trigger may be active. For a schedule, the current `overlap` applies."""
    origin_workflow: str | None = None
    """Of an inner run that has inherited the origin of its outermost run: the workflow of that run."""
    waits_for: Literal["quota", "origin"] | None = None
    """The admission check that it has to pass next, if that comes before the check of its `concurrency` key."""
    queue_priority: int | None = None
    """Its priority among the runs that wait for admission."""
    previous_state: RunState | None = None
    """While it waits to restart: the state in which it had ended. `previous_finished_at` is the time of that end."""
    previous_finished_at: datetime | None = None
    rerun_pending: bool | None = None
    """Whether tasks are being stopped for a rerun. Meanwhile it does not end, and starts no cleanup or finally."""
    retry_class: str | None = None
    """The class that sets the default `retry` in place of `task_class`. If empty, each task's own class sets it."""
    revised: bool = field(default=False, init=False)
    """Whether its definition, its parameters or its priority have changed since it was read."""

    @property
    def run_key(self) -> RunKey:
        """The key of the run."""
        return RunKey(self.owner, self.key, self.project)

    @property
    def origin_schedule(self) -> str:
        """The deployed workflow that its `origin` belongs to."""
        return build_schedule_name(self.project, self.origin_workflow or self.workflow)

    @property
    def parent_task(self) -> TaskRef | None:
        """The task of another run that this one works for."""
        return None if self.parent is None or self.parent_n is None else TaskRef(self.parent, self.parent_n)

    @property
    def is_reopening(self) -> bool:
        """Whether it has ended, and is about to go on in parts; it is paused until then."""
        return self.state in FINAL_RUN_STATES and self.paused_at is not None

    @property
    def is_finished(self) -> bool:
        """Whether it has ended, and is not being reopened."""
        return self.state in FINAL_RUN_STATES and self.paused_at is None


@dataclass(frozen=True, slots=True)
class DefinitionRow:
    """A workflow's definition in the store: JSON text by its digest."""

    digest: str
    name: str
    version: str
    definition: str
    created_at: datetime
    pack: str | None = None


@dataclass(frozen=True, slots=True)
class CodePackageRow:
    """A whole pack. `pieces`: their digests, in order. `key` is known to programs with a store only."""

    digest: str
    key: str = field(repr=False)
    pieces: Sequence[str]

    def sign(self, until_s: int) -> str:
        """Return the proof that lets a worker fetch this pack until a moment, in seconds since 1970."""
        return hmac.new(self.key.encode(), f"{self.digest} {until_s}".encode(), "sha256").hexdigest()[:32]


class CodePackageQueries(Protocol):
    """The packs. A piece is named by its own digest, so no sender can replace that of another."""

    def register(self, digest: str, key: str, now: datetime) -> None:
        """Note that a client wants a pack kept; a known pack keeps its key."""
        ...

    def add_chunk(self, package: str, content: bytes) -> None: ...
    def list_chunks(self, package: str) -> Collection[str]:
        """Return the digests of the pieces that have arrived."""
        ...

    def get_chunk(self, package: str, digest: str) -> bytes | None: ...
    def mark_complete(self, digest: str, chunks: Sequence[str]) -> None: ...
    def get_complete(self, digest: str) -> CodePackageRow | None: ...
    def delete_unused(self, before: datetime) -> int:
        """Drop one pack without a definition that was last offered before a moment; return 1, or 0 without any."""
        ...


class AnnotationRow(NamedTuple):
    """The note of a run, whose number is 0, or one of its tags."""

    run: RunId
    n: int
    text: str


def build_annotations(run: RunId, tags: Iterable[str], note: str) -> list[AnnotationRow]:
    """Return the marks of a run; a repeated tag counts once."""
    notes = [AnnotationRow(run, 0, note)] if note else []
    return notes + [AnnotationRow(run, n, tag) for n, tag in enumerate(dict.fromkeys(tags), start=1)]


class RunExclusion(NamedTuple):
    """Owners and workflow names whose rows a query leaves out."""

    owners: Sequence[str] = ()
    workflows: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class RunFilter:
    """The runs to list: newest first, before the run `before`.

    `tags`: they have all of these. `params` and `outputs`: names and values, as people write them; a run was given such
    a parameter, or one of its tasks has such a value in its output.
    """

    states: Collection[str] = ()
    owner: str | None = None
    workflow: str | None = None
    before: RunId | None = None
    limit: int = 50
    tags: Sequence[str] = ()
    params: Sequence[tuple[str, str]] = ()
    outputs: Sequence[tuple[str, str]] = ()

    @property
    def needs_search(self) -> bool:
        """Whether runs have to be looked into."""
        return bool(self.tags or self.params or self.outputs)


class RunQueries(Protocol):
    """Runs and definitions."""

    def get_definition(self, digest: str) -> str | None: ...
    def get_short_definitions(self, digests: Collection[str]) -> dict[str, str]:
        """Return those of some definitions that have a few thousand characters at most."""
        ...

    def get_by_keys(self, keys: Collection[RunKey]) -> dict[RunKey, RunRow]:
        """Return the runs of these keys."""
        ...

    def list_accepted(
        self, shards: Collection[int], limit: int, exclude: RunExclusion | None = None
    ) -> Sequence[tuple[RunRow, str | None]]:
        """Return runs that are not expanded yet, oldest first, each with its definition, unless that is long.

        Returns fewer runs if their definitions are long together.
        """
        ...

    def list_timers(self, shards: Collection[int], by: datetime, limit: int) -> Sequence[tuple[datetime, RunId]]:
        """Return the first runs with a `not_before` up to a moment, and the first that expire by then."""
        ...

    def has_started(self, run: RunId) -> bool:
        """Tell whether an attempt of a run has started, or a call of it was ordered."""
        ...

    def count_accepted(self, maximum: int) -> int:
        """Count the runs of all shards that are not expanded yet, up to a number."""
        ...

    def list_by_concurrency_key(self, key: str, limit: int) -> Sequence[RunRow]:
        """Return the runs that hold or want a `concurrency` key: the admitted, the blocked, and the undecided.

        Returns at most `limit` of each: the oldest, and of blocked runs those with the highest priority first.
        """
        ...

    def list_queued(self, shards: Collection[int], after: str, limit: int) -> Sequence[RunRow]:
        """Return blocked runs that restart or have an origin, in the order of their ids, starting after an id."""
        ...

    def is_any_working(self, ids: Collection[RunId]) -> bool:
        """Return whether one of these runs has a task that is at work, or that can start without another event."""
        ...

    def count_unfinished_by_owner(self) -> dict[str, int]:
        """Count the unfinished runs of each owner, except inner runs and restarts that wait for the quota."""
        ...

    def load(self, ids: Collection[RunId]) -> dict[RunId, RunRow]: ...
    def get_finished_flags(self, ids: Collection[RunId]) -> dict[RunId, bool]:
        """Return for each of these runs whether it is over, at a third of the cost of `load`."""
        ...

    def get_sites(self, shards: Collection[int]) -> dict[RunId, str]:
        """Return the sites of unfinished runs that have one."""
        ...

    def get_child(self, ref: TaskRef) -> RunRow | None:
        """Return the latest run that worked for a task."""
        ...

    def list_active_children(self, run: RunId) -> Sequence[RunId]:
        """Return the runs that work for tasks of a run: unfinished ones, and those of which something is wanted."""
        ...

    def list_paused(self, shards: Collection[int]) -> Sequence[RunId]:
        """Return the paused runs."""
        ...

    def find_by_prefix(self, prefix: str) -> Sequence[RunRow]:
        """Return up to three runs whose id begins with this text."""
        ...

    def list(self, criteria: RunFilter) -> Sequence[RunRow]: ...
    def search(self, criteria: RunFilter) -> tuple[Sequence[RunRow], RunId | None]:
        """Look through a bounded number of runs; return those that fit, and where the next search goes on.

        There may be more to find even if none fits.
        """
        ...

    def list_annotations(self, run: RunId) -> Sequence[AnnotationRow]:
        """Return the note and the tags of a run, in this order."""
        ...
