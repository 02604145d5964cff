"""The tables, as queries use them.

The migrations in `migrations/versions/` create them; a contract test checks that both describe the same schema.

JSON is kept as text: no query looks into it, and both databases keep it byte for byte. Moments are microseconds since
1970, so that both databases order and index them alike. Ids are digits and lower-case letters only, which every
collation orders alike.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Any, get_args, get_type_hints

import structlog
from sqlalchemy import (
    BigInteger,
    Boolean,
    Column,
    Dialect,
    Double,
    Index,
    Integer,
    LargeBinary,
    MetaData,
    PrimaryKeyConstraint,
    SmallInteger,
    Table,
    Text,
    TextClause,
    TypeDecorator,
    UniqueConstraint,
    text,
)

from warrener.core.errors import StoreRejectedError
from warrener.core.field_types import MAX_DATETIME, MIN_DATETIME
from warrener.core.ids import DEFAULT_PROJECT, RunId
from warrener.db.rows import events
from warrener.scheduling.circuits import Circuit
from warrener.scheduling.ordering import NEVER, TaskSortKey

log = structlog.get_logger(__name__)

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)

_EARLIEST, _LATEST = ((moment - _EPOCH) // _MICROSECOND for moment in (MIN_DATETIME, MAX_DATETIME))


@lru_cache(maxsize=8192)  # the rows of a tick share their moments
def to_microseconds(moment: datetime) -> int:
    """Return a moment in the database's form; raises StoreRefused for one that could not be read back."""
    if not MIN_DATETIME <= moment <= MAX_DATETIME and moment != NEVER:
        raise StoreRejectedError(f"the moment {moment.isoformat()} is too near to an end of the calendar to be kept")
    return (moment - _EPOCH) // _MICROSECOND


class Timestamp(TypeDecorator[datetime]):
    """An aware datetime, kept as microseconds since 1970.

    Reading never fails: a number outside the calendar becomes the nearest moment.
    """

    impl = BigInteger
    cache_ok = True
    latest = MAX_DATETIME

    def process_bind_param(self, value: datetime | None, dialect: Dialect) -> int | None:
        del dialect
        return None if value is None else to_microseconds(value)

    def result_processor(self, dialect: Dialect, coltype: object) -> Callable[[Any], datetime | None]:
        """Return the reader itself: SQLAlchemy's own way to it takes longer than reading, and most rows have six."""
        del dialect, coltype
        return self._read

    def _read(self, value: Any) -> datetime | None:
        if value is None:
            return None
        try:
            if _EARLIEST <= value <= _LATEST:
                return _EPOCH + timedelta(microseconds=value)
            nearest = self.latest if value > 0 else MIN_DATETIME
        except TypeError:  # SQLite keeps a text in any column
            nearest = MIN_DATETIME
        if nearest != NEVER:
            log.warning("a row has an impossible moment; reading the nearest one", kept=str(value)[:40], read=nearest)
        return nearest


class DeadlineTimestamp(Timestamp):
    """A moment that may be `NEVER`."""

    cache_ok = True
    latest = NEVER


metadata = MetaData()

IS_READY = text("state = 'ready'")
IS_IN_FLIGHT = text("state IN ('ordered', 'running', 'unreachable', 'cancelling')")
HAS_DEADLINE = text("deadline_at < 253370764800000000 AND finished_at IS NULL")  # the number is `NEVER`
"""The conditions of partial indexes. Queries use them word for word: a bound parameter would hide the index."""

IS_ACCEPTED = text("state = 'accepted' AND blocked IS NOT TRUE")
# An ended run that is paused is being reopened in parts, and holds its slots meanwhile.
IS_CONCURRENT = text("concurrency IS NOT NULL AND (finished_at IS NULL OR paused_at IS NOT NULL)")
HOLDS_ORIGIN_SLOT = text("origin IS NOT NULL AND (finished_at IS NULL OR paused_at IS NOT NULL)")
INHERITS_ORIGIN = text("origin_workflow IS NOT NULL AND (finished_at IS NULL OR paused_at IS NOT NULL)")
IS_QUEUED = text("blocked IS TRUE AND finished_at IS NULL AND (previous_state IS NOT NULL OR origin IS NOT NULL)")
IS_PENDING = text("deferred IS NOT TRUE")
IS_GRANT = text("what = 'admit'")
IS_WAITING = text("state = 'waiting'")
IS_OPEN = text("is_open")

AGEING_EXPRESSION = "(ready_at - CAST(priority + level AS BIGINT) * 600000000)"
"""The order of the index `tasks_ageing`: the moment, less a constant, when a ready task deserves its next level.

600,000,000 is `ordering.STEP` in microseconds.
"""


def _build_project_column() -> Column[str]:
    """Make the column with the project of a row."""
    return Column("project", Text, nullable=False, server_default=text(f"'{DEFAULT_PROJECT}'"))


def _build_partial_index(name: str, where: TextClause, *columns: str | TextClause) -> Index:
    """Make an index of the rows that meet a condition."""
    return Index(name, *columns, sqlite_where=where, postgresql_where=where)


Serial = BigInteger().with_variant(Integer, "sqlite")

installation = Table(
    "deployment",
    metadata,
    Column("id", SmallInteger, primary_key=True, autoincrement=False),
    Column("shards", SmallInteger, nullable=False),
    Column("changes", BigInteger),  # the last change number in SQLite; PostgreSQL has a sequence of this name
)

restore_points = Table(
    "incarnations",
    metadata,
    Column("number", Integer, primary_key=True, autoincrement=False),
    Column("last_run", Text, nullable=False),  # the greatest id of a run that the backup had
    Column("at", Timestamp, nullable=False),
)

shards = Table(
    "shards",
    metadata,
    Column("shard", SmallInteger, primary_key=True, autoincrement=False),
    Column("owner", Text),  # the scheduler's name; none before the first
    Column("epoch", BigInteger, nullable=False),
    Column("beat", BigInteger, nullable=False),  # moves while the owner lives
    Column("at", Timestamp),  # the owner's time of day at its last beat
)

schedulers = Table(
    "schedulers",
    metadata,
    Column("name", Text, primary_key=True),
    Column("life", Text, nullable=False),  # of its process: the same name comes again after a restart
    Column("beat", BigInteger, nullable=False),  # moves while it lives
)

workflows = Table(
    "workflows",
    metadata,
    Column("digest", Text, primary_key=True),
    Column("name", Text, nullable=False),
    Column("version", Text, nullable=False),
    Column("definition", Text, nullable=False),
    Column("created_at", Timestamp, nullable=False),
    Column("pack", Text),  # the digest of its code
    _build_partial_index("workflows_pack", text("pack IS NOT NULL"), "pack"),
)

packages = Table(
    "packs",
    metadata,
    Column("digest", Text, primary_key=True),
    Column("key", Text, nullable=False),
    Column("pieces", Text, nullable=False),  # their digests in order, with blanks between; empty until it is whole
    Column("offered_at", Timestamp, nullable=False),
)

package_chunks = Table(
    "pack_pieces",
    metadata,
    Column("pack", Text, primary_key=True),
    Column("digest", Text, primary_key=True),
    Column("content", LargeBinary, nullable=False),
)

runs = Table(
    "runs",
    metadata,
    Column("id", Text, primary_key=True),
    Column("shard", SmallInteger, nullable=False),
    Column("owner", Text, nullable=False),
    Column("key", Text, nullable=False),
    Column("workflow", Text, nullable=False),
    Column("digest", Text, nullable=False),
    Column("params", Text, nullable=False),
    Column("priority", SmallInteger),
    Column("logical_time", Timestamp),
    Column("state", Text, nullable=False),
    Column("tasks", Integer, nullable=False),
    Column("unfinished", Integer, nullable=False),
    Column("failed", Integer, nullable=False),
    Column("cancelled", Integer, nullable=False),
    Column("site", Text),
    Column("accepted_at", Timestamp, nullable=False),
    Column("finished_at", Timestamp),
    Column("brought_back_at", Timestamp),  # from the archive: it is kept as if it had ended then
    _build_project_column(),
    Column("paused_at", Timestamp),
    Column("closing", Integer),  # how many tasks begin once all others have ended
    Column("on_failure", Text),  # stop, fail_fast; none: the other tasks go on
    Column("outcome", Text),  # succeeded or failed, if one task decides that
    Column("groups", Text),  # how many tasks of each group may go on at once, as JSON; "" is for all of them
    Column("parent", Text),  # the run with the task that this run works for
    Column("parent_n", Integer),
    Column("task_class", Text),  # of all its tasks, by its submission
    Column("concurrency", Text),  # its project and its key
    Column("most_runs", Integer),  # how many runs with that key go on at once
    Column("when_full", Text),
    Column("notify", Text),  # the occasions on which its owner is told, with blanks between
    Column("blocked", Boolean),  # whether it waits for its time or for admission; null: undecided
    Column("origin", Text),  # an empty text for a schedule, the id of a backfill, or the name of a trigger
    Column("counts_from", Timestamp),  # the beginning of its deadlines; none: when its tasks were made
    Column("not_before", Timestamp),
    Column("expires_at", Timestamp),
    Column("cancelled_by_operator", Boolean),  # if true, the next cancel by an operator also stops finally and cleanup
    Column("stale_outputs", Text),  # ranges of tasks whose output files a rerun has made stale, as JSON
    Column("origin_max", Integer),  # how many runs of its backfill or trigger may be active
    Column("origin_workflow", Text),  # of an inner run that has inherited the origin of its outermost run
    Column("waits_for", Text),  # quota or origin: its next admission check
    Column("queue_priority", SmallInteger),
    Column("previous_state", Text),  # while it waits to restart
    Column("previous_finished_at", Timestamp),
    Column("rerun_pending", Boolean),  # while tasks are being stopped for a rerun
    Column("retry_class", Text),  # the class that sets default retries, if not task_class; empty: that of each task
    _build_partial_index("runs_inheriting", INHERITS_ORIGIN, "id"),
    _build_partial_index("runs_queued", IS_QUEUED, "id"),
    _build_partial_index("runs_not_before", text("not_before IS NOT NULL"), "not_before"),
    _build_partial_index("runs_expires_at", text("expires_at IS NOT NULL"), "expires_at"),
    Index("runs_times", "workflow", "logical_time", "accepted_at"),
    _build_partial_index("runs_fired", HOLDS_ORIGIN_SLOT, "project", "workflow"),
    _build_partial_index("runs_concurrent", IS_CONCURRENT, "concurrency", "blocked", "accepted_at", "id"),
    _build_partial_index("runs_children", text("parent IS NOT NULL"), "parent", "parent_n"),
    _build_partial_index("runs_paused", text("paused_at IS NOT NULL"), "shard"),
    UniqueConstraint("project", "owner", "key", name="runs_project_owner_key"),
    _build_partial_index("runs_accepted", IS_ACCEPTED, "id"),
    _build_partial_index("runs_over", text("finished_at IS NOT NULL"), "shard", "finished_at", "id"),
    _build_partial_index("runs_open", text("finished_at IS NULL"), "accepted_at", "id"),
    _build_partial_index("runs_sited", text("finished_at IS NULL AND site IS NOT NULL"), "shard"),
)

tasks = Table(
    "tasks",
    metadata,
    Column("run", Text, nullable=False),
    Column("n", Integer, nullable=False),
    Column("shard", SmallInteger, nullable=False),
    Column("name", Text, nullable=False),
    Column("kind", Text, nullable=False),
    Column("lane", Text, nullable=False),  # its line, with limits, site and profile: licence,tape*2@job/west?p9
    Column("workflow", Text, nullable=False),
    Column("section", Text, nullable=False),
    Column("templated", Boolean, nullable=False),
    Column("policy", Text, nullable=False),
    Column("priority", SmallInteger, nullable=False),
    Column("weight", Integer, nullable=False),
    Column("deadline_at", DeadlineTimestamp, nullable=False),
    Column("fanout", Integer, nullable=False),  # how many tasks need this one
    Column("state", Text, nullable=False),
    Column("unmet", Integer, nullable=False),  # how many tasks this one still waits for
    Column("level", SmallInteger, nullable=False),  # 9 - priority, less what ageing gave; 0 goes first
    Column("minus_path_s", Double, nullable=False),  # expected seconds to the end of the run; the longest path first
    Column("ready_at", Timestamp),
    Column("queued_at", Timestamp),  # orders ready tasks; see `warrener.scheduling.ordering.QueueTimeAssigner`
    Column("due_at", Timestamp),  # when the owner must look again: retry, grace, order, lease; not for age
    Column("attempt", Integer, nullable=False),
    Column("tries", Integer, nullable=False),  # failed tries that count against `retry`
    Column("requeues", Integer, nullable=False),  # attempts in a row that were lost or never started
    Column("worker", Text),
    Column("boot", Text),
    Column("ordered_at", Timestamp),
    Column("started_at", Timestamp),
    Column("finished_at", Timestamp),
    Column("cause", Text),
    Column("message", Text),
    Column("exit_code", Integer),
    Column("output", Text),
    _build_project_column(),  # that of its run
    Column("joined", SmallInteger),  # the verdicts on its edges that its join remembers
    Column("excused", Boolean),  # whether the run may succeed although this task failed
    Column("first_attempt", Integer),  # earlier attempts did other work, which is never resumed; none: 1
    Column("parent", Integer),  # the number of its map, if it is an item
    Column("changed", BigInteger),  # the change number of its last write; the database gives it
    Column("owner", Text, nullable=False),  # that of its run
    PrimaryKeyConstraint("run", "n"),
    _build_partial_index("tasks_ready", IS_READY, "shard", "lane", *TaskSortKey._fields),
    _build_partial_index(
        "tasks_ageing", text("state = 'ready' AND level > 0 AND priority + level > 7"), text(AGEING_EXPRESSION)
    ),
    _build_partial_index("tasks_due", text("due_at IS NOT NULL"), "due_at"),
    _build_partial_index("tasks_late", HAS_DEADLINE, "deadline_at"),
    _build_partial_index("tasks_in_flight", IS_IN_FLIGHT, "shard"),
)

IS_TAG = text("n > 0")

run_annotations = Table(
    "marks",
    metadata,
    Column("run", Text, nullable=False),
    Column("n", Integer, nullable=False),  # 0: the note of the run; from 1 on: its tags
    Column("text", Text, nullable=False),
    PrimaryKeyConstraint("run", "n"),
    _build_partial_index("marks_tag", IS_TAG, "text", "run"),
)

needs = Table(
    "needs",
    metadata,
    Column("run", Text, nullable=False),
    Column("upstream", Integer, nullable=False),
    Column("n", Integer, nullable=False),
    Column("condition", Text),  # the end that `upstream` must come to; none: it must succeed
    PrimaryKeyConstraint("run", "upstream", "n"),
)

maps = Table(
    "maps",
    metadata,
    Column("run", Text, nullable=False),
    Column("n", Integer, nullable=False),
    Column("shard", SmallInteger, nullable=False),
    Column("first", Integer, nullable=False),  # the number of the task of its first item
    Column("size", Integer, nullable=False),
    Column("made", Integer, nullable=False),  # how many items have a task
    Column("ended", Integer, nullable=False),
    Column("failed", Integer, nullable=False),
    Column("is_open", Boolean, nullable=False),
    PrimaryKeyConstraint("run", "n"),
    _build_partial_index("maps_open", IS_OPEN, "shard"),
)

items = Table(
    "items",
    metadata,
    Column("run", Text, nullable=False),
    Column("n", Integer, nullable=False),
    Column("first", Integer, nullable=False),  # the place of the first of these items
    Column("items", Text, nullable=False),
    PrimaryKeyConstraint("run", "n", "first"),
)

attempts = Table(
    "attempts",
    metadata,
    Column("run", Text, nullable=False),
    Column("n", Integer, nullable=False),
    Column("attempt", Integer, nullable=False),
    Column("ended", Text, nullable=False),  # the move that ended it
    Column("worker", Text),
    Column("ordered_at", Timestamp),
    Column("started_at", Timestamp),
    Column("ended_at", Timestamp, nullable=False),
    Column("cause", Text),
    Column("message", Text),
    Column("exit_code", Integer),
    PrimaryKeyConstraint("run", "n", "attempt"),
)

usage = Table(
    "usage",
    metadata,
    Column("run", Text, nullable=False),
    Column("n", Integer, nullable=False),
    Column("attempt", Integer, nullable=False),
    Column("used", Text),  # JSON: the resources that it used, beside those that it asked for
    Column("progress", Text),  # JSON: how far it was at its last word
    PrimaryKeyConstraint("run", "n", "attempt"),
)

configuration = Table(
    "configuration",
    metadata,
    Column("name", Text, primary_key=True),
    Column("value", Text),  # NULL: not configured any more
    Column("version", Integer, nullable=False),  # of the whole table, when this row changed
    Column("at", Timestamp, nullable=False),
    UniqueConstraint("version", name="configuration_version"),
)


def _build_config_file_table(name: str) -> Table:
    """Make the table of a file that admins apply."""
    return Table(
        name,
        metadata,
        Column("version", Integer, primary_key=True, autoincrement=False),
        Column("text", Text, nullable=False),  # JSON: the whole file
        Column("by", Text, nullable=False),
        Column("at", Timestamp, nullable=False),
    )


targets, scheduling = _build_config_file_table("targets"), _build_config_file_table("scheduling")

run_times = Table(
    "run_times",
    metadata,
    Column("workflow", Text, nullable=False),  # the name: versions share what they have learned
    Column("task", Text, nullable=False),
    Column("mean_s", Double, nullable=False),
    Column("at", Timestamp, nullable=False),
    PrimaryKeyConstraint("workflow", "task"),
    Index("run_times_at", "at"),
)

drains = Table(
    "drains",
    metadata,
    Column("what", Text, nullable=False),  # worker, host, target, site; or of a pause: class, owner, …
    Column("name", Text, nullable=False),
    Column("begins_at", Timestamp),
    Column("ends_at", Timestamp),
    Column("by", Text, nullable=False),
    Column("reason", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
    PrimaryKeyConstraint("what", "name"),
)

limits = Table(
    "limits",
    metadata,
    Column("name", Text, primary_key=True),  # or the beginning of names, with a star
    Column("most", Integer, nullable=False),
    Column("starts", Integer),  # its rate: so many in `per_s`
    Column("per_s", Double),
    Column("burst", Integer),
    Column("by", Text, nullable=False),
    Column("reason", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
)

buckets = Table(
    "buckets",
    metadata,
    Column("name", Text, primary_key=True),  # of a limit with a rate; a bucket without a row is full
    Column("tokens", Double, nullable=False),
    Column("at", Timestamp, nullable=False),
    Column("full_at", Timestamp, nullable=False),
)

retained_limits = Table(
    "kept_limits",
    metadata,
    Column("run", Text, nullable=False),
    Column("n", Integer, nullable=False),
    Column("name", Text, nullable=False),
    Column("weight", Integer, nullable=False),
    Column("shard", SmallInteger, nullable=False),
    Column("at", Timestamp, nullable=False),
    PrimaryKeyConstraint("run", "n", "name"),
)

holds = Table(
    "holds",
    metadata,
    Column("id", Text, primary_key=True),
    Column("name", Text, nullable=False),  # of the limit
    Column("weight", Integer, nullable=False),
    Column("by", Text, nullable=False),
    Column("reason", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
    Column("until", Timestamp, nullable=False),
)

share_usage = Table(
    "charges",
    metadata,
    Column("lane", Text, nullable=False),
    Column("key", Text, nullable=False),  # an owner or a project
    Column("scheduler", Text, nullable=False),  # each adds to rows of its own, so no tick waits for another's
    Column("slot_s", Double, nullable=False),  # as decayed until `at`
    Column("at", Timestamp, nullable=False),
    PrimaryKeyConstraint("lane", "key", "scheduler"),
)

limit_allocations = Table(
    "portions",
    metadata,
    Column("name", Text, nullable=False),  # of the limit
    Column("scheduler", Text, nullable=False),
    Column("size", Integer, nullable=False),  # how much of the limit its attempts may take
    Column("used", Integer, nullable=False),  # how much they took when the row was written
    Column("wanted", Integer, nullable=False),  # how much more its waiting tasks would have taken
    Column("max_weight", Integer, nullable=False),  # how much the heaviest of them takes
    Column("starved_rounds", Integer, nullable=False),  # how often it was too small for that, in a row
    PrimaryKeyConstraint("name", "scheduler"),
)

quarantines = Table(
    "penalties",
    metadata,
    Column("host", Text, nullable=False),
    Column("failure_count", Integer, nullable=False),
    Column("quarantine_count", Integer, nullable=False),
    Column("until", Timestamp),
    Column("reason", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
    PrimaryKeyConstraint("host"),
)

worker_crashes = Table(
    "deaths",
    metadata,
    Column("run", Text, nullable=False),
    Column("n", Integer, nullable=False),
    Column("attempt", Integer, nullable=False),  # that the worker held when it died
    Column("shard", SmallInteger, nullable=False),
    Column("worker", Text, nullable=False),
    Column("boot", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
    PrimaryKeyConstraint("run", "n", "attempt"),
    Index("deaths_boot", "boot"),
    Index("deaths_shard", "shard"),
)

outbox = Table(
    "outbox",
    metadata,
    Column("message_id", Text, primary_key=True),
    Column("shard", SmallInteger, nullable=False),
    Column("exchange", Text, nullable=False),
    Column("routing_key", Text, nullable=False),
    Column("kind", Text, nullable=False),
    Column("body", LargeBinary, nullable=False),
    Column("priority", SmallInteger, nullable=False),
    Column("mandatory", Boolean, nullable=False),
    Column("correlation_id", Text),
    Column("headers", Text, nullable=False),
)

inbox = Table(
    "inbox",
    metadata,
    Column("message_id", Text, primary_key=True),
    Column("at", Timestamp, nullable=False),
    Index("inbox_at", "at"),
)

run_commands = Table(
    "intents",
    metadata,
    Column("id", Serial, primary_key=True, autoincrement=True),
    Column("shard", SmallInteger, nullable=False),
    Column("run", Text, nullable=False),
    Column("what", Text, nullable=False),  # cancel, retry, rerun, skip, pause, resume
    Column("at", Timestamp, nullable=False),
    Column("reason", Text),
    Column("detail", Text),  # the tasks that are meant, and how, as JSON
    Column("who", Text),
    Column("deferred", Boolean),  # until its run is admitted
    _build_partial_index("intents_shard", IS_PENDING, "shard", "id"),
    _build_partial_index("intents_grants", IS_GRANT, "id"),
    Index("intents_run", "run", "id"),
)

audit_entries = Table(
    "interventions",
    metadata,
    Column("id", Serial, primary_key=True, autoincrement=True),
    Column("run", Text, nullable=False),
    Column("what", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
    Column("who", Text),
    Column("reason", Text),
    Column("detail", Text),
    Column("problem", Text),  # why it had no effect
    Index("interventions_run", "run"),
)

logs = Table(
    "logs",
    metadata,
    Column("run", Text, nullable=False),
    Column("n", Integer, nullable=False),
    Column("attempt", Integer, nullable=False),
    Column("stream", Text, nullable=False),
    Column("start", Integer, nullable=False),  # in characters, from the beginning of the stream
    Column("text", Text, nullable=False),
    Column("at", Integer),  # as `start`, in both streams together
    PrimaryKeyConstraint("run", "n", "attempt", "stream", "start"),
)

stale_reports = Table(
    "strays",
    metadata,
    Column("id", Serial, primary_key=True, autoincrement=True),
    Column("run", Text, nullable=False),
    Column("n", Integer, nullable=False),
    Column("attempt", Integer, nullable=False),
    Column("worker", Text, nullable=False),
    Column("reason", Text, nullable=False),
    Column("report", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
    Index("strays_run", "run", "n"),
)

dead_letters = Table(
    "parked",
    metadata,
    Column("id", Serial, primary_key=True, autoincrement=True),
    Column("message_id", Text, nullable=False),
    Column("reason", Text, nullable=False),
    Column("exchange", Text, nullable=False),
    Column("routing_key", Text, nullable=False),
    Column("kind", Text, nullable=False),
    Column("body", LargeBinary, nullable=False),
    Column("headers", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
    _build_project_column(),
    UniqueConstraint("message_id", name="parked_message"),
)

alerts = Table(
    "alerts",
    metadata,
    Column("id", Serial, primary_key=True, autoincrement=True),
    Column("message_id", Text),  # of the `alert/1` that brought it; none where it was written directly
    Column("episode", Text, nullable=False),
    Column("kind", Text, nullable=False),
    Column("subject", Text, nullable=False),
    Column("severity", Text, nullable=False),
    Column("site", Text, nullable=False),
    Column("owner", Text, nullable=False),
    Column("text", Text, nullable=False),
    Column("cause", Text, nullable=False),
    Column("suggested_command", Text, nullable=False),
    Column("excerpt", Text, nullable=False),
    Column("resolved", Boolean, nullable=False),  # this row is the recovery of an earlier one
    Column("at", Timestamp, nullable=False),
    # From here on it is the desk's, which every gossip program runs.
    Column("sorted_at", Timestamp),  # when it was given to letters, or found to be told already
    Column("repeats", Integer, nullable=False, server_default=text("0")),  # raised so often again while open
    Column("over_at", Timestamp),
    Column("over_text", Text),
    Column("acked_at", Timestamp),
    Column("acked_by", Text),
    Column("note", Text),
    _build_project_column(),
    UniqueConstraint("message_id", name="alerts_message"),
    _build_partial_index("alerts_unsorted", text("sorted_at IS NULL"), "id"),
    Index("alerts_episode", "episode", "id"),
)

notifications = Table(
    "letters",
    metadata,
    Column("id", Serial, primary_key=True, autoincrement=True),
    Column("token", Text, nullable=False),  # names it for ever: its Message-ID
    Column("destination", Text, nullable=False),  # mail:ADDRESS, webhook:NAME
    Column("fold", Text, nullable=False),  # alerts of one fold and destination share letters
    Column("content", Text, nullable=False),  # which alerts, and how many of what
    Column("opened_at", Timestamp, nullable=False),
    Column(
        "due_at", Timestamp, nullable=False
    ),  # from here, for `span_s`, later alerts are gathered for the next letter
    Column("span_s", Double, nullable=False),
    Column("try_at", Timestamp, nullable=False),  # when to hand it over, or to try again
    Column("tries", Integer, nullable=False),
    Column("sealed", Boolean, nullable=False),  # it may be out already: nothing is added any more
    Column("taken_by", Text),  # the desk that hands it over now
    Column("ended_at", Timestamp),
    Column("outcome", Text),  # how it went, or why it waits
    UniqueConstraint("token", name="letters_token"),
    _build_partial_index("letters_waiting", text("ended_at IS NULL"), "try_at"),
    Index("letters_fold", "destination", "fold", "id"),
)

email_addresses = Table(
    "mailboxes",
    metadata,
    Column("owner", Text, primary_key=True),
    Column("address", Text),
    Column("wanted", Text),
    Column("code_digest", Text),
    Column("set_at", Timestamp, nullable=False),
)

deployed = Table(
    "deployed",
    metadata,
    Column("schedule", Text, nullable=False),  # project/workflow
    Column("version", Integer, nullable=False),
    Column("digest", Text),  # none: the workflow was removed
    Column("rule", Text),  # JSON: its schedule and calendars
    Column("since", Timestamp, nullable=False),
    Column("owner", Text, nullable=False),
    Column("by", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
    PrimaryKeyConstraint("schedule", "version"),
    Index("deployed_digest", "digest"),
)

schedules = Table(
    "schedules",
    metadata,
    Column("name", Text, primary_key=True),
    Column("shard", SmallInteger, nullable=False),
    Column("version", Integer, nullable=False),
    Column("paused_at", Timestamp),
    Column("paused_for", Text, nullable=False),
    # From here on it is the scheduler's.
    Column("cursor", Timestamp, nullable=False),
    Column("next_at", Timestamp),
    Column("due_at", Timestamp),
    Column("waiting", Integer, nullable=False),
    Column("filled_to", Timestamp),
    Column("is_troubled", Boolean, nullable=False),
    _build_partial_index("schedules_due", text("due_at IS NOT NULL"), "due_at"),
)

schedule_refreshes = Table(
    "stirs",
    metadata,
    Column("id", Serial, primary_key=True, autoincrement=True),
    Column("shard", SmallInteger, nullable=False),
    Column("schedule", Text, nullable=False),
)

occurrences = Table(
    "fires",
    metadata,
    Column("schedule", Text, nullable=False),
    Column("logical_time", Timestamp, nullable=False),
    Column("origin", Text, nullable=False),
    Column("offset_s", Integer, nullable=False),
    Column("tz", Text, nullable=False),
    Column("version", Integer, nullable=False),
    Column("at", Timestamp, nullable=False),
    Column("state", Text, nullable=False),
    Column("reason", Text),
    Column("detail", Text),
    Column("run", Text),
    Column("run_state", Text),
    Column("run_finished_at", Timestamp),
    PrimaryKeyConstraint("schedule", "logical_time", "origin"),
    Index("fires_at", "at"),
    _build_partial_index("fires_waiting", IS_WAITING, "schedule", "logical_time"),
)

compacted_occurrences = Table(
    "folded_fires",
    metadata,
    Column("schedule", Text, nullable=False),
    Column("day", Timestamp, nullable=False),  # its beginning in UTC
    Column("started", Integer, nullable=False),
    Column("skipped", Integer, nullable=False),
    Column("seconds", LargeBinary, nullable=False),  # by zlib: a bit for each second that was a run's logical time
    Column("skipped_seconds", LargeBinary, nullable=False),  # the same for times that were due, and got no run
    Column("first_clock_at", Timestamp),  # the earliest logical time that the schedule itself fired, not a backfill
    PrimaryKeyConstraint("schedule", "day"),
)

run_outcomes = Table(  # how outermost runs ended that have left the store, for the tasks that await them
    "run_outcomes",
    metadata,
    Column("run", Text, primary_key=True),
    Column("workflow", Text, nullable=False),  # PROJECT/NAME
    Column("time", Timestamp, nullable=False),  # its logical time, or else its acceptance
    Column("state", Text),  # null: the outcomes of this workflow up to this time were dropped
    Column("finished_at", Timestamp, nullable=False),
    Index("run_outcomes_times", "workflow", "time", "run"),
)

backfills = Table(
    "backfills",
    metadata,
    Column("id", Text, primary_key=True),
    Column("schedule", Text, nullable=False),
    Column("version", Integer, nullable=False),
    Column("begins_at", Timestamp, nullable=False),
    Column("ends_at", Timestamp, nullable=False),
    Column("parallel", Integer, nullable=False),
    Column("newest_first", Boolean, nullable=False),
    Column("again", Boolean, nullable=False),
    Column("only_failed", Boolean, nullable=False, server_default=text("false")),
    Column("task_class", Text),  # null: batch, but without its retries
    Column("total", Integer, nullable=False),
    Column("by", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
    Column("wish", Text, nullable=False),
    # From here on it is the scheduler's.
    Column("cursor", Timestamp, nullable=False),
    Column("started", Integer, nullable=False),
    Column("existing", Integer, nullable=False),
    Column("refused", Integer, nullable=False),
    Column("finished_at", Timestamp),
    Index("backfills_schedule", "schedule", "finished_at"),
)

# ── the dispatcher: `warrener.db.rows.events` explains the columns ───────────────────────────────────────────────────

_COLUMN_TYPES: dict[Any, Any] = {
    str: Text,
    RunId: Text,
    int: BigInteger,
    float: Double,
    bool: Boolean,
    datetime: Timestamp,
}


def _build_column(name: str, hint: Any) -> Column[Any]:
    if name == "id":
        return Column(name, Serial, nullable=False, autoincrement=True)
    kind, *optional = get_args(hint) or [hint]
    return Column(
        name,
        DeadlineTimestamp if name == "deadline_at" else _COLUMN_TYPES[kind],
        nullable=bool(optional),
        autoincrement=False,
    )


def _build_table_from_row(name: str, row: type, keys: int, *indexes: str) -> Table:
    """Make the table of a class of rows. An index names its columns, and leaves out rows without the last one."""
    columns = {field: _build_column(field, hint) for field, hint in get_type_hints(row).items()}
    built_indexes = []
    for names in map(str.split, indexes):
        index_name, is_not_null = "_".join([name, *names]), text(f'"{names[-1]}" IS NOT NULL')
        built_indexes.append(
            _build_partial_index(index_name, is_not_null, *names)
            if columns[names[-1]].nullable
            else Index(index_name, *names)
        )
    return Table(
        name, metadata, *columns.values(), PrimaryKeyConstraint(*[*columns][:keys]), *built_indexes, info={"row": row}
    )


journal = Table(
    "journal",
    metadata,
    Column("id", SmallInteger, primary_key=True, autoincrement=False),  # its one row is the lock
    Column("offset", BigInteger, nullable=False),
)
inbox_items = _build_table_from_row("inbox_items", events.InboxItemRow, 1)
wakeups = _build_table_from_row("wakeups", events.WakeupRow, 1)
entries = _build_table_from_row("entries", events.JournalEntryRow, 1, "topic offset", "key topic offset", "due_at")
datasets = _build_table_from_row("datasets", events.DatasetRow, 1, "due_at")
versions = _build_table_from_row(
    "versions", events.DatasetVersionRow, 1, "topic partition offset", "topic offset", "root", "key"
)
reads = _build_table_from_row("reads", events.DatasetReadRow, 2, "offset")
links = _build_table_from_row("links", events.TopicLinkRow, 3, "topic role")
consumers = _build_table_from_row("consumers", events.ConsumerRow, 1, "due_at")
deliveries = _build_table_from_row("deliveries", events.DeliveryRow, 2, "consumer outcome offset", "key", "offset")
pending_batches = _build_table_from_row("pending_batches", events.PendingBatchRow, 2, "consumer due_at")
waits = _build_table_from_row("waits", events.WaitRow, 1, "run", "due_at")
interests = _build_table_from_row("interests", events.WaitInterestRow, 3, "wait")
inherited_urgencies = _build_table_from_row("inherited_urgencies", events.InheritedUrgencyRow, 1)
results = _build_table_from_row("results", events.CacheEntryRow, 1, "root", "due_at")
cache_stats = _build_table_from_row("cache_stats", events.CacheStatsRow, 1)
circuits = _build_table_from_row("circuits", Circuit, 1)
subscriptions = _build_table_from_row("subscriptions", events.SubscriptionRow, 1)
