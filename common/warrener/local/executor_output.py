"""Copies what the calls of an `Executor` print to the program's own stdout and stderr."""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import Literal

from warrener.client.sync_client import Client
from warrener.messages.reports import MAX_LOG_HEAD_CHARS

_STREAMS: tuple[Literal["stdout", "stderr"], ...] = ("stdout", "stderr")


class OutputForwarder:
    """Forwards the log of one task, and remembers how far it has got. Only one thread may use it."""

    def __init__(self, client: Client, run: str, task: str) -> None:
        self._client = client
        self._run = run
        self._task = task
        self._attempt = 1
        self._offsets = dict.fromkeys(map(str, _STREAMS), 0)

    def forward(self, latest_attempt: int, *, has_ended: bool) -> None:
        """Write the new output of all attempts up to the latest. Raise `WarrenerError` if it cannot be read."""
        while self._attempt < latest_attempt:
            self._forward_attempt(has_ended=True)
            self._attempt += 1
            self._offsets = dict.fromkeys(self._offsets, 0)
        if self._attempt == latest_attempt:
            self._forward_attempt(has_ended=has_ended)

    def _forward_attempt(self, *, has_ended: bool) -> None:
        has_more = True
        while has_more:
            page = self._client.get_log_page(
                self._run,
                self._task,
                attempt=self._attempt,
                stdout_start=self._offsets["stdout"],
                stderr_start=self._offsets["stderr"],
            )
            for chunk in page.chunks:
                is_past_head = sum(self._offsets.values()) + len(chunk.text) > MAX_LOG_HEAD_CHARS
                if chunk.missing or is_past_head:  # The pages leave out the middle of a long log.
                    if has_ended:
                        self._forward_full_log()
                    return
                self._write(chunk.stream, chunk.text)
            has_more = page.has_more

    def _forward_full_log(self) -> None:
        for stream in _STREAMS:
            text = self._client.get_logs(self._run, self._task, stream=stream, attempt=self._attempt)
            self._write(stream, text[self._offsets[stream] :])

    def _write(self, stream: str, text: str) -> None:
        self._offsets[stream] += len(text)
        file = sys.stdout if stream == "stdout" else sys.stderr
        if file is not None:
            with suppress(OSError, ValueError):  # The program may have closed the stream.
                file.write(text)
                file.flush()
