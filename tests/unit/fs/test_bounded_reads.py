"""Tests that files and streams supplied by users are never read beyond a size limit."""

from __future__ import annotations

import io
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener.fs.safe_io import MAX_INPUT_BYTES, read_text_limited
from warrener.workflows.loader import load_workflow
from warrener_services.cli.commands import events
from warrener_services.cli.input_parsing import read_definition, read_mapping


class EndlessStream(io.RawIOBase):
    """An endless stream without newlines, which fails the test if far more than the limit is read."""

    size_bytes = 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self.size_bytes += len(buffer)
        assert self.size_bytes < 4 * MAX_INPUT_BYTES
        buffer[:] = b"y" * len(buffer)
        return len(buffer)


@pytest.mark.sampled
@pytest.mark.parametrize(
    "read",
    [
        lambda: read_definition("-"),
        lambda: read_mapping("-"),
        lambda: [*events._read_stdin_lines()],
        lambda: load_workflow(Path("/dev/zero")),
        lambda: read_mapping("/dev/zero"),
    ],
)
def test_endless_input_is_rejected(monkeypatch: pytest.MonkeyPatch, read: Callable[[], object]) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BufferedReader(EndlessStream(), 1 << 20)))
    with pytest.raises((InvalidWorkflowError, InvalidRequestError), match="longer than the limit"):
        read()


def test_the_limit_is_exact_and_line_endings_are_normalised() -> None:
    assert read_text_limited(io.BytesIO(b"a\r\nb"), 4) == "a\nb"
    stream = io.BytesIO(b"abcdefgh")
    with pytest.raises(OSError, match="limit of 4 bytes"):
        read_text_limited(stream, 4)
    assert stream.tell() == 5
