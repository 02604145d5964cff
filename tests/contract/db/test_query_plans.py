"""Tests that queries which sort by a run's creation key use their index.

A database uses an expression index only if the query repeats the expression exactly. Otherwise the query still
returns the right rows, but reads the whole table.
"""

from __future__ import annotations

import pytest
from sqlalchemy import Connection

from tests.support.databases import POSTGRESQL, RUN
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.queries.runs import (
    _build_select_accepted,
    _build_select_filtered,
    _list_candidate_indexes,
)
from warrener_services.control_plane.db.rows.runs import RunFilter

pytestmark = pytest.mark.new_database


@pytest.mark.slow
@pytest.mark.parametrize("url", ["sqlite", POSTGRESQL], indirect=True)
async def test_runs_are_read_in_creation_order_from_an_index(store: Store) -> None:
    def check(connection: Connection) -> None:
        is_sqlite = connection.dialect.name == "sqlite"
        if not is_sqlite:  # The tables are empty, so PostgreSQL would otherwise prefer to scan and sort them.
            connection.exec_driver_sql("SET LOCAL enable_seqscan = off")
            connection.exec_driver_sql("SET LOCAL enable_sort = off")
        by_tag, by_workflow, by_owner = _list_candidate_indexes(RunFilter(tags=("nightly",), workflow="w", owner="me"))
        queries = {
            "runs_created": _build_select_filtered(RunFilter(before=RUN)),
            "run_annotations_tag": by_tag.select_newest(5, RUN),
            "runs_workflow": by_workflow.select_newest(5, RUN),
            "runs_owner": by_owner.select_newest(5, RUN),
            "runs_accepted": _build_select_accepted(connection.dialect.name, (1, 2)).params(limit=5),
        }
        for index, query in queries.items():
            sql = query.compile(connection, compile_kwargs={"literal_binds": True})
            rows = connection.exec_driver_sql(f"EXPLAIN {'QUERY PLAN' if is_sqlite else ''} {sql}")
            plan = "\n".join(row[-1] for row in rows)
            assert index in plan
            assert index == "runs_accepted" or ("<expr><?" if is_sqlite else "< '") in plan

    await store._run(check, "transact")
