"""Deployed workflows, schedules, fires, backfills, and runs that wait for their time."""

from typing import Any

import sqlalchemy as sa
from alembic import op

revision = "0028"
down_revision = "0027"
branch_labels = None
depends_on = None

_TEXT, _WHOLE, _SHARD, _MOMENT, _FLAG = sa.Text, sa.Integer, sa.SmallInteger, sa.BigInteger, sa.Boolean
_OPTIONAL = {
    "digest",
    "rule",
    "paused_at",
    "next_at",
    "due_at",
    "filled_to",
    "reason",
    "detail",
    "run_state",
    "run",
    "finished_at",
}


def upgrade() -> None:
    op.add_column("runs", sa.Column("origin", _TEXT))
    op.add_column("runs", sa.Column("counts_from", _MOMENT))
    for name in ("not_before", "expires_at"):
        op.add_column("runs", sa.Column(name, _MOMENT))
        _partial(f"runs_{name}", "runs", f"{name} IS NOT NULL", name)
    _create(
        "deployed", 2, schedule=_TEXT, version=_WHOLE, digest=_TEXT, rule=_TEXT, since=_MOMENT, owner=_TEXT, by=_TEXT,
        at=_MOMENT,
    )  # fmt: skip
    _create(
        "schedules", 1, name=_TEXT, shard=_SHARD, version=_WHOLE, paused_at=_MOMENT, paused_for=_TEXT, cursor=_MOMENT,
        next_at=_MOMENT, due_at=_MOMENT, waiting=_WHOLE, filled_to=_MOMENT, is_troubled=_FLAG,
    )  # fmt: skip
    _create("stirs", 1, id=sa.BigInteger().with_variant(_WHOLE, "sqlite"), shard=_SHARD, schedule=_TEXT)
    _create(
        "fires", 3, schedule=_TEXT, logical_time=_MOMENT, origin=_TEXT, offset_s=_WHOLE, tz=_TEXT, version=_WHOLE,
        at=_MOMENT, state=_TEXT, reason=_TEXT, detail=_TEXT, run=_TEXT, run_state=_TEXT,
    )  # fmt: skip
    _create("folded_fires", 2, schedule=_TEXT, day=_MOMENT, started=_WHOLE, skipped=_WHOLE, seconds=sa.LargeBinary)
    _create(
        "backfills", 1, id=_TEXT, schedule=_TEXT, version=_WHOLE, begins_at=_MOMENT, ends_at=_MOMENT, parallel=_WHOLE,
        newest_first=_FLAG, again=_FLAG, task_class=_TEXT, total=_WHOLE, by=_TEXT, at=_MOMENT, wish=_TEXT,
        cursor=_MOMENT, started=_WHOLE, existing=_WHOLE, refused=_WHOLE, finished_at=_MOMENT,
    )  # fmt: skip
    op.create_index("deployed_digest", "deployed", ["digest"])
    op.create_index("fires_at", "fires", ["at"])
    op.create_index("backfills_schedule", "backfills", ["schedule", "finished_at"])
    _partial("runs_fired", "runs", "origin IS NOT NULL AND finished_at IS NULL", "project", "workflow")
    _partial("schedules_due", "schedules", "due_at IS NOT NULL", "due_at")
    _partial("fires_waiting", "fires", "state = 'waiting'", "schedule", "logical_time")


def _create(table: str, keys: int, /, **types: Any) -> None:
    """Make a table whose first columns are its key."""
    columns = [sa.Column(name, kind, nullable=name in _OPTIONAL) for name, kind in types.items()]
    op.create_table(table, *columns, sa.PrimaryKeyConstraint(*list(types)[:keys]))


def _partial(name: str, table: str, where: str, *columns: str) -> None:
    op.create_index(name, table, columns, sqlite_where=sa.text(where), postgresql_where=sa.text(where))
