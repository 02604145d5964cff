"""Logs of tasks."""

from __future__ import annotations

from warrener.ids import TaskRef, shard_of
from warrener.messages.logs import Logs
from warrener.store.evidence import LogPiece
from warrener_services.scheduler.tick.tick import Tick

from .proofs import proved


def on_logs(tick: Tick, message: Logs) -> None:
    """Keep the text that the holder of an attempt printed, also after the attempt's end, and for other owners."""
    known = tick.book.in_flight
    elsewhere = [chunk.task for chunk in message.chunks if chunk.task not in known]
    rows = tick.tx.tasks.load(list(dict.fromkeys(elsewhere))) if elsewhere else {}
    for chunk in message.chunks:
        tick.owns(shard_of(chunk.run))
        row = known.get(chunk.task) or tick.recent(chunk.task) or rows.get(chunk.task)
        if row is not None and row.attempt == chunk.attempt and proved(tick, row, message.worker, chunk):
            _keep(tick, LogPiece(chunk.run, chunk.n, chunk.attempt, chunk.stream, chunk.offset, chunk.text, chunk.at))


def _keep(tick: Tick, piece: LogPiece) -> None:
    """Keep a piece. Of several with one beginning the longest stays: a worker's next life cuts anew."""
    place = (TaskRef(piece.run, piece.n), piece.attempt, piece.stream, piece.start)
    known = tick.printed.get(place)
    if known is None or len(known.text) < len(piece.text):
        tick.printed[place] = piece
