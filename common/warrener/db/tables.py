"""The database schema, as used by the queries.

A new database is created from these definitions. After the first release, each change here also needs a migration in
`migrations/versions/`, which brings existing databases up to date.

JSON is stored as text, because no query parses it and both databases then preserve it byte for byte. Timestamps are
stored as microseconds since 1970, so that both databases sort and index them in the same way. IDs contain only digits
and lowercase letters, which sort in the same order under every collation.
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
    ColumnElement,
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
    func,
    literal_column,
    text,
)

from warrener.core.errors import StoreRejectedError
from warrener.core.field_types import MAX_DATETIME, MIN_DATETIME
from warrener.core.ids import DEFAULT_PROJECT, RANDOM_PREFIX_LENGTH, RunId
from warrener.db.rows import events
from warrener.scheduling.circuits import Circuit
from warrener.scheduling.ordering import NEVER, TaskSortKey

log = structlog.get_logger(__name__)

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)

_EARLIEST, _LATEST = ((moment - _EPOCH) // _MICROSECOND for moment in (MIN_DATETIME, MAX_DATETIME))


@lru_cache(maxsize=8192)  # The rows written by one tick share their timestamps.
def to_microseconds(moment: datetime) -> int:
    """Convert a datetime to microseconds since 1970.

    Raises:
        StoreRejectedError: If the value is so close to either end of the calendar that it could not be read back.
    """
    if not MIN_DATETIME <= moment <= MAX_DATETIME and moment != NEVER:
        raise StoreRejectedError(f"the timestamp {moment.isoformat()} is outside the range that can be stored")
    return (moment - _EPOCH) // _MICROSECOND


class Timestamp(TypeDecorator[datetime]):
    """A column type for timezone-aware datetimes, which are stored as microseconds since 1970.

    Reading never fails. A number outside the supported range is read as the nearest valid time.
    """

    impl = BigInteger
    cache_ok = True
    latest = MAX_DATETIME

    def process_bind_param(self, value: datetime | None, dialect: Dialect) -> int | None:
        del dialect
        return None if value is None else to_microseconds(value)

    def result_processor(self, dialect: Dialect, coltype: object) -> Callable[[Any], datetime | None]:
        """Return the conversion function directly.

        SQLAlchemy's usual indirection takes longer than the conversion itself, and most rows have six timestamps.
        """
        del dialect, coltype
        return self._read

    def _read(self, value: Any) -> datetime | None:
        if value is None:
            return None
        try:
            if _EARLIEST <= value <= _LATEST:
                return _EPOCH + timedelta(microseconds=value)
            nearest = self.latest if value > 0 else MIN_DATETIME
        except TypeError:  # SQLite allows text in any column.
            nearest = MIN_DATETIME
        if nearest != NEVER:
            log.warning(
                "stored timestamp is out of range, using the nearest valid one", stored=str(value)[:40], used=nearest
            )
        return nearest


class DeadlineTimestamp(Timestamp):
    """A timestamp column that can also hold `NEVER`."""

    cache_ok = True
    latest = NEVER


metadata = MetaData()

IS_READY = text("state = 'ready'")
IS_IN_FLIGHT = text("state IN ('dispatched', 'running', 'unreachable', 'cancelling')")
HAS_DEADLINE = text("deadline_at < 253370764800000000 AND finished_at IS NULL")  # The number is `NEVER`.
"""The conditions of partial indexes.

Queries must repeat them verbatim, because the planner cannot match a bound parameter to the index.
"""

IS_ACCEPTED = text("state = 'accepted' AND blocked IS NOT TRUE")
# A finished run that is paused is being reopened in several transactions, and holds its slots during that time.
IS_CONCURRENT = text("concurrency IS NOT NULL AND (finished_at IS NULL OR paused_at IS NOT NULL)")
HOLDS_ORIGIN_SLOT = text("origin IS NOT NULL AND (finished_at IS NULL OR paused_at IS NOT NULL)")
INHERITS_ORIGIN = text("origin_workflow IS NOT NULL AND (finished_at IS NULL OR paused_at IS NOT NULL)")
IS_QUEUED = text("blocked IS TRUE AND finished_at IS NULL AND (previous_state IS NOT NULL OR origin IS NOT NULL)")
IS_PENDING = text("deferred IS NOT TRUE")
IS_GRANT = text("action = 'admit'")
IS_WAITING = text("state = 'waiting'")
IS_OPEN = text("is_open")

AGEING_EXPRESSION = "(ready_at - CAST(priority + level AS BIGINT) * 600000000)"
"""The key of the index `tasks_ageing`: the time at which a ready task is due for promotion, minus a constant.

600,000,000 is `ordering.AGEING_INTERVAL` in microseconds.
"""


def _build_project_column() -> Column[str]:
    """Create the column that holds a row's project."""
    return Column("project", Text, nullable=False, server_default=text(f"'{DEFAULT_PROJECT}'"))


def _build_partial_index(name: str, where: TextClause, *columns: str | TextClause) -> Index:
    """Create an index that covers only the rows that meet a condition."""
    return Index(name, *columns, sqlite_where=where, postgresql_where=where)


def format_creation_key(column: str) -> str:
    """Return the SQL text of `warrener.core.ids.get_creation_key` for a column of run IDs."""
    return f"(substr({column}, {RANDOM_PREFIX_LENGTH + 1}) || substr({column}, 1, {RANDOM_PREFIX_LENGTH}))"


def build_creation_key(run: ColumnElement[Any]) -> ColumnElement[str]:
    """Return `format_creation_key` as an expression. Its numbers are not bound, so that it matches the indexes."""
    one, length, rest = (literal_column(str(n), Integer) for n in (1, RANDOM_PREFIX_LENGTH, RANDOM_PREFIX_LENGTH + 1))
    return func.substr(run, rest, type_=Text).concat(func.substr(run, one, length))


Serial = BigInteger().with_variant(Integer, "sqlite")

installation = Table(
    "installation",
    metadata,
    Column("id", SmallInteger, primary_key=True, autoincrement=False),
    Column("shards", SmallInteger, nullable=False),
    Column("changes", BigInteger),  # The last change number on SQLite. PostgreSQL uses a sequence with this name.
)

restore_points = Table(
    "restore_points",
    metadata,
    Column("number", Integer, primary_key=True, autoincrement=False),
    Column("last_run", Text, nullable=False),  # The newest run in the backup.
    Column("at", Timestamp, nullable=False),
)

shards = Table(
    "shards",
    metadata,
    Column("shard", SmallInteger, primary_key=True, autoincrement=False),
    Column("leader", Text),  # The name of the leading scheduler, or NULL if there is none.
    Column("epoch", BigInteger, nullable=False),
    Column("heartbeat", BigInteger, nullable=False),  # Increases while the leader is alive.
    Column("at", Timestamp),  # The time on the leader's clock at its last renewal.
)

schedulers = Table(
    "schedulers",
    metadata,
    Column("name", Text, primary_key=True),
    Column("instance_id", Text, nullable=False),  # The instance ID. A restarted scheduler keeps its name.
    Column("heartbeat", BigInteger, nullable=False),  # Increases while the scheduler is alive.
)

workers = Table(  # `warrener.db.rows.workers` explains the columns.
    "workers",
    metadata,
    Column("name", Text, primary_key=True),
    Column("instance_id", Text, nullable=False),
    Column("kind", Text, nullable=False),
    Column("apps", Text, nullable=False),  # A JSON array.
    Column("site", Text, nullable=False),
    Column("host", Text, nullable=False),
    Column("member", Text),
    Column("state", Text, nullable=False),
    Column("slots", Integer, nullable=False),
    Column("free", Integer, nullable=False),
    Column("withheld", Integer, nullable=False),
    Column("slot_limit", Integer),
    Column("attempts", Integer, nullable=False),
    Column("load", Double, nullable=False),
    Column("speed", Double, nullable=False),
    Column("disk_free_mib", BigInteger),
    Column("detached_jobs", Boolean, nullable=False),
    Column("attributes", Text),  # `HostAttributes`, as JSON.
    Column("dedicated", Text, nullable=False),  # A JSON array.
    Column("standby_hosts", Text, nullable=False),  # A JSON array.
    Column("cached", Text, nullable=False),  # A JSON object.
    Column("last_heartbeat_at", Timestamp, nullable=False),
)

workflows = Table(
    "workflows",
    metadata,
    Column("digest", Text, primary_key=True),
    Column("name", Text, nullable=False),
    Column("version", Text, nullable=False),
    Column("definition", Text, nullable=False),
    Column("created_at", Timestamp, nullable=False),
    Column("package", Text),  # The digest of the workflow's code package.
    _build_partial_index("workflows_package", text("package IS NOT NULL"), "package"),
)

packages = Table(
    "packages",
    metadata,
    Column("digest", Text, primary_key=True),
    Column("key", Text, nullable=False),
    # The chunk digests in order, separated by spaces. Empty until the upload is complete.
    Column("chunks", Text, nullable=False),
    Column("offered_at", Timestamp, nullable=False),
)

package_chunks = Table(
    "package_chunks",
    metadata,
    Column("package", Text, primary_key=True),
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
    Column("site_directory", Text),
    Column("accepted_at", Timestamp, nullable=False),
    Column("finished_at", Timestamp),
    Column("restored_at", Timestamp),  # When the run was restored from the archive. Retention counts from then.
    _build_project_column(),
    Column("paused_at", Timestamp),
    Column("final_task_count", Integer),  # The number of `finally` tasks, which start after all others have ended.
    Column("on_failure", Text),  # `stop` or `fail_fast`. NULL means that the other tasks continue.
    Column("halted", Boolean),  # True once a failure or an abort has halted the run, until it is rerun.
    Column("outcome", Text),  # `succeeded` or `failed`, if a task sets the run's result.
    # The maximum number of concurrent tasks per group, as JSON. The key "" applies to all tasks.
    Column("groups", Text),
    Column("parent", Text),  # The parent run, if this is a child run.
    Column("parent_n", Integer),
    Column("task_class", Text),  # The class of all tasks, if the submission chose one.
    Column("concurrency", Text),  # The concurrency key, qualified by the project.
    Column("max_runs", Integer),  # The maximum number of concurrent runs with that key.
    Column("when_full", Text),
    Column("notify", Text),  # The space-separated events about which the owner is notified.
    Column("blocked", Boolean),  # Whether the run waits for its start time or admission. NULL if undecided.
    Column("origin", Text),  # An empty string for a schedule, a backfill ID, or a trigger name.
    Column("deadline_base_at", Timestamp),  # When deadlines start to count. NULL means when the tasks were created.
    Column("not_before", Timestamp),
    Column("expires_at", Timestamp),
    # If true, an operator's next cancellation also stops `finally` and `cleanup` tasks.
    Column("cancelled_by_operator", Boolean),
    Column("stale_outputs", Text),  # The ranges of tasks whose output files a rerun has made stale, as JSON.
    Column("origin_max", Integer),  # The maximum number of active runs of the run's backfill or trigger.
    Column("origin_workflow", Text),  # The top-level run's workflow, if a child run inherited its origin.
    Column("waits_for", Text),  # The next admission check: `quota` or `origin`.
    Column("queue_priority", SmallInteger),
    Column("previous_state", Text),  # The previous final state, while the run waits to restart.
    Column("previous_finished_at", Timestamp),
    Column("rerun_pending", Boolean),  # True while tasks are being stopped for a rerun.
    # The class that provides default retries instead of `task_class`. If empty, each task's own class does.
    Column("retry_class", Text),
    _build_partial_index("runs_inheriting", INHERITS_ORIGIN, "id"),
    _build_partial_index("runs_queued", IS_QUEUED, text(format_creation_key("id"))),
    _build_partial_index("runs_not_before", text("not_before IS NOT NULL"), "not_before"),
    _build_partial_index("runs_expires_at", text("expires_at IS NOT NULL"), "expires_at"),
    Index("runs_times", "workflow", "logical_time", "accepted_at"),
    _build_partial_index("runs_origin_slots", HOLDS_ORIGIN_SLOT, "project", "workflow"),
    _build_partial_index("runs_concurrent", IS_CONCURRENT, "concurrency", "blocked", "accepted_at", "id"),
    _build_partial_index("runs_children", text("parent IS NOT NULL"), "parent", "parent_n"),
    _build_partial_index("runs_paused", text("paused_at IS NOT NULL"), "shard"),
    UniqueConstraint("project", "owner", "key", name="runs_project_owner_key"),
    Index("runs_created", text(format_creation_key("id"))),
    _build_partial_index("runs_accepted", IS_ACCEPTED, text(format_creation_key("id"))),
    _build_partial_index("runs_finished", text("finished_at IS NOT NULL"), "shard", "finished_at", "id"),
    _build_partial_index("runs_open", text("finished_at IS NULL"), "accepted_at", "id"),
    _build_partial_index("runs_with_site", text("finished_at IS NULL AND site IS NOT NULL"), "shard"),
)

TASK_SORT_COLUMNS = tuple(
    format_creation_key("run") if name == "run_creation_key" else name for name in TaskSortKey._fields
)
"""The SQL text of each field of `TaskSortKey`."""

tasks = Table(
    "tasks",
    metadata,
    Column("run", Text, nullable=False),
    Column("n", Integer, nullable=False),
    Column("shard", SmallInteger, nullable=False),
    Column("name", Text, nullable=False),
    Column("kind", Text, nullable=False),
    Column("scheduling_key", Text, nullable=False),  # Encoded by `warrener.db.scheduling_keys`.
    Column("workflow", Text, nullable=False),
    Column("spec", Text, nullable=False),
    Column("templated", Boolean, nullable=False),
    Column("policy", Text, nullable=False),  # A `TaskPolicy`, as JSON. Only a revision of the run changes it.
    # The task's groups, as a JSON list. They are copied from the policy, so that queries can select tasks by group.
    Column("groups", Text, nullable=False, server_default=text("'[]'")),
    Column("priority", SmallInteger, nullable=False),
    Column("slots", Integer, nullable=False),
    Column("deadline_at", DeadlineTimestamp, nullable=False),
    Column("fanout", Integer, nullable=False),  # The number of tasks that depend on this one.
    Column("state", Text, nullable=False),
    Column("unmet_needs", Integer, nullable=False),  # The number of dependencies that the task still waits for.
    Column("level", SmallInteger, nullable=False),  # 9 minus the priority, reduced by ageing. Level 0 starts first.
    # The expected seconds until the run ends, negated so that the longest path sorts first.
    Column("minus_path_s", Double, nullable=False),
    Column("ready_at", Timestamp),
    Column("queued_at", Timestamp),  # Orders ready tasks. See `warrener.scheduling.ordering.QueueTimeAssigner`.
    # When the next retry delay, start timeout, dispatch timeout or lease expires. Ageing does not use this column.
    Column("due_at", Timestamp),
    Column("attempt", Integer, nullable=False),
    Column("tries", Integer, nullable=False),  # The number of failed attempts that count against `retry`.
    Column("requeues", Integer, nullable=False),  # The number of consecutive attempts that were lost or never started.
    Column("worker", Text),
    Column("instance_id", Text),
    Column("dispatched_at", Timestamp),
    Column("started_at", Timestamp),
    Column("finished_at", Timestamp),
    Column("cause", Text),
    Column("message", Text),
    Column("exit_code", Integer),
    Column("output", Text),
    _build_project_column(),  # Copied from the run.
    Column("join_verdicts", SmallInteger),  # The dependency results that the task's join rule has recorded.
    Column("excused", Boolean),  # Whether the run may succeed although this task failed.
    Column("first_attempt", Integer),  # Earlier attempts did different work and are never resumed. NULL means 1.
    Column("parent", Integer),  # The task number of the map, if this task is a map item.
    Column("flags", SmallInteger, nullable=False, server_default=text("0")),  # A combination of `TaskFlag` values.
    Column("base_urgency", Text),  # The task's own `Urgency` as JSON, while it inherits a higher one.
    Column("wait_type", Text),  # The `WaitType` of a deferred task.
    Column("wait_state", Text),  # A `WaitState` as JSON, for a task with `awaits`, `cache` or `defer`.
    Column("child_run", Text),  # The child run for which a deferred task is waiting.
    Column("changed", BigInteger),  # The change number of the last write, assigned by the database.
    Column("owner", Text, nullable=False),  # Copied from the run.
    PrimaryKeyConstraint("run", "n"),
    _build_partial_index("tasks_ready", IS_READY, "shard", "scheduling_key", *map(text, TASK_SORT_COLUMNS)),
    _build_partial_index(
        "tasks_ageing", text("state = 'ready' AND level > 0 AND priority + level > 7"), text(AGEING_EXPRESSION)
    ),
    _build_partial_index("tasks_due", text("due_at IS NOT NULL"), "due_at"),
    _build_partial_index("tasks_late", HAS_DEADLINE, "deadline_at"),
    _build_partial_index("tasks_in_flight", IS_IN_FLIGHT, "shard"),
)

IS_TAG = text("n > 0")

run_annotations = Table(
    "run_annotations",
    metadata,
    Column("run", Text, nullable=False),
    Column("n", Integer, nullable=False),  # 0 for the run's note, and 1 or more for its tags.
    Column("text", Text, nullable=False),
    PrimaryKeyConstraint("run", "n"),
    _build_partial_index("run_annotations_tag", IS_TAG, "text", text(format_creation_key("run"))),
)

needs = Table(
    "needs",
    metadata,
    Column("run", Text, nullable=False),
    Column("upstream", Integer, nullable=False),
    Column("n", Integer, nullable=False),
    Column("condition", Text),  # The state in which `upstream` must end. NULL means that it must succeed.
    PrimaryKeyConstraint("run", "upstream", "n"),
)

maps = Table(
    "maps",
    metadata,
    Column("run", Text, nullable=False),
    Column("n", Integer, nullable=False),
    Column("shard", SmallInteger, nullable=False),
    Column("first", Integer, nullable=False),  # The task number of the first item.
    Column("size", Integer, nullable=False),
    Column("created", Integer, nullable=False),  # The number of items whose task has been created.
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
    Column("first", Integer, nullable=False),  # The index of the chunk's first item in the whole list.
    Column("items", Text, nullable=False),
    PrimaryKeyConstraint("run", "n", "first"),
)

attempts = Table(
    "attempts",
    metadata,
    Column("run", Text, nullable=False),
    Column("n", Integer, nullable=False),
    Column("attempt", Integer, nullable=False),
    Column("transition", Text, nullable=False),  # The transition that ended the attempt.
    Column("worker", Text),
    Column("dispatched_at", Timestamp),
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
    Column("usage", Text),  # The used and the requested resources, as JSON.
    Column("progress", Text),  # The last reported progress, as JSON.
    PrimaryKeyConstraint("run", "n", "attempt"),
)

configuration = Table(
    "configuration",
    metadata,
    Column("name", Text, primary_key=True),
    Column("value", Text),  # NULL means that the setting was unset.
    Column("version", Integer, nullable=False),  # The configuration's version when this row last changed.
    Column("at", Timestamp, nullable=False),
    UniqueConstraint("version", name="configuration_version"),
)


def _build_config_file_table(name: str) -> Table:
    """Create the table for the versions of a configuration file that administrators apply."""
    return Table(
        name,
        metadata,
        Column("version", Integer, primary_key=True, autoincrement=False),
        Column("text", Text, nullable=False),  # The whole file, as JSON.
        Column("by", Text, nullable=False),
        Column("at", Timestamp, nullable=False),
    )


targets, scheduling = _build_config_file_table("targets"), _build_config_file_table("scheduling")

run_times = Table(
    "run_times",
    metadata,
    Column("workflow", Text, nullable=False),  # The workflow's name, so that all versions share their statistics.
    Column("task", Text, nullable=False),
    Column("mean_s", Double, nullable=False),
    Column("at", Timestamp, nullable=False),
    PrimaryKeyConstraint("workflow", "task"),
    Index("run_times_at", "at"),
)

suspensions = Table(
    "suspensions",
    metadata,
    Column("scope", Text, nullable=False),  # A `SuspensionScope`.
    Column("name", Text, nullable=False),
    Column("begins_at", Timestamp),
    Column("ends_at", Timestamp),
    Column("by", Text, nullable=False),
    Column("reason", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
    PrimaryKeyConstraint("scope", "name"),
)

limits = Table(
    "limits",
    metadata,
    Column("name", Text, primary_key=True),  # A name, or a name prefix followed by `*`.
    Column("maximum", Integer, nullable=False),
    Column("starts", Integer),  # The rate limit, as the number of starts per `per_s` seconds.
    Column("per_s", Double),
    Column("burst", Integer),
    Column("by", Text, nullable=False),
    Column("reason", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
)

buckets = Table(
    "buckets",
    metadata,
    Column("name", Text, primary_key=True),  # The name of a rate limit. A bucket without a row is full.
    Column("tokens", Double, nullable=False),
    Column("at", Timestamp, nullable=False),
    Column("full_at", Timestamp, nullable=False),
)

retained_limits = Table(
    "retained_limits",
    metadata,
    Column("run", Text, nullable=False),
    Column("n", Integer, nullable=False),
    Column("name", Text, nullable=False),
    Column("units", Integer, nullable=False),
    Column("shard", SmallInteger, nullable=False),
    Column("at", Timestamp, nullable=False),
    PrimaryKeyConstraint("run", "n", "name"),
)

holds = Table(
    "holds",
    metadata,
    Column("id", Text, primary_key=True),
    Column("name", Text, nullable=False),  # The name of the limit.
    Column("units", Integer, nullable=False),
    Column("by", Text, nullable=False),
    Column("reason", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
    Column("until", Timestamp, nullable=False),
)

share_usage = Table(
    "share_usage",
    metadata,
    Column("task_queue", Text, nullable=False),
    Column("key", Text, nullable=False),  # An owner or a project.
    Column("scheduler", Text, nullable=False),  # Each scheduler has its own rows, so ticks never block each other.
    Column("slot_s", Double, nullable=False),  # Slot-seconds, decayed to the time `at`.
    Column("at", Timestamp, nullable=False),
    PrimaryKeyConstraint("task_queue", "key", "scheduler"),
)

limit_allocations = Table(
    "limit_allocations",
    metadata,
    Column("name", Text, nullable=False),  # The name of the limit.
    Column("scheduler", Text, nullable=False),
    Column("size", Integer, nullable=False),  # The units of the limit that this scheduler's attempts may use.
    Column("used", Integer, nullable=False),  # The units that were in use when the row was written.
    Column("wanted", Integer, nullable=False),  # The additional units that the waiting tasks need.
    Column("max_units", Integer, nullable=False),  # The most units that a single waiting task needs.
    Column("starved_rounds", Integer, nullable=False),  # Consecutive rounds without room for that task.
    PrimaryKeyConstraint("name", "scheduler"),
)

quarantines = Table(
    "quarantines",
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
    "worker_crashes",
    metadata,
    Column("run", Text, nullable=False),
    Column("n", Integer, nullable=False),
    Column("attempt", Integer, nullable=False),  # The attempt that the worker held when it died.
    Column("shard", SmallInteger, nullable=False),
    Column("worker", Text, nullable=False),
    Column("instance_id", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
    PrimaryKeyConstraint("run", "n", "attempt"),
    Index("worker_crashes_instance_id", "instance_id"),
    Index("worker_crashes_shard", "shard"),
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
    "run_commands",
    metadata,
    Column("id", Serial, primary_key=True, autoincrement=True),
    Column("shard", SmallInteger, nullable=False),
    Column("run", Text, nullable=False),
    Column("action", Text, nullable=False),  # The action, such as cancel, retry, rerun, skip, pause or resume.
    Column("at", Timestamp, nullable=False),
    Column("reason", Text),
    Column("detail", Text),  # The affected tasks and further options, as JSON.
    Column("actor", Text),
    Column("deferred", Boolean),  # Whether the command is postponed until its run is admitted.
    _build_partial_index("run_commands_shard", IS_PENDING, "shard", "id"),
    _build_partial_index("run_commands_grants", IS_GRANT, "id"),
    Index("run_commands_run", "run", "id"),
)

audit_entries = Table(
    "audit_entries",
    metadata,
    Column("id", Serial, primary_key=True, autoincrement=True),
    Column("run", Text, nullable=False),
    Column("action", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
    Column("actor", Text),
    Column("reason", Text),
    Column("detail", Text),
    Column("problem", Text),  # The reason why the command had no effect.
    Index("audit_entries_run", "run"),
)

logs = Table(
    "logs",
    metadata,
    Column("run", Text, nullable=False),
    Column("n", Integer, nullable=False),
    Column("attempt", Integer, nullable=False),
    Column("stream", Text, nullable=False),
    Column("start", Integer, nullable=False),  # The offset in characters from the start of the stream.
    Column("text", Text, nullable=False),
    Column("at", Integer),  # Like `start`, but in both streams combined.
    PrimaryKeyConstraint("run", "n", "attempt", "stream", "start"),
)

stale_reports = Table(
    "stale_reports",
    metadata,
    Column("id", Serial, primary_key=True, autoincrement=True),
    Column("run", Text, nullable=False),
    Column("n", Integer, nullable=False),
    Column("attempt", Integer, nullable=False),
    Column("worker", Text, nullable=False),
    Column("reason", Text, nullable=False),
    Column("report", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
    Index("stale_reports_run", "run", "n"),
)

dead_letters = Table(
    "dead_letters",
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
    UniqueConstraint("message_id", name="dead_letters_message"),
)

alerts = Table(
    "alerts",
    metadata,
    Column("id", Serial, primary_key=True, autoincrement=True),
    Column("message_id", Text),  # The ID of the `alert/1` message, or NULL if the alert was written directly.
    Column("incident", Text, nullable=False),
    Column("kind", Text, nullable=False),
    Column("subject", Text, nullable=False),
    Column("severity", Text, nullable=False),
    Column("site", Text, nullable=False),
    Column("owner", Text, nullable=False),
    Column("text", Text, nullable=False),
    Column("cause", Text, nullable=False),
    Column("suggested_command", Text, nullable=False),
    Column("excerpt", Text, nullable=False),
    Column("resolved", Boolean, nullable=False),  # Whether this row resolves an earlier alert.
    Column("at", Timestamp, nullable=False),
    # The alert processor, which runs in every gossip service, writes the following columns.
    Column("processed_at", Timestamp),  # When the alert was added to notifications or found to be a duplicate.
    # How often the alert was raised again while it was open.
    Column("repeats", Integer, nullable=False, server_default=text("0")),
    Column("resolved_at", Timestamp),
    Column("resolution", Text),
    Column("acked_at", Timestamp),
    Column("acked_by", Text),
    Column("note", Text),
    _build_project_column(),
    UniqueConstraint("message_id", name="alerts_message"),
    _build_partial_index("alerts_unprocessed", text("processed_at IS NULL"), "id"),
    Index("alerts_incident", "incident", "id"),
)

notifications = Table(
    "notifications",
    metadata,
    Column("id", Serial, primary_key=True, autoincrement=True),
    Column("token", Text, nullable=False),  # A permanent identifier, used as the Message-ID.
    Column("destination", Text, nullable=False),  # Either `mail:ADDRESS` or `webhook:NAME`.
    Column("group", Text, nullable=False),  # Alerts with the same group and destination share notifications.
    Column("content", Text, nullable=False),  # The included alerts and their counts.
    Column("opened_at", Timestamp, nullable=False),
    Column(
        "due_at", Timestamp, nullable=False
    ),  # For `window_s` from this time, later alerts are collected for the next notification.
    Column("window_s", Double, nullable=False),
    Column("next_try_at", Timestamp, nullable=False),  # The time of the next delivery attempt.
    Column("tries", Integer, nullable=False),
    Column("sealed", Boolean, nullable=False),  # If true, it may have been sent, so no alerts can be added.
    Column("claimed_by", Text),  # The alert processor that is currently sending the notification.
    Column("ended_at", Timestamp),
    Column("outcome", Text),  # The result of the delivery, or the reason for its delay.
    UniqueConstraint("token", name="notifications_token"),
    _build_partial_index("notifications_waiting", text("ended_at IS NULL"), "next_try_at"),
    Index("notifications_group", "destination", "group", "id"),
)

email_addresses = Table(
    "email_addresses",
    metadata,
    Column("owner", Text, primary_key=True),
    Column("address", Text),
    Column("pending_address", Text),
    Column("code_digest", Text),
    Column("set_at", Timestamp, nullable=False),
)

deployed = Table(
    "deployed",
    metadata,
    Column("schedule", Text, nullable=False),  # Has the form `project/workflow`.
    Column("version", Integer, nullable=False),
    Column("digest", Text),  # NULL means that the workflow was removed.
    Column("rule", Text),  # The schedule and its calendars, as JSON.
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
    Column("pause_reason", Text, nullable=False),
    # The scheduler writes the following columns.
    Column("cursor", Timestamp, nullable=False),
    Column("next_at", Timestamp),
    Column("due_at", Timestamp),
    Column("waiting", Integer, nullable=False),
    Column("backfilled_until", Timestamp),
    Column("is_lagging", Boolean, nullable=False),
    _build_partial_index("schedules_due", text("due_at IS NOT NULL"), "due_at"),
)

schedule_refreshes = Table(
    "schedule_refreshes",
    metadata,
    Column("id", Serial, primary_key=True, autoincrement=True),
    Column("shard", SmallInteger, nullable=False),
    Column("schedule", Text, nullable=False),
)

occurrences = Table(
    "occurrences",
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
    Index("occurrences_at", "at"),
    _build_partial_index("occurrences_waiting", IS_WAITING, "schedule", "logical_time"),
)

compacted_occurrences = Table(
    "compacted_occurrences",
    metadata,
    Column("schedule", Text, nullable=False),
    Column("day", Timestamp, nullable=False),  # The start of the day in UTC.
    Column("started", Integer, nullable=False),
    Column("skipped", Integer, nullable=False),
    # A zlib-compressed bitmap with one bit per second of the day, set for the logical time of each run.
    Column("seconds", LargeBinary, nullable=False),
    # The same kind of bitmap for times that were due but got no run.
    Column("skipped_seconds", LargeBinary, nullable=False),
    # The earliest logical time that the schedule itself fired, excluding backfills.
    Column("first_clock_at", Timestamp),
    PrimaryKeyConstraint("schedule", "day"),
)

run_outcomes = Table(  # The final states of deleted top-level runs, for the tasks that await them.
    "run_outcomes",
    metadata,
    Column("run", Text, primary_key=True),
    Column("workflow", Text, nullable=False),  # PROJECT/NAME
    Column("time", Timestamp, nullable=False),  # The run's logical time, or else the time it was accepted.
    Column("state", Text),  # NULL marks that the workflow's outcomes up to this time were deleted.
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
    Column("force", Boolean, nullable=False),
    Column("only_failed", Boolean, nullable=False, server_default=text("false")),
    Column("task_class", Text),  # NULL means the class `batch`, but without its retry settings.
    Column("total", Integer, nullable=False),
    Column("by", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
    Column("desired_state", Text, nullable=False),
    # The scheduler writes the following columns.
    Column("cursor", Timestamp, nullable=False),
    Column("started", Integer, nullable=False),
    Column("existing", Integer, nullable=False),
    Column("refused", Integer, nullable=False),
    Column("finished_at", Timestamp),
    Index("backfills_schedule", "schedule", "finished_at"),
)

# The event processor's tables. `warrener.db.rows.events` explains their columns.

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
    """Create a table from a row class whose first `keys` fields form the primary key.

    Each index is given as space-separated column names, and omits the rows in which its last column is NULL.
    """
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
    Column("id", SmallInteger, primary_key=True, autoincrement=False),  # The table's only row also serves as the lock.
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
