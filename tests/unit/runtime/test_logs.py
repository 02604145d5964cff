"""Tests for the log output of services."""

from __future__ import annotations

import io
import logging
from collections.abc import Iterator

import pytest
import structlog

from warrener.runtime.logs import configure_logs


class _Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.fixture
def _logging() -> Iterator[None]:
    root, before = logging.getLogger(), structlog.get_config()
    handlers, level = root.handlers, root.level
    yield
    root.handlers, root.level = handlers, level
    structlog.configure(**before)


@pytest.mark.usefixtures("_logging")
@pytest.mark.parametrize("stream", [io.StringIO, _Terminal])
def test_traceback_has_no_local_variables_or_passwords(stream: type[io.StringIO]) -> None:
    out = stream()
    configure_logs(stream=out)
    key = "sesame" * 3
    try:
        raise ValueError("amqp://hare:carrot@host is away") if key else KeyError
    except ValueError:
        structlog.get_logger("warrener.tests").exception("it broke")
    written = out.getvalue()
    assert "Traceback" in written
    assert "is away" in written
    assert "sesamesesame" not in written
    assert "carrot" not in written


@pytest.mark.usefixtures("_logging")
def test_botocore_logs_only_warnings() -> None:
    configure_logs(stream=(out := io.StringIO()))
    logging.getLogger("botocore.credentials").info("Found credentials")
    logging.getLogger("botocore.credentials").warning("Refreshing failed")
    [line] = out.getvalue().splitlines()
    assert "Refreshing failed" in line
