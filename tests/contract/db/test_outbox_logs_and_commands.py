"""Contract tests for the inbox and outbox, logs, run commands, dead letters, stale reports, run times and settings."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from datetime import timedelta

import pytest

from tests.support.databases import NOW, RUN, StoreFactory, make_run_row
from warrener.broker.base import Message
from warrener.core.errors import StoreRejectedError
from warrener.model.ids import TaskRef
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.changes import (
    AttemptChanges,
    BrokerMessageChanges,
    ChangeSet,
    RunCommandChanges,
)
from warrener_services.control_plane.db.rows.configuration import ConfigFileRow, SettingRow
from warrener_services.control_plane.db.rows.logs_and_messages import DeadLetterRow, LogChunkRow, StaleReportRow
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand, RunAuditEntry
from warrener_services.control_plane.db.rows.tasks import TaskDurationRow


async def test_inbox_remembers_handled_messages_until_purged(store: Store) -> None:
    await store.transact(
        lambda tx: tx.write(ChangeSet(messages=BrokerMessageChanges(handled=[("a", NOW), ("b", NOW)])))
    )
    await store.transact(
        lambda tx: tx.write(ChangeSet(messages=BrokerMessageChanges(handled=[("c", NOW + timedelta(days=1))])))
    )
    assert await store.read(lambda tx: tx.messages.filter_handled(["a", "c", "d"])) == {"a", "c"}
    with pytest.raises(StoreRejectedError):
        await store.transact(
            lambda tx: tx.write(ChangeSet(messages=BrokerMessageChanges(handled=[("d", NOW), ("a", NOW)])))
        )
    assert await store.transact(lambda tx: tx.messages.purge_inbox(NOW + timedelta(hours=1), 1)) == 1
    assert await store.transact(lambda tx: tx.messages.purge_inbox(NOW + timedelta(hours=1), 100)) == 1
    assert await store.read(lambda tx: tx.messages.filter_handled(["a", "b", "c", "d"])) == {"c"}


async def test_outbox_keeps_messages_until_sent(store: Store) -> None:
    message = Message(
        "x",
        "key",
        "dispatches/1",
        b"\x00\xff",
        "m1",
        priority=7,
        mandatory=False,
        correlation_id="c",
        headers={"a": "b"},
    )
    other = Message("x", "key", "dispatches/1", b"", "m2")
    await store.transact(
        lambda tx: tx.write(ChangeSet(messages=BrokerMessageChanges(outgoing=[(1, message), (2, other)])))
    )
    assert await store.read(lambda tx: tx.messages.list_unsent([0, 1], 10)) == [message]
    await store.transact(lambda tx: tx.write(ChangeSet(messages=BrokerMessageChanges(sent_ids=["m1", "none"]))))
    assert await store.read(lambda tx: tx.messages.list_unsent([1, 2], 10)) == [other]


async def test_log_chunks_are_replaced_only_by_longer_ones(store: Store) -> None:
    def piece(start: int, text: str, stream: str = "stdout", at: int | None = None) -> LogChunkRow:
        return LogChunkRow(RUN, 0, 1, stream, start, text, at)

    async def found(start: int, limit: int = 10) -> Sequence[LogChunkRow]:
        return await store.read(lambda tx: tx.diagnostics.list_log_chunks(TaskRef(RUN, 0), 1, "stdout", start, limit))

    first = [piece(5, "b"), piece(0, "aaa", at=7), piece(0, "err", "stderr")]
    await store.transact(lambda tx: tx.write(ChangeSet(attempts=AttemptChanges(logs=first))))
    await store.transact(
        lambda tx: tx.write(ChangeSet(attempts=AttemptChanges(logs=[piece(0, "zz"), piece(5, "bcd"), piece(9, "c")])))
    )
    assert await found(0) == [piece(0, "aaa", at=7), piece(5, "bcd"), piece(9, "c")]
    assert await found(2, 1) == [piece(0, "aaa", at=7)]
    assert await found(3, 1) == await found(7, 1) == [piece(5, "bcd")]
    assert await found(10) == []
    assert await store.read(lambda tx: tx.diagnostics.get_log_sizes(TaskRef(RUN, 0), 1)) == {"stdout": 10, "stderr": 3}
    assert await store.read(lambda tx: tx.diagnostics.get_log_sizes(TaskRef(RUN, 0), 2)) == {"stdout": 0, "stderr": 0}


async def test_pending_commands_are_listed_in_order(store: Store) -> None:
    other_shard_run = make_run_row(shard=2).id
    for run, what in ((RUN, "cancel"), (other_shard_run, "cancel"), (RUN, "pause")):
        await store.transact(
            lambda tx, run=run, what=what: tx.write(
                ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, what, NOW)]))
            )
        )
    found = await store.read(lambda tx: tx.commands.list_pending([1], 10))
    assert [(item.run, item.action) for item in found] == [(RUN, "cancel"), (RUN, "pause")]
    await store.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(done=[found[0].id]))))
    assert await store.read(lambda tx: tx.commands.list_pending([1], 10)) == found[1:]
    assert [row.run for row in await store.read(lambda tx: tx.commands.list_by_run(other_shard_run))] == [
        other_shard_run
    ]


async def test_audit_entries_are_listed_per_run(store: Store) -> None:
    cancel = RunAuditEntry(RUN, "cancel", NOW, "ada", "too slow", '{"everything":true}')
    late = RunAuditEntry(RUN, "skip", NOW, problem="it was over")
    for one in (cancel, RunAuditEntry(make_run_row().id, "rerun", NOW), late):
        await store.transact(lambda tx, one=one: tx.write(ChangeSet(commands=RunCommandChanges(audit_entries=[one]))))  # type: ignore[misc]
    assert await store.read(lambda tx: tx.commands.list_audit_entries(RUN)) == [cancel, late]


async def test_dead_letters_are_trimmed_to_newest_by_count_and_size(store: Store) -> None:
    messages = [DeadLetterRow(0, f"m{n}", "bad", "x", "y", "k", b"12345", {}, NOW) for n in range(4)]
    await store.transact(lambda tx: tx.write(ChangeSet(messages=BrokerMessageChanges(dead_letters=messages))))

    async def stored(maximum: int, max_bytes: int) -> list[str]:
        await store.transact(lambda tx: tx.diagnostics.trim_dead_letters(maximum, max_bytes))
        return [row.message_id for row in await store.read(lambda tx: tx.diagnostics.list_dead_letters(10))]

    assert await stored(4, 20) == ["m3", "m2", "m1", "m0"]
    assert await stored(3, 20) == ["m3", "m2", "m1"]
    assert await stored(3, 14) == ["m3", "m2"]
    assert await stored(0, 14) == []


async def test_stale_reports_and_dead_letters_round_trip(store: Store) -> None:
    stale_report = StaleReportRow(RUN, 0, 1, "w", "late", "{}", NOW)
    dead_letters = DeadLetterRow(0, "m1", "bad", "x", "y", "k", b"\x00", {"a": "b"}, NOW, "flora")
    for _ in range(2):
        await store.transact(lambda tx: tx.write(ChangeSet(messages=BrokerMessageChanges(dead_letters=[dead_letters]))))
    await store.transact(lambda tx: tx.write(ChangeSet(attempts=AttemptChanges(stale_reports=[stale_report]))))
    assert await store.read(lambda tx: tx.diagnostics.list_stale_reports(TaskRef(RUN, 0))) == [stale_report]
    (found,) = await store.read(lambda tx: tx.diagnostics.list_dead_letters(10))
    assert DeadLetterRow(0, *(getattr(found, name) for name in list(DeadLetterRow.__slots__)[1:])) == dead_letters
    assert await store.read(lambda tx: tx.diagnostics.get_dead_letter(found.id)) == found
    await store.transact(lambda tx: tx.diagnostics.delete_dead_letter(found.id))
    assert await store.read(lambda tx: tx.diagnostics.get_dead_letter(found.id)) is None


async def test_setting_versions_increase_monotonically(store: Store) -> None:
    assert await store.read(lambda tx: tx.configuration.list_all()) == []
    assert await store.transact(lambda tx: tx.configuration.set("log", "debug", NOW)) == 1
    assert await store.transact(lambda tx: tx.configuration.set("other", "x", NOW)) == 2
    assert await store.transact(lambda tx: tx.configuration.set("log", None, NOW + timedelta(seconds=1))) == 3
    assert await store.read(lambda tx: tx.configuration.list_all()) == [
        SettingRow("log", None, 3, NOW + timedelta(seconds=1)),
        SettingRow("other", "x", 2, NOW),
    ]


@pytest.mark.usefixtures("store")
async def test_concurrently_configured_settings_get_distinct_versions(store_factory: StoreFactory) -> None:
    def set_on(store: Store, name: str) -> Awaitable[int]:
        return store.transact(lambda tx: tx.configuration.set(name, "x", NOW))

    versions = await asyncio.gather(*(set_on(store_factory(), name) for name in ("log", "other") * 3))
    assert sorted(versions) == [1, 2, 3, 4, 5, 6]


async def test_newest_targets_file_is_returned(store: Store) -> None:
    assert await store.read(lambda tx: (tx.targets.get_version(), tx.targets.get_latest())) == (0, None)
    rows = [ConfigFileRow(version, "{}", "ada", NOW + timedelta(seconds=version)) for version in (1, 2)]
    await store.transact(lambda tx: [tx.targets.add(row) for row in rows])
    assert await store.read(lambda tx: (tx.targets.get_version(), tx.targets.get_latest())) == (2, rows[1])
    with pytest.raises(StoreRejectedError):
        await store.transact(lambda tx: tx.targets.add(rows[1]))


async def test_run_times_are_saved_overwritten_and_purged(store: Store) -> None:
    later = NOW + timedelta(days=2)
    old = [TaskDurationRow("w", "b", 2.5, NOW), TaskDurationRow("w", "a", 1, NOW), TaskDurationRow("v", "a", 9, NOW)]
    await store.transact(lambda tx: tx.run_times.save(old))
    await store.transact(lambda tx: tx.run_times.save([TaskDurationRow("w", "a", 0.1, later)]))
    await store.transact(lambda tx: tx.run_times.save([]))
    assert await store.read(lambda tx: tx.run_times.get_means("w", 10)) == {"a": 0.1, "b": 2.5}
    assert await store.read(lambda tx: tx.run_times.get_means("w", 1)) == {"a": 0.1}
    assert await store.read(lambda tx: tx.run_times.get_means_by_workflow(["w", "new"], 2)) == {
        "w": {"a": 0.1, "b": 2.5},
        "new": {},
    }
    assert await store.read(lambda tx: tx.run_times.get_means_by_workflow(["w", "new"], 1)) == {}
    assert await store.transact(lambda tx: tx.run_times.purge(later, 1)) == 1
    assert await store.transact(lambda tx: tx.run_times.purge(later, 10)) == 1
    assert await store.read(lambda tx: tx.run_times.get_means("w", 10)) == {"a": 0.1}
    assert await store.read(lambda tx: tx.run_times.get_means("v", 10)) == {}
