"""The journal, data sets, consumers, waits, the cache, circuits and subscriptions."""

from typing import Any

import sqlalchemy as sa
from alembic import op

revision = "0029"
down_revision = "0028"
branch_labels = None
depends_on = None

_TYPES: dict[str, Any] = {"": sa.Text(), "int": sa.BigInteger(), "float": sa.Double(), "bool": sa.Boolean()}
_TABLES = {
    "memos": (1, "id:int about subject body at:int", []),
    "wakeups": (1, "id:int shard:int run n:int ticket reason says value", []),
    "entries": (1, "offset:int topic key body at:int due_at:int", ["due_at", "key topic offset", "topic offset"]),
    "datasets": (1, "topic project versions:int newest_at:int? fresh_s:float? due_at:int?", ["due_at"]),
    "versions": (
        1,
        (
            "offset:int topic partition version:int state checks reached:int digest uri by at:int key? run? root?"
            " task? attempt:int? reason"
        ),
        ["key", "root", "topic offset", "topic partition offset"],
    ),
    "reads": (2, "run offset:int since:int", ["offset"]),
    "links": (3, "name role topic since:int", ["topic role"]),
    "consumers": (
        1,
        "name sort project owner rule offset:int due_at:int? paused_at:int? last_run? blocked counts recent",
        ["due_at"],
    ),
    "uptakes": (2, "consumer offset:int outcome at:int key? detail run?", ["consumer outcome offset", "key", "offset"]),
    "gatherings": (2, "consumer key offsets size:int at:int due_at:int?", ["consumer due_at"]),
    "waits": (
        1,
        (
            "name run n:int root project ticket conditions priority:int deadline_at:int path_s:float at:int"
            " due_at:int? progress interests says is_open:bool is_stuck:bool"
        ),
        ["due_at", "run"],
    ),
    "interests": (3, "topic key wait", ["wait"]),
    "loans": (1, "borrower priority:int deadline_at:int path_s:float", []),
    "results": (
        1,
        "key project workflow task run n:int root ticket at:int output? due_at:int? is_void:bool",
        ["due_at", "root"],
    ),
    "tallies": (1, "project asked:int returned:int waited:int executed:int failed:int lost:int gone:int", []),
    "circuits": (1, "name at:int reason faults:int opened_at:int? try_at:int? probes:int prober:int?", []),
    "subscriptions": (1, "name project rule offset:int dropped:int holder due_at:int? faults:int says", []),
}
"""For each table: how many columns are its key; its columns, with `?` for optional ones; its indexes."""


def upgrade() -> None:
    op.create_index("runs_times", "runs", ["workflow", "logical_time", "accepted_at"])
    only = sa.Column("id", sa.SmallInteger, primary_key=True, autoincrement=False)
    op.create_table("journal", only, sa.Column("offset", sa.BigInteger, nullable=False))
    for table, (keys, written, indexes) in _TABLES.items():
        columns = {column.name: column for column in map(_column, written.split())}
        op.create_table(table, *columns.values(), sa.PrimaryKeyConstraint(*[*columns][:keys]))
        for names in map(str.split, indexes):
            where = sa.text(f'"{names[-1]}" IS NOT NULL') if columns[names[-1]].nullable else None
            op.create_index("_".join([table, *names]), table, names, sqlite_where=where, postgresql_where=where)


def _column(written: str) -> sa.Column[Any]:
    name, _, kind = written.removesuffix("?").partition(":")
    if name == "id":
        return sa.Column(name, sa.BigInteger().with_variant(sa.Integer, "sqlite"), nullable=False)
    return sa.Column(name, _TYPES[kind], nullable=written.endswith("?"), autoincrement=False)
