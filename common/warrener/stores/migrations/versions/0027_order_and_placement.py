"""Classes, shares, rates, kept and held limits, the concurrency of runs, planned drains, and a cap on ageing."""

from typing import Any

import sqlalchemy as sa
from alembic import op

revision = "0027"
down_revision = "0026"
branch_labels = None
depends_on = None

_ACCEPTED = sa.text("state = 'accepted' AND blocked IS NOT TRUE")
_CONCURRENT = sa.text("concurrency IS NOT NULL AND finished_at IS NULL")
_TEXT, _WHOLE, _MOMENT = sa.Text, sa.Integer, sa.BigInteger


def upgrade() -> None:
    _add("runs", task_class=_TEXT, concurrency=_TEXT, most_runs=_WHOLE, when_full=_TEXT, blocked=sa.Boolean)
    _add("tasks", owner=_TEXT)
    _add("drains", begins_at=_MOMENT, ends_at=_MOMENT)
    _add("limits", starts=_WHOLE, per_s=sa.Double, burst=_WHOLE)
    _create("scheduling", 1, version=_WHOLE, text=_TEXT, by=_TEXT, at=_MOMENT)
    _create("buckets", 1, name=_TEXT, tokens=sa.Double, at=_MOMENT, full_at=_MOMENT)
    _create("kept_limits", 3, run=_TEXT, n=_WHOLE, name=_TEXT, weight=_WHOLE, shard=sa.SmallInteger, at=_MOMENT)
    _create("holds", 1, id=_TEXT, name=_TEXT, weight=_WHOLE, by=_TEXT, reason=_TEXT, at=_MOMENT, until=_MOMENT)
    _create("charges", 3, lane=_TEXT, key=_TEXT, scheduler=_TEXT, slot_s=sa.Double, at=_MOMENT)
    op.drop_index("runs_accepted", "runs")
    op.create_index("runs_accepted", "runs", ["id"], sqlite_where=_ACCEPTED, postgresql_where=_ACCEPTED)
    by_key = ["concurrency", "blocked", "accepted_at", "id"]
    op.create_index("runs_concurrent", "runs", by_key, sqlite_where=_CONCURRENT, postgresql_where=_CONCURRENT)
    op.drop_index("tasks_ageing", "tasks")
    op.execute(
        "CREATE INDEX tasks_ageing ON tasks ((ready_at - CAST(priority + level AS BIGINT) * 600000000))"
        " WHERE state = 'ready' AND level > 0 AND priority + level > 7"
    )


def _add(table: str, /, **types: Any) -> None:
    for name, kind in types.items():
        op.add_column(table, sa.Column(name, kind))


def _create(table: str, keys: int, /, **types: Any) -> None:
    """Make a table whose first columns are its key."""
    columns = [sa.Column(name, kind, nullable=False, autoincrement=False) for name, kind in types.items()]
    op.create_table(table, *columns, sa.PrimaryKeyConstraint(*list(types)[:keys]))
