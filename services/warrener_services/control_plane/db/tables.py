"""The database schema, as used by the queries.

Most tables take their columns from the fields of a row class in `warrener_services.control_plane.db.rows`, which
documents them. Databases are created by `warrener_services.control_plane.db.migrations`, so each change here or in such
a row class also needs a migration.

JSON is stored as text, because no query parses it and both databases then preserve it byte for byte. Timestamps are
stored as microseconds since 1970, so that both databases sort and index them in the same way. IDs contain only digits
and lowercase letters, which sort in the same order under every collation.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from functools import cache, lru_cache
from inspect import signature
from types import NoneType
from typing import Any, get_args, get_type_hints

import structlog
from sqlalchemy import (
    BigInteger,
    Boolean,
    CheckConstraint,
    Column,
    ColumnElement,
    DefaultClause,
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
from sqlalchemy.schema import SchemaItem

from warrener.broker.base import MAX_PRIORITY
from warrener.core.errors import StoreRejectedError
from warrener.formats.field_types import MAX_INT32
from warrener.formats.timezones import MAX_DATETIME, MIN_DATETIME
from warrener.model.alerts import Alert
from warrener.model.ids import DEFAULT_PROJECT, MAX_SHARDS, RANDOM_PREFIX_LENGTH
from warrener.model.run_states import RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import DeferredWaitType, TaskRole, TaskState
from warrener.scheduling.limits import SchedulerLimitShare
from warrener.scheduling.ordering import BOTTOM_LEVEL, NEVER, HeldSortKey, TaskSortKey
from warrener_services.control_plane.db.rows import events
from warrener_services.control_plane.db.rows.alerts import EmailAddressRow, NotificationRow
from warrener_services.control_plane.db.rows.audit import AuditEventRow
from warrener_services.control_plane.db.rows.configuration import ConfigFileRow, SecretRow, SettingRow
from warrener_services.control_plane.db.rows.drivers import DriverProcessRow, HistoryEntryRow, WorkflowStateRow
from warrener_services.control_plane.db.rows.limits import FairShareUsageRow, RetainedLimitUnitsRow, TokenBucketRow
from warrener_services.control_plane.db.rows.logs_and_messages import DeadLetterRow, LogChunkRow, StaleReportRow
from warrener_services.control_plane.db.rows.map_tasks import MapItemChunkRow, MapTaskRow
from warrener_services.control_plane.db.rows.pools import PoolRow
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow
from warrener_services.control_plane.db.rows.run_commands import RunAuditEntry
from warrener_services.control_plane.db.rows.run_graphs import TaskGroupingRow
from warrener_services.control_plane.db.rows.runs import (
    RunRow,
    RunTagOrNoteRow,
    SentContentRow,
    UploadRow,
    WorkflowDefinitionRow,
)
from warrener_services.control_plane.db.rows.schedules import ScheduleOccurrenceRow, ScheduleRow, WorkflowDeploymentRow
from warrener_services.control_plane.db.rows.sessions import LoginCodeRow, SessionRow
from warrener_services.control_plane.db.rows.shards import SchedulerHeartbeatRow, ShardLeaseRow
from warrener_services.control_plane.db.rows.suspensions import SuspensionRow
from warrener_services.control_plane.db.rows.tasks import (
    AttemptUsageRow,
    EndedAttemptRow,
    PilotRow,
    ResourceSuggestionRow,
    TaskDurationRow,
)
from warrener_services.control_plane.db.rows.users import ApiTokenRow, ProjectMemberRow, ProjectRow, UserRow
from warrener_services.control_plane.db.rows.workers import WorkerCrashRow, WorkerRow
from warrener_services.control_plane.rules.circuits import Circuit
from warrener_services.control_plane.rules.quarantine import HostQuarantine

log = structlog.get_logger(__name__)

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)

_EARLIEST, _LATEST = ((moment - _EPOCH) // _MICROSECOND for moment in (MIN_DATETIME, MAX_DATETIME))


@lru_cache(maxsize=256)  # The rows written by one tick share their timestamps.
def to_microseconds(moment: datetime) -> int:
    """Convert a datetime to microseconds since 1970.

    Raises:
        StoreRejectedError: If the value is so close to either end of the calendar that it could not be read back.
    """
    if not MIN_DATETIME <= moment <= MAX_DATETIME and moment != NEVER:
        raise StoreRejectedError(f"the timestamp {moment.isoformat()} is outside the range that can be stored")
    return (moment - _EPOCH) // _MICROSECOND


class TimestampColumnType(TypeDecorator[datetime]):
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
        """Return the function that converts a stored number to a datetime.

        This bypasses SQLAlchemy's usual indirection, which takes longer than the conversion itself. Most rows have six
        timestamps.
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


class DeadlineColumnType(TimestampColumnType):
    """A column type for deadlines, which can also hold `NEVER` for a task without one."""

    cache_ok = True
    latest = NEVER


def format_headers(headers: Mapping[str, str]) -> str:
    """Return the stored form of a message's headers."""
    return json.dumps(dict(headers))


def parse_headers(text: str) -> dict[str, str]:
    """Parse a stored message's headers. Corrupt headers count as empty, so that other messages can still be read."""
    try:
        found = json.loads(text)
    except (ValueError, RecursionError):  # Deeply nested lists raise RecursionError.
        found = None
    return {str(name): str(value) for name, value in found.items()} if isinstance(found, dict) else {}


class MessageHeadersColumnType(TypeDecorator[Mapping[str, str]]):
    """A column type that reads the headers of a message. Only the change writer writes them, with `format_headers`."""

    impl = Text
    cache_ok = True

    def process_result_value(self, value: Any, dialect: Dialect) -> Mapping[str, str]:
        del dialect
        return parse_headers(value)


metadata = MetaData()

IS_READY = text("state = 'ready'")
IS_IN_FLIGHT = text("state IN ('dispatched', 'queued', 'running', 'suspended', 'unreachable', 'cancelling')")
HAS_DEADLINE = text("deadline_at < 253370764800000000 AND finished_at IS NULL")  # The number is `NEVER`.
"""The conditions of partial indexes.

Queries must repeat them verbatim, because the planner cannot match a bound parameter to the index.
"""

IS_FAILED = text("state = 'failed'")
IS_CANCELLED = text("state = 'cancelled'")
IS_UNSUCCESSFUL = text("finished_at IS NOT NULL AND state <> 'succeeded'")
IS_DELAYED = text("(state = 'deferred' OR (state = 'waiting' AND due_at IS NOT NULL))")
IS_HELD = text("state = 'waiting' AND unmet_needs = 0 AND due_at IS NULL")
IS_ACCEPTED = text("state = 'accepted' AND blocked IS NOT TRUE")
IS_CONCURRENT = text("concurrency IS NOT NULL AND finished_at IS NULL")
HOLDS_ORIGIN_SLOT = text("origin_type IS NOT NULL AND finished_at IS NULL")
IS_QUEUED = text(
    "blocked IS TRUE AND finished_at IS NULL AND (first_run IS NOT NULL OR origin_type IS NOT NULL OR is_backfill)"
)
IS_LINKED = text("first_run IS NOT NULL")
IS_CONTINUED = text("latest_run IS NOT NULL")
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


def _build_enum_checks(table: str, column: str, values: type[StrEnum]) -> Iterator[CheckConstraint]:
    """Yield each database's constraint that a column holds a member of an enum.

    With `IN`, SQLite would build a temporary index for each row. PostgreSQL parses a constraint for each statement, so
    it gets the shortest form.
    """
    name = f"{table}_{column}_check"
    yield CheckConstraint(" OR ".join(f"{column} = '{value}'" for value in values), name).ddl_if(dialect="sqlite")
    yield CheckConstraint(f"{column} = ANY('{{{','.join(values)}}}')", name).ddl_if(dialect="postgresql")


def _build_range_check(table: str, column: str, minimum: int = 0, maximum: int = MAX_INT32) -> CheckConstraint:
    """Create the constraint that a number is in a range. On SQLite, it also rejects text, which is greater."""
    return CheckConstraint(f"{column} BETWEEN {minimum} AND {maximum}", f"{table}_{column}_check")


def format_creation_key(column: str) -> str:
    """Return the SQL text of a key that sorts a column of run IDs by age, like `ids.get_creation_key`."""
    return f"(substr({column}, {RANDOM_PREFIX_LENGTH + 1}) || substr({column}, 1, {RANDOM_PREFIX_LENGTH}))"


def build_creation_key(run: ColumnElement[Any]) -> ColumnElement[str]:
    """Return an SQLAlchemy expression that sorts a column of run IDs by age, like `format_creation_key`.

    Its numbers are literals instead of parameters, so that the database can use the indexes on this expression.
    """
    one, length, rest = (literal_column(str(n), Integer) for n in (1, RANDOM_PREFIX_LENGTH, RANDOM_PREFIX_LENGTH + 1))
    return func.substr(run, rest, type_=Text).concat(func.substr(run, one, length))


def _build_filter_index(column: str) -> Index:
    """Create the index that lists the runs with one value of a column by age. See `build_filter_key`."""
    return Index(f"runs_{column}", text(f"({column} || '')"), text(f"({format_creation_key('id')} || '')"))


def build_filter_key(value: ColumnElement[str]) -> ColumnElement[str]:
    """Return a column or a creation key in the form in which `runs_workflow` and similar indexes have it.

    Appending an empty string leaves the planner no choice. A query with these expressions cannot use `runs_created`,
    in which a search for an absent value would read every run, and no other query uses these indexes by accident.
    """
    return value.concat(literal_column("''", Text))


Serial = BigInteger().with_variant(Integer, "sqlite")

_TYPES_BY_NAME = {"shard": SmallInteger, "deadline_at": DeadlineColumnType, "headers": MessageHeadersColumnType}
_TYPES_BY_HINT = {float: Double, bool: Boolean, datetime: TimestampColumnType, bytes: LargeBinary}


@cache
def get_field_names(row: type) -> tuple[str, ...]:
    """Return the names of the fields that the constructor of a row class takes, in order."""
    return tuple(signature(row).parameters)


def _build_id_column() -> Column[int]:
    """Create the column for an ID that the database assigns."""
    return Column("id", Serial, primary_key=True, autoincrement=True)


def _build_columns(
    row: type, *, exclude: Collection[str] = (), int_type: type[Integer] = Integer, **types: Any
) -> Iterator[Column[Any]]:
    """Yield a column for each field of a row class. It is nullable if the field may be `None`.

    Args:
        row: A dataclass or a named tuple. A field that is not a number, a boolean, a time or bytes is stored as text.
        exclude: The fields that have no column.
        int_type: The column type for integers.
        **types: The column types for individual fields.
    """
    hints = get_type_hints(row)
    for name in get_field_names(row):
        if name in exclude:
            continue
        is_optional = NoneType in get_args(hints[name])
        hint = get_args(hints[name])[0] if is_optional else hints[name]
        if name == "id" and hint is int:
            yield _build_id_column()
        elif name == "project":
            yield _build_project_column()
        else:
            default_type = int_type if hint is int else _TYPES_BY_HINT.get(hint, Text)
            column_type = (_TYPES_BY_NAME | types).get(name, default_type)
            yield Column(name, column_type, nullable=is_optional, autoincrement=False)


def _build_table(name: str, row: type, key: Sequence[str], *items: SchemaItem, **options: Any) -> Table:
    """Create a table whose first columns are the fields of a row class, in the same order.

    Args:
        name: The name of the table.
        row: The row class.
        key: The columns of the primary key.
        *items: Further columns, constraints and indexes.
        **options: Options for `_build_columns`.
    """
    return Table(name, metadata, *_build_columns(row, **options), *items, PrimaryKeyConstraint(*key), info={"row": row})


schema_version = Table(  # Every version of Warrener must be able to read this table's only row.
    "schema_version",
    metadata,
    Column("revision", Integer, primary_key=True, autoincrement=False),
    Column("warrener", Text, nullable=False),  # The version that migrated the database to this revision.
)

installation = Table(
    "installation",
    metadata,
    Column("id", SmallInteger, primary_key=True, autoincrement=False),
    Column("shards", SmallInteger, nullable=False),
    Column("changes", BigInteger),  # The last change number on SQLite. PostgreSQL uses a sequence with this name.
    Column("secrets_public_key", Text),
    Column("call_token_key", Text),
)

restore_points = Table(
    "restore_points",
    metadata,
    Column("number", Integer, primary_key=True, autoincrement=False),
    Column("last_run", Text, nullable=False),  # The newest run in the backup.
    Column("at", TimestampColumnType, nullable=False),
)

shards = _build_table("shards", ShardLeaseRow, ["shard"], int_type=BigInteger)

schedulers = _build_table("schedulers", SchedulerHeartbeatRow, ["name"], int_type=BigInteger)

pools = _build_table("pools", PoolRow, ["name"])  # `projects` is separated by spaces.

workers = _build_table(
    "workers",
    WorkerRow,
    ["name"],
    Column("drivers", Integer, nullable=False, server_default=text("0")),
    exclude={"drivers"},
    disk_free_mib=BigInteger,
    gossip_load=Double,
)

workflows = _build_table(
    "workflows",
    WorkflowDefinitionRow,
    ["digest"],
    _build_partial_index("workflows_package", text("package IS NOT NULL"), "package"),
)

uploads = _build_table("uploads", UploadRow, ["digest", "project"])

upload_chunks = Table(
    "upload_chunks",
    metadata,
    Column("project", Text, primary_key=True),
    Column("digest", Text, primary_key=True),
    Column("start", BigInteger, primary_key=True),
    Column("checksum", BigInteger, nullable=False),
    Column("content", LargeBinary, nullable=False),
)
"""The contents that version 0.2 has stored in the database, until a gateway has moved them to its store."""

sent_contents = _build_table("sent_contents", SentContentRow, ["project", "sender", "digest"])

runs = _build_table(
    "runs",
    RunRow,
    ["id"],
    *_build_enum_checks("runs", "state", RunState),
    _build_range_check("runs", "shard", maximum=MAX_SHARDS - 1),
    _build_range_check("runs", "priority", maximum=MAX_PRIORITY),
    _build_range_check("runs", "max_parallel", minimum=1),
    _build_range_check("runs", "max_runs", minimum=1),
    *(
        _build_range_check("runs", column)
        for column in ("tasks", "unfinished", "failed", "cancelled", "final_task_count")
    ),
    _build_partial_index("runs_queued", IS_QUEUED, text(format_creation_key("id"))),
    _build_partial_index("runs_not_before", text("not_before IS NOT NULL"), "not_before"),
    _build_partial_index("runs_expires_at", text("expires_at IS NOT NULL"), "expires_at"),
    Index("runs_times", "workflow", "logical_time", "accepted_at"),
    _build_partial_index("runs_origin_slots", HOLDS_ORIGIN_SLOT, "project", "workflow"),
    _build_partial_index("runs_concurrent", IS_CONCURRENT, "concurrency", "blocked", "accepted_at", "id"),
    _build_partial_index("runs_paused", text("paused_at IS NOT NULL"), "shard"),
    UniqueConstraint("project", "owner", "key", name="runs_project_owner_key"),
    _build_partial_index("runs_chain", IS_LINKED, "first_run"),
    _build_partial_index("runs_continued", IS_CONTINUED, "finished_at", "state"),
    # Two gateways cannot continue the same run.
    Index("runs_continues", "continues", unique=True, sqlite_where=IS_LINKED, postgresql_where=IS_LINKED),
    Index("runs_created", text(format_creation_key("id"))),
    _build_partial_index("runs_accepted", IS_ACCEPTED, text(format_creation_key("id"))),
    _build_partial_index("runs_finished", text("finished_at IS NOT NULL"), "shard", "finished_at", "id"),
    _build_partial_index("runs_failed", IS_FAILED, "finished_at", "id"),
    _build_partial_index("runs_cancelled", IS_CANCELLED, "finished_at", "id"),
    _build_filter_index("workflow"),
    _build_filter_index("owner"),
    _build_filter_index("project"),
    _build_partial_index("runs_open", text("finished_at IS NULL"), "accepted_at", "id"),
    _build_partial_index("runs_with_site", text("finished_at IS NULL AND site IS NOT NULL"), "shard"),
    priority=SmallInteger,
    queue_priority=SmallInteger,
    copied_bytes=BigInteger,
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
    Column("scheduling_key", Text, nullable=False),  # Encoded by `warrener_services.control_plane.db.scheduling_keys`.
    Column("workflow", Text, nullable=False),
    Column("spec", Text, nullable=False),
    Column("templated", Boolean, nullable=False),
    Column("policy", Text, nullable=False),  # A `TaskPolicy`, as JSON.
    # The task's groups, as a JSON list. They are copied from the policy, so that queries can select tasks by group.
    Column("groups", Text, nullable=False, server_default=text("'[]'")),
    Column("priority", SmallInteger, nullable=False),
    Column("slots", Integer, nullable=False),
    Column("deadline_at", DeadlineColumnType, nullable=False),
    Column("fanout", Integer, nullable=False),  # The number of tasks that depend on this one.
    Column("state", Text, nullable=False),
    Column("unmet_needs", Integer, nullable=False),  # The number of dependencies that the task still waits for.
    Column("level", SmallInteger, nullable=False),  # 9 minus the priority, reduced by ageing. Level 0 starts first.
    # The expected seconds until the run ends, negated so that the longest path sorts first.
    Column("minus_path_s", Double, nullable=False),
    Column("ready_at", TimestampColumnType),
    Column(
        "queued_at", TimestampColumnType
    ),  # Orders ready tasks. See `warrener.scheduling.ordering.QueueTimeAssigner`.
    # When the next retry delay, start timeout, dispatch timeout or lease expires. Ageing does not use this column.
    Column("due_at", TimestampColumnType),
    Column("attempt", Integer, nullable=False),
    Column("tries", Integer, nullable=False),  # The number of failed attempts that count against `retries`.
    Column("requeues", Integer, nullable=False),  # The number of consecutive attempts that were lost or never started.
    Column("worker", Text),
    Column("instance_id", Text),
    Column("dispatched_at", TimestampColumnType),
    Column("started_at", TimestampColumnType),
    Column("finished_at", TimestampColumnType),
    Column("cause", Text),
    Column("message", Text),
    Column("exit_code", Integer),
    Column("output", Text),
    _build_project_column(),  # Copied from the run.
    Column("join_verdicts", SmallInteger),  # The dependency results that the task's join rule has recorded.
    Column("excused", Boolean),  # Whether the run may succeed although this task failed.
    Column("parent", Integer),  # The number of the map of an item or a reader, or of the task that a helper serves.
    Column("flags", SmallInteger, nullable=False, server_default=text("0")),  # A combination of `TaskFlag` values.
    Column("wait_type", Text),  # The `DeferredWaitType` of a deferred task.
    Column("wait_state", Text),  # A `TaskWaitState` as JSON, for a task with `awaits`, `cache` or `defer`.
    Column("files", Text),  # The `TaskFiles` of a succeeded task as JSON.
    Column("cache_miss", Text),  # Why the task got no cached result.
    Column("partial_output_dir", Text),  # The directory with the files that the failed attempt wrote.
    Column("partial_output_host", Text),
    Column("job_id", Text),  # The batch system's ID for the job of the latest attempt.
    Column("node", Text),  # The node or nodes of that job.
    Column("in_pilot", Boolean),  # Whether that job is a pilot, which runs other tasks too.
    Column("auto_memory_bytes", BigInteger),  # What `memory: auto` stands for in the latest attempt or its retry.
    Column("named_pool", Text),  # The worker pool to which the latest attempt was dispatched. NULL means `default`.
    Column("changed", BigInteger),  # The change number of the last write, assigned by the database.
    Column("owner", Text, nullable=False),  # Copied from the run.
    Column("role", Text, nullable=False, server_default=text("'task'")),  # A `TaskRole`.
    # `attempt` identifies a dispatch. This many of its values stand for no attempt that has started.
    Column("uncounted_attempts", Integer, nullable=False, server_default=text("0")),
    PrimaryKeyConstraint("run", "n"),
    *_build_enum_checks("tasks", "state", TaskState),
    *_build_enum_checks("tasks", "kind", TaskKind),
    *_build_enum_checks("tasks", "role", TaskRole),
    *_build_enum_checks("tasks", "wait_type", DeferredWaitType),
    _build_range_check("tasks", "shard", maximum=MAX_SHARDS - 1),
    _build_range_check("tasks", "priority", maximum=MAX_PRIORITY),
    _build_range_check("tasks", "level", maximum=BOTTOM_LEVEL),
    _build_range_check("tasks", "slots", minimum=1),
    _build_range_check("tasks", "uncounted_attempts"),
    *(_build_range_check("tasks", column) for column in ("n", "fanout", "unmet_needs", "attempt", "tries", "flags")),
    # Ready tasks of all runs are sorted together, so an error in their sort keys could not be attributed to one run.
    CheckConstraint("minus_path_s <= 0", "tasks_minus_path_s_check"),
    _build_partial_index("tasks_ready", IS_READY, "shard", "scheduling_key", *map(text, TASK_SORT_COLUMNS)),
    _build_partial_index(
        "tasks_ageing", text("state = 'ready' AND level > 0 AND priority + level > 7"), text(AGEING_EXPRESSION)
    ),
    _build_partial_index("tasks_due", text("due_at IS NOT NULL"), "due_at"),
    _build_partial_index("tasks_late", HAS_DEADLINE, "deadline_at"),
    _build_partial_index("tasks_in_flight", IS_IN_FLIGHT, "shard"),
    _build_partial_index("tasks_held", IS_HELD, "run", "groups", *HeldSortKey._fields),
    # The remaining indexes serve monitoring. A task that succeeds without a delay writes to none.
    _build_partial_index("tasks_unsuccessful", IS_UNSUCCESSFUL, "run", "state", "cause"),
    _build_partial_index("tasks_failed", IS_FAILED, "finished_at"),
    _build_partial_index("tasks_delayed", IS_DELAYED, "run", "due_at"),
)

IS_TAG = text("n > 0")

run_annotations = _build_table(
    "run_annotations",
    RunTagOrNoteRow,
    ["run", "n"],
    _build_partial_index("run_annotations_tag", IS_TAG, "text", text(format_creation_key("run"))),
)

needs = Table(
    "needs",
    metadata,
    Column("run", Text, nullable=False),
    Column("upstream", Integer, nullable=False),
    Column("n", Integer, nullable=False),
    Column("condition", Text),  # The state in which `upstream` must end. NULL means that it must succeed.
    Column("cases", Text),  # If the condition is `case`, the names of the cases as a JSON array.
    PrimaryKeyConstraint("run", "upstream", "n"),
)

task_groupings = _build_table("task_groupings", TaskGroupingRow, ["run"])

maps = _build_table("maps", MapTaskRow, ["run", "n"], _build_partial_index("maps_open", IS_OPEN, "shard"))

items = _build_table("items", MapItemChunkRow, ["run", "n", "first"])

history = _build_table("history", HistoryEntryRow, ["run", "position"])

driver_processes = _build_table("driver_processes", DriverProcessRow, ["run"], int_type=BigInteger)

workflow_states = _build_table("workflow_states", WorkflowStateRow, ["project", "workflow"])

attempts = _build_table("attempts", EndedAttemptRow, ["run", "n", "attempt"], Index("attempts_ended", "ended_at"))

usage = _build_table("usage", AttemptUsageRow, ["run", "n", "attempt"])

pilots = _build_table("pilots", PilotRow, ["run", "worker", "job_id"])

configuration = _build_table(
    "configuration", SettingRow, ["name"], UniqueConstraint("version", name="configuration_version")
)

secrets = _build_table("secrets", SecretRow, ["project", "name"])
targets = _build_table("targets", ConfigFileRow, ["version"])
scheduling = _build_table("scheduling", ConfigFileRow, ["version"])

run_times = _build_table("run_times", TaskDurationRow, ["workflow", "task"], Index("run_times_at", "at"))

resource_suggestions = _build_table(
    "resource_suggestions",
    ResourceSuggestionRow,
    ResourceSuggestionRow._fields,
    Index("resource_suggestions_day", "day"),
    int_type=BigInteger,
)

suspensions = _build_table("suspensions", SuspensionRow, ["scope", "name"])

users = _build_table("users", UserRow, ["name"], Index("users_oidc", "oidc_issuer", "oidc_subject", unique=True))

api_tokens = _build_table(
    "api_tokens",
    ApiTokenRow,
    ["id"],
    Index("api_tokens_digest", "digest", unique=True),
    Index("api_tokens_user", "user"),
)

projects = _build_table("projects", ProjectRow, ["name"], int_type=BigInteger)

project_members = _build_table(
    "project_members", ProjectMemberRow, ["project", "kind", "name"], Index("project_members_name", "kind", "name")
)

login_codes = _build_table("login_codes", LoginCodeRow, ["digest"], Index("login_codes_expires_at", "expires_at"))

sessions = _build_table("sessions", SessionRow, ["digest"])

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
    Column("at", TimestampColumnType, nullable=False),
)

buckets = _build_table("buckets", TokenBucketRow, ["name"])

retained_limits = _build_table("retained_limits", RetainedLimitUnitsRow, ["run", "n", "name"])


share_usage = _build_table("share_usage", FairShareUsageRow, ["task_queue", "key", "scheduler"])

limit_allocations = Table(
    "limit_allocations",
    metadata,
    Column("name", Text, nullable=False),  # The name of the limit.
    Column("scheduler", Text, nullable=False),
    *_build_columns(SchedulerLimitShare),
    PrimaryKeyConstraint("name", "scheduler"),
)

quarantines = _build_table("quarantines", HostQuarantine, ["host"])

worker_crashes = _build_table(
    "worker_crashes",
    WorkerCrashRow,
    ["run", "n", "attempt"],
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
    Column("headers", MessageHeadersColumnType, nullable=False),
)

inbox = Table(
    "inbox",
    metadata,
    Column("message_id", Text, primary_key=True),
    Column("at", TimestampColumnType, nullable=False),
    Index("inbox_at", "at"),
)

run_commands = Table(
    "run_commands",
    metadata,
    _build_id_column(),
    Column("shard", SmallInteger, nullable=False),
    Column("run", Text, nullable=False),
    Column("action", Text, nullable=False),  # The action, such as cancel, skip, pause or resume.
    Column("at", TimestampColumnType, nullable=False),
    Column("reason", Text),
    Column("detail", Text),  # The affected tasks and further options, as JSON.
    Column("actor", Text),
    Index("run_commands_shard", "shard", "id"),
    _build_partial_index("run_commands_grants", IS_GRANT, "id"),
    Index("run_commands_run", "run", "id"),
)

audit_entries = _build_table(
    "audit_entries", RunAuditEntry, ["id"], _build_id_column(), Index("audit_entries_run", "run")
)

audit_events = _build_table(
    "audit_events",
    AuditEventRow,
    ["id"],
    Index("audit_events_at", "at"),
    Index("audit_events_project", "project", "id"),
    Index("audit_events_user", "user", "id"),
)

logs = _build_table("logs", LogChunkRow, ["run", "n", "attempt", "stream", "start"])

log_sizes = Table(
    "log_sizes", metadata, Column("run", Text, primary_key=True), Column("size_bytes", BigInteger, nullable=False)
)
"""The sizes of the logs of finished runs, so that measuring a project does not read all of its logs each time."""

stale_reports = _build_table(
    "stale_reports", StaleReportRow, ["id"], _build_id_column(), Index("stale_reports_run", "run", "n")
)

dead_letters = _build_table(
    "dead_letters", DeadLetterRow, ["id"], UniqueConstraint("message_id", name="dead_letters_message")
)

alerts = Table(
    "alerts",
    metadata,
    _build_id_column(),
    Column("message_id", Text),  # The ID of the `alert/1` message, or NULL if the alert was written directly.
    Column("incident", Text, nullable=False),
    *_build_columns(Alert),
    Column("at", TimestampColumnType, nullable=False),
    # The alert processor, which runs in every gossip service, writes the following columns.
    Column(
        "processed_at", TimestampColumnType
    ),  # When the alert was added to notifications or found to be a duplicate.
    # How often the alert was raised again while it was open.
    Column("repeats", Integer, nullable=False, server_default=text("0")),
    Column("resolved_at", TimestampColumnType),
    Column("resolution", Text),
    Column("acked_at", TimestampColumnType),
    Column("acked_by", Text),
    Column("note", Text),
    UniqueConstraint("message_id", name="alerts_message"),
    _build_partial_index("alerts_unprocessed", text("processed_at IS NULL"), "id"),
    _build_partial_index("alerts_open", text("resolved_at IS NULL AND acked_at IS NULL"), "id"),
    Index("alerts_incident", "incident", "id"),
)

notifications = _build_table(
    "notifications",
    NotificationRow,
    ["id"],
    UniqueConstraint("token", name="notifications_token"),
    _build_partial_index("notifications_waiting", text("ended_at IS NULL"), "next_try_at"),
    Index("notifications_group", "destination", "group", "id"),
)

email_addresses = _build_table("email_addresses", EmailAddressRow, ["owner"])

deployed = _build_table("deployed", WorkflowDeploymentRow, ["schedule", "version"], Index("deployed_digest", "digest"))

schedules = _build_table(
    "schedules",
    ScheduleRow,
    ["name"],
    Column("version", Integer, nullable=False),
    _build_partial_index("schedules_due", text("due_at IS NOT NULL"), "due_at"),
    exclude={"deployed"},
)

schedule_refreshes = Table(
    "schedule_refreshes",
    metadata,
    _build_id_column(),
    Column("shard", SmallInteger, nullable=False),
    Column("schedule", Text, nullable=False),
)

occurrences = _build_table(
    "occurrences",
    ScheduleOccurrenceRow,
    ["schedule", "logical_time", "origin", "origin_type"],
    Index("occurrences_at", "at"),
    _build_partial_index("occurrences_waiting", IS_WAITING, "schedule", "logical_time"),
)

compacted_occurrences = Table(
    "compacted_occurrences",
    metadata,
    Column("schedule", Text, nullable=False),
    Column("day", TimestampColumnType, nullable=False),  # The start of the day in UTC.
    Column("started", Integer, nullable=False),
    Column("skipped", Integer, nullable=False),
    # A zlib-compressed bitmap with one bit per second of the day, set for the logical time of each run.
    Column("seconds", LargeBinary, nullable=False),
    # The same kind of bitmap for times that were due but got no run.
    Column("skipped_seconds", LargeBinary, nullable=False),
    # The earliest logical time that the schedule itself fired, excluding backfills.
    Column("first_clock_at", TimestampColumnType),
    PrimaryKeyConstraint("schedule", "day"),
)

run_outcomes = Table(  # The final states of deleted runs, for the tasks that await them.
    "run_outcomes",
    metadata,
    Column("run", Text, primary_key=True),
    Column("workflow", Text, nullable=False),  # PROJECT/NAME
    Column("time", TimestampColumnType, nullable=False),  # The run's logical time, or else the time it was accepted.
    Column("state", Text),  # NULL marks that the workflow's outcomes up to this time were deleted.
    Column("finished_at", TimestampColumnType, nullable=False),
    Index("run_outcomes_times", "workflow", "time", "run"),
)

# The event processor's tables


def _build_event_table(name: str, row: type, keys: int, *indexes: str) -> Table:
    """Create a table for `KeyedTableAccessor` from a row class whose first `keys` fields form the primary key.

    Each index is given as space-separated column names, and omits the rows in which its last column is NULL.
    """
    table = _build_table(name, row, get_field_names(row)[:keys], int_type=BigInteger)
    for names in map(str.split, indexes):
        where = text(f'"{names[-1]}" IS NOT NULL') if table.c[names[-1]].nullable else None
        table.append_constraint(Index("_".join([name, *names]), *names, sqlite_where=where, postgresql_where=where))
    return table


journal = Table(
    "journal",
    metadata,
    Column("id", SmallInteger, primary_key=True, autoincrement=False),  # The table's only row also serves as the lock.
    Column("offset", BigInteger, nullable=False),
)
inbox_items = _build_event_table("inbox_items", events.EventProcessorInboxRow, 1)
wakeups = _build_event_table("wakeups", events.TaskWakeupRow, 1)
entries = _build_event_table("entries", events.EventJournalEntryRow, 1, "topic offset", "key topic offset", "due_at")
datasets = _build_event_table("datasets", events.DatasetRow, 1)
versions = _build_event_table(
    "versions", events.DatasetVersionRow, 1, "topic partition offset", "topic offset", "root", "key"
)
reads = _build_event_table("reads", events.DatasetReadRow, 2, "offset")
links = _build_event_table("links", events.WorkflowTopicLinkRow, 3, "topic role")
consumers = _build_event_table("consumers", events.EventConsumerRow, 1, "due_at")
deliveries = _build_event_table("deliveries", events.EventDeliveryRow, 2, "consumer outcome offset", "key", "offset")
pending_batches = _build_event_table("pending_batches", events.PendingEventBatchRow, 2, "consumer due_at")
waits = _build_event_table("waits", events.TaskWaitRow, 1, "run", "due_at")
interests = _build_event_table("interests", events.TaskWaitTopicRow, 3, "wait")
results = _build_event_table(
    "results", ResultCacheEntryRow, 1, "run", "due_at", "task_id used_at", "holder_run", "work_key", "trace_id used_at"
)
results.c.work_key.server_default = DefaultClause(text("''"))  # SQLite cannot add a required column without one.
circuits = _build_event_table("circuits", Circuit, 1)
subscriptions = _build_event_table("subscriptions", events.EventSubscriptionRow, 1)
