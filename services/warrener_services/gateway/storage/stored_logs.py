"""Measures the logs that a project keeps in the database, and deletes them if it is over its storage quota."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from datetime import datetime, timedelta
from functools import partial

from warrener.model.ids import RunId
from warrener_services.control_plane.db.base import Transaction
from warrener_services.gateway.context import GatewayContext

_BATCH_RUNS = 200
_LATE_CHUNKS = timedelta(minutes=1)
"""How long after a run's end its logs may still grow, with the output of attempts that are being stopped."""


async def measure_logs(gateway: GatewayContext, project: str) -> dict[RunId, int]:
    """Return the size in bytes of the logs of each of a project's runs."""
    known = await gateway.read(lambda tx: tx.log_sizes.list_known(project))
    sizes_bytes = {run: size for run, size in known.items() if size is not None}
    before = gateway.clock.now() - _LATE_CHUNKS
    for batch in _split([run for run in known if run not in sizes_bytes]):
        measured, final = await gateway.read(partial(_measure, batch, before))
        sizes_bytes |= measured
        if final:
            await gateway.write(partial(_save, final))
    return sizes_bytes


async def delete_logs(
    gateway: GatewayContext, project: str, runs: Collection[RunId], *, is_dry_run: bool
) -> dict[tuple[str, str], tuple[int, int]]:
    """Delete the logs of some finished runs, and return their count and their size in bytes by place and kind."""
    sizes_bytes = await measure_logs(gateway, project) if runs else {}
    found = {run: size for run, size in sizes_bytes.items() if size and run in runs}
    for batch in () if is_dry_run else _split([*found]):
        await gateway.write(partial(_delete, batch))
    return {("the database", "logs of runs"): (len(found), sum(found.values()))} if found else {}


def _split(runs: Sequence[RunId]) -> Iterator[Sequence[RunId]]:
    return (runs[start : start + _BATCH_RUNS] for start in range(0, len(runs), _BATCH_RUNS))


def _measure(runs: Sequence[RunId], before: datetime, tx: Transaction) -> tuple[dict[RunId, int], dict[RunId, int]]:
    """Return the sizes of all of some runs' logs, and those that are final."""
    sizes_bytes = tx.log_sizes.measure(runs)
    return sizes_bytes, {run: sizes_bytes[run] for run in tx.log_sizes.list_finished(runs, before)}


def _save(sizes_bytes: dict[RunId, int], tx: Transaction) -> None:
    tx.log_sizes.save(sizes_bytes)


def _delete(runs: Sequence[RunId], tx: Transaction) -> None:
    tx.log_sizes.delete_logs(runs)
