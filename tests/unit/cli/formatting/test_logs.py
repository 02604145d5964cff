"""Tests that following a task's logs does not wait forever for a lost chunk."""

from __future__ import annotations

from typing import Any

import pytest

from warrener.api.tasks import LogChunkView, LogPage
from warrener_services.cli.formatting import logs as printed


class LossyLogGateway:
    """A gateway whose task stays running for 100 polls, and whose first stderr chunk was lost."""

    remaining_polls = 100

    def get_log_page(self, _run: str, _task: str, *, stream: Any, attempt: int | None, start: int) -> LogPage:
        self.remaining_polls -= 1
        piece = LogChunkView(start=0, at=9 if stream == "stdout" else 0, text=f"{stream}\n")
        pieces = [piece] if stream == "stdout" and start == 0 else []
        return LogPage(attempt=attempt or 1, stream=stream, chunks=pieces, next=7, open=self.remaining_polls > 0)


def test_output_after_lost_chunk_is_printed_while_task_is_running(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    client: Any = LossyLogGateway()
    printed_at: list[int] = []

    def note(_seconds: float) -> None:
        if not printed_at and capsys.readouterr().out == "stdout\n":
            printed_at.append(client.remaining_polls)

    monkeypatch.setattr(printed.time, "sleep", note)
    printed.print_logs(client, "r", "t", streams=["stdout", "stderr"], attempt=None, follow=True, as_json=False)
    assert printed_at
