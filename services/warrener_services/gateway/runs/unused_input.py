"""Finds what the user of an application has uploaded, and what the run has not used.

A map notes the lines that it skips when it reads its table. Nothing records which files a job opens, so an attachment
counts as used if the spec of a task that was not skipped has its path. If the workflow neither reads a table nor passes
any attachment to a task, then its code finds them by itself, and none is reported.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator, Sequence
from datetime import datetime
from functools import partial
from typing import NamedTuple

from cachetools import LRUCache

from warrener.files.manifest import LAUNCH_FILES_DIR
from warrener.formats.json_utils import Json, parse_json_object
from warrener.model.ids import RunId
from warrener.model.run_states import RunState
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.runs.application_files import load_upload

_PREFIX = f"{LAUNCH_FILES_DIR}/"
_BATCH_SIZE = 500
_MAX_NOTES = 100


class UnusedInput(NamedTuple):
    """The names of unused attachments, and notes such as `sheet.csv: skipped line 3`."""

    attachments: Sequence[str] = ()
    sheet_notes: Sequence[str] = ()


_unused = LRUCache[tuple[str, datetime | None], UnusedInput](200)
"""The result for each finished run, because finding it reads the specs of all tasks."""


async def load_unused_input(gateway: GatewayContext, run: RunRow) -> UnusedInput:
    """Return what a finished run has ignored. Unless it has succeeded, it may just not have reached an attachment."""
    if not run.is_finished:
        return UnusedInput()
    key = (run.id, run.finished_at)
    if (unused := _unused.get(key)) is None:
        messages = await gateway.read(lambda tx: tx.graphs.list_map_notes(run.id, _MAX_NOTES))
        # The tables of the deployment are none of the user's business.
        notes = [note.removeprefix(_PREFIX) for one in messages for note in one.split("; ") if note.startswith(_PREFIX)]
        attachments = await _list_unused_attachments(gateway, run) if run.state == RunState.SUCCEEDED else []
        unused = _unused[key] = UnusedInput(attachments, [*dict.fromkeys(notes)][:_MAX_NOTES])
    return unused


async def _list_unused_attachments(gateway: GatewayContext, run: RunRow) -> list[str]:
    uploaded = {*(await load_upload(gateway, run)).attachments}
    unused = {*uploaded}
    reads_table = False
    after = -1
    while unused and (rows := await gateway.read(partial(_read_specs, run=run.id, after=after))):
        after = rows[-1][0]
        specs = await asyncio.to_thread(list, (parse_json_object(text) for _, text in rows))
        reads_table = reads_table or any("attachments" in spec.get("for_each", ()) for spec in specs)
        unused -= await asyncio.to_thread(_find_named_files, specs, unused)
    return sorted(unused) if reads_table or unused != uploaded else []


def _read_specs(tx: Transaction, run: RunId, after: int) -> list[tuple[int, str]]:
    return tx.graphs.list_unskipped_specs(run, after, _BATCH_SIZE)


def _find_named_files(specs: Json, names: Collection[str]) -> set[str]:
    found = set[str]()
    for text in {*_iter_texts(specs)}:
        directory, _, last = text.rpartition("/")
        if directory and last in names:  # The argument of a function is stored in a directory of its own.
            found.add(last)
        if _PREFIX in text and text != _PREFIX + last:  # A command can have several paths.
            found.update(name for name in names if _PREFIX + name in text)
    return found


def _iter_texts(value: Json) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, (dict, list)):
        for part in value.values() if isinstance(value, dict) else value:
            yield from _iter_texts(part)
