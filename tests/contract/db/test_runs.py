"""Contract tests for storing runs and their workflow definitions."""

from __future__ import annotations

import traceback
from datetime import timedelta
from random import Random
from typing import Any

import pytest

from tests.support.databases import NOW, make_run_row, make_task_row
from warrener.core.errors import StoreRejectedError
from warrener.model.ids import RunIdempotencyKey, get_creation_key, new_run_id
from warrener.model.site_location import SiteLocation
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges, TaskChanges
from warrener_services.control_plane.db.rows.runs import RunFilter, WorkflowDefinitionRow, build_annotations

_rng = Random(1)


async def test_run_round_trips(store: Store) -> None:
    row = make_run_row(priority=3, logical_time=NOW, site="north", tasks=3, unfinished=2, failed=1, finished_at=NOW)
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[row]))))
    assert await store.read(lambda tx: tx.runs.load([row.id])) == {row.id: row}
    row.state, row.tasks, row.unfinished, row.failed, row.cancelled, row.site = "failed", 9, 0, 5, 4, None
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(updated=[row]))))
    assert await store.read(lambda tx: tx.runs.load([row.id, row.id])) == {row.id: row}


async def test_finished_flags_are_returned_for_many_runs(store: Store) -> None:
    open_, finished, unknown = make_run_row("a"), make_run_row("b", state="failed", finished_at=NOW), make_run_row("c")
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[open_, finished]))))
    request = [open_.id, finished.id, unknown.id]
    found = await store.read(lambda tx: tx.runs.get_finished_flags(request))
    assert found == {open_.id: False, finished.id: True}
    assert await store.read(lambda tx: tx.runs.get_finished_flags([])) == {}


async def test_completions_and_outputs_are_returned_for_many_runs(store: Store) -> None:
    ended = [
        make_run_row(f"k{n}", state=state, finished_at=NOW)
        for n, state in enumerate(("succeeded", "succeeded", "failed"))
    ]
    runs = [*ended, make_run_row("open")]
    task = make_task_row(runs[0].id, state=TaskState.SUCCEEDED, finished_at=NOW, output="123")
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=runs), tasks=TaskChanges(new=[task]))))
    ids = [run.id for run in runs]
    found = {row.id: row[1:] for row in await store.read(lambda tx: tx.runs.list_completions(ids))}
    assert [*map(found.get, ids)] == [("succeeded", 3), ("succeeded", 0), ("failed", None), (None, None)]
    assert [row.output for row in await store.read(lambda tx: tx.tasks.list_outputs(ids))] == ["123"]


async def test_second_run_with_same_key_is_rejected(store: Store) -> None:
    first, second = make_run_row("k"), make_run_row("k")
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[first]))))
    with pytest.raises(StoreRejectedError):
        await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[make_run_row("other"), second]))))
    names = [
        RunIdempotencyKey("me", "k"),
        RunIdempotencyKey("me", "other"),
        RunIdempotencyKey("me", "none"),
        RunIdempotencyKey("you", "k"),
        RunIdempotencyKey("me", "k", "x"),
    ]
    assert await store.read(lambda tx: tx.runs.get_by_keys(names)) == {RunIdempotencyKey("me", "k"): first}
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[make_run_row("k", owner="you")]))))


async def test_key_is_unique_within_project(store: Store) -> None:
    ours, theirs = make_run_row("k"), make_run_row("k", project="flora")
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[ours, theirs]))))
    names = {run.run_key: run for run in (ours, theirs)}
    assert len(names) == 2
    assert await store.read(lambda tx: tx.runs.get_by_keys(names)) == names
    with pytest.raises(StoreRejectedError):
        await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[make_run_row("k", project="flora")]))))


async def test_rejection_error_does_not_leak_submitted_values(store: Store) -> None:
    first, second = (make_run_row("k", params='{"diagnosis": "flu"}') for _ in range(2))
    with pytest.raises(StoreRejectedError) as refused:
        await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[first, second]))))
    assert "flu" not in "".join(traceback.format_exception(refused.value))


@pytest.mark.slow
async def test_any_number_of_keys_can_be_queried_in_one_call(store: Store) -> None:
    row = make_run_row("k7")
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[row]))))
    names = [RunIdempotencyKey("me", f"k{number}") for number in range(40_000)]
    assert await store.read(lambda tx: tx.runs.get_by_keys(names)) == {RunIdempotencyKey("me", "k7"): row}
    ids = [new_run_id(NOW, 1, _rng) for _ in range(40_000)]
    assert await store.read(lambda tx: tx.runs.load([*ids, row.id])) == {row.id: row}


async def test_definition_is_stored_once(store: Store) -> None:
    one = WorkflowDefinitionRow("d", '{"a":1}')
    for _ in range(2):
        await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(definitions=[one, one]))))
    assert await store.read(lambda tx: tx.runs.get_definition("d")) == '{"a":1}'
    assert await store.read(lambda tx: tx.runs.get_definition("e")) is None


async def test_accepted_runs_are_listed_oldest_first_with_their_definition(store: Store) -> None:
    rows = [
        make_run_row(str(number), shard=number % 3, id=new_run_id(NOW + timedelta(seconds=number), number % 3, _rng))
        for number in range(6)
    ]
    rows.append(make_run_row("running", state="running"))

    def work(tx: Transaction) -> None:
        tx.write(ChangeSet(runs=RunChanges(definitions=[WorkflowDefinitionRow("d", "text")])))
        tx.write(ChangeSet(runs=RunChanges(new=rows[::-1])))

    await store.transact(work)
    found = await store.read(lambda tx: tx.runs.list_accepted([0, 2], 3))
    assert found == [(rows[0], "text"), (rows[2], "text"), (rows[3], "text")]
    assert await store.read(lambda tx: tx.runs.count_accepted(100)) == 6
    assert await store.read(lambda tx: tx.runs.count_accepted(4)) == 4


@pytest.mark.slow
async def test_list_accepted_limits_total_definition_size_and_omits_long_ones(store: Store) -> None:
    rows = [
        make_run_row(str(n), id=new_run_id(NOW + timedelta(seconds=n), 1, _rng), digest=f"d{n % 2}") for n in range(90)
    ]
    definitions = [
        WorkflowDefinitionRow("d0", "x" * 5_000_000),
        WorkflowDefinitionRow("d1", "x" * 250_000),
    ]
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(definitions=definitions, new=rows))))
    found = await store.read(lambda tx: tx.runs.list_accepted([1], 100))
    assert found == [(row, definitions[1].definition if n % 2 else None) for n, row in enumerate(rows[: len(found)])]
    assert len(found) == 2 * 34


async def test_sites_are_returned_only_for_unfinished_runs(store: Store) -> None:
    here, done, none = (
        make_run_row("a", site="north", site_directory="k7f2"),
        make_run_row("b", site="north", finished_at=NOW),
        make_run_row("c"),
    )
    other_shard = make_run_row("d", site="south", shard=2)
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[here, done, none, other_shard]))))
    assert await store.read(lambda tx: tx.runs.get_sites([1])) == {here.id: ("default", SiteLocation("north", "k7f2"))}


async def test_paused_runs_and_latest_run_are_found(store: Store) -> None:
    paused, other_shard = make_run_row("a", paused_at=NOW), make_run_row("b", paused_at=NOW, shard=2)
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[paused, other_shard]))))
    assert await store.read(lambda tx: tx.runs.list_paused([0, 1])) == [paused.id]
    assert await store.read(lambda tx: tx.runs.get_latest()) == max(
        paused, other_shard, key=lambda run: get_creation_key(run.id)
    )


async def test_runs_are_listed_newest_first_and_found_by_id_prefix(store: Store) -> None:
    rows = [
        make_run_row(str(n), id=new_run_id(NOW + timedelta(hours=n), 1, _rng), state="failed" if n % 2 else "running")
        for n in range(4)
    ]
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=rows))))
    assert await store.read(lambda tx: tx.runs.list(RunFilter())) == rows[::-1]
    assert await store.read(lambda tx: tx.runs.list(RunFilter(states=["failed"], before=rows[3].id))) == [rows[1]]
    assert await store.read(lambda tx: tx.runs.list(RunFilter(owner="you"))) == []
    assert await store.read(lambda tx: tx.runs.list(RunFilter(workflow="w", limit=1))) == [rows[3]]
    assert await store.read(lambda tx: tx.runs.find_by_prefix(rows[2].id[:12])) == [rows[2]]
    assert await store.read(lambda tx: tx.runs.find_by_prefix("")) == sorted(rows, key=lambda run: run.id)[:3]
    assert await store.read(lambda tx: tx.runs.find_by_prefix("zz")) == []


# ── Search ────────────────────────────────────────────────────────────────────────────────────────────────────────


async def search(store: Store, **criteria: Any) -> list[str]:
    """Return the keys of the runs that a search finds across all pages, in result order."""
    found: list[str] = []
    before, pages = None, 0
    while pages == 0 or before is not None:
        which = RunFilter(before=before, **{"limit": 2} | criteria)
        rows, before = await store.read(lambda tx, which=which: tx.runs.search(which))  # type: ignore[misc]
        found += [row.key for row in rows]
        pages += 1
        assert pages < 20
    return found


async def test_runs_are_found_by_their_tags(store: Store) -> None:
    rows = [make_run_row(str(n), id=new_run_id(NOW + timedelta(hours=n), 1, _rng)) for n in range(7)]
    annotations = [
        annotation
        for n, row in enumerate(rows)
        for annotation in build_annotations(
            row.id, ["nightly", "nightly", "big"] if n % 2 else ["nightly"] if n else [], "big"
        )
    ]
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=rows, annotations=annotations))))
    assert await search(store, tags=("nightly",)) == ["6", "5", "4", "3", "2", "1"]
    assert await search(store, tags=["nightly", "big"]) == await search(store, tags=["big"]) == ["5", "3", "1"]
    assert await search(store, tags=["big"], workflow="other") == await search(store, tags=["nigh"]) == []
    assert await search(store) == ["6", "5", "4", "3", "2", "1", "0"]
    stored = await store.read(lambda tx: tx.runs.list_annotations(rows[1].id))
    assert [(annotation.n, annotation.text) for annotation in stored] == [(0, "big"), (1, "nightly"), (2, "big")]


async def test_runs_are_found_by_parameters_and_outputs(store: Store) -> None:
    given = [
        '{"year":2012}',
        '{"year":"2012","city":"K\\u00f6ln"}',
        '{"year":20123}',
        '{"text":"\\"year\\":2012,"}',
        "{da",
    ]
    rows = [
        make_run_row(str(n), id=new_run_id(NOW + timedelta(hours=n), 1, _rng), params=params, tasks=2)
        for n, params in enumerate(given)
    ]
    outputs = ['{"loss":0.5}', '{"loss":"0.5"}', '{"losses":0.5}', None, '{"a":{"loss":0.5}}']
    tasks = [make_task_row(row.id, 1, output=output) for row, output in zip(rows, outputs, strict=True)]
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=rows), tasks=TaskChanges(new=tasks))))
    assert await search(store, params=[("year", "2012")]) == ["1", "0"]
    assert await search(store, params=[("year", "2012"), ("city", "Köln")]) == ["1"]
    assert await search(store, outputs=[("loss", "0.50")]) == ["4", "0"]
    assert await search(store, outputs=[("loss", "0.5")], params=[("year", "2012")]) == ["1", "0"]


async def test_search_scans_bounded_number_of_runs(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener_services.control_plane.db.queries.runs.MAX_SEARCHED_RUNS", 3)
    monkeypatch.setattr("warrener_services.control_plane.db.queries.runs.MAX_SEARCHED_RUNS", 3)
    monkeypatch.setattr("warrener_services.control_plane.db.queries.runs.MAX_SEARCHED_TASKS", 10)
    rows = [
        make_run_row(str(n), id=new_run_id(NOW + timedelta(hours=n), 1, _rng), params=f'{{"n":{n}}}', tasks=6)
        for n in range(7)
    ]
    tagged = [annotation for row in rows for annotation in build_annotations(row.id, ["t"], "")]
    tasks = [make_task_row(row.id, 0, output=f'{{"n":{n}}}') for n, row in enumerate(rows)]
    await store.transact(
        lambda tx: tx.write(ChangeSet(runs=RunChanges(new=rows, annotations=tagged), tasks=TaskChanges(new=tasks)))
    )
    for which, end in (
        (RunFilter(params=[("n", "0")]), rows[4]),
        (RunFilter(tags=["t"], params=[("n", "0")]), rows[4]),
        (RunFilter(outputs=[("n", "0")]), rows[6]),
    ):
        assert await store.read(lambda tx, which=which: tx.runs.search(which)) == ([], end.id)  # type: ignore[misc]
    assert await store.read(lambda tx: tx.runs.search(RunFilter(tags=["t"], owner="you"))) == ([], None)
    assert await search(store, params=[("n", "0")]) == await search(store, outputs=[("n", "0")]) == ["0"]


async def test_pages_of_a_workflow_are_ordered_by_logical_time(store: Store) -> None:
    days = [-2, None, 3, -2, -5]
    times = [None if day is None else NOW + timedelta(days=day) for day in days]
    rows = [make_run_row(id=f"run{n}", key=f"key{n}", logical_time=time) for n, time in enumerate(times)]
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=rows))))
    first = await store.read(lambda tx: tx.runs.list_by_logical_time(rows[0].workflow, None, 3))
    second = await store.read(lambda tx: tx.runs.list_by_logical_time(rows[0].workflow, first[-1], 3))
    assert [row.key for row in (*first, *second)] == ["key2", "key1", "key3", "key0", "key4"]
