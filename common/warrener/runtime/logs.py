"""Logging setup for services: one line per event, as JSON or as text on a terminal, with passwords redacted."""

from __future__ import annotations

import logging
import sys
from typing import Any, TextIO

import structlog

from warrener.formats.redaction import redact_passwords

_OWN_LOGGERS = ("warrener", "warrener_services", "warrener_plugins")
_NOISY_LOGGERS = (
    "aio_pika",
    "aiormq",
    "asyncio",
    "httpx",
    "httpcore",
    "httpx2",
    "httpcore2",
    "uvicorn.access",
    "asyncssh",
    "sqlalchemy",
    "botocore",
)


def configure_logs(level: str = "info", *, stream: TextIO | None = None) -> None:
    """Send the logs of this process and its libraries to a stream, which is standard error by default."""
    out = stream or sys.stderr
    shared: list[Any] = [
        structlog.contextvars.merge_contextvars,
        structlog.stdlib.add_logger_name,
        structlog.stdlib.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
    ]
    structlog.configure(
        processors=[
            structlog.stdlib.filter_by_level, *shared, structlog.stdlib.ProcessorFormatter.wrap_for_formatter,
        ],
        wrapper_class=structlog.stdlib.BoundLogger,
        logger_factory=structlog.stdlib.LoggerFactory(),
        cache_logger_on_first_use=True,
    )  # fmt: skip
    handler = logging.StreamHandler(out)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=shared,
            processors=[
                structlog.stdlib.ProcessorFormatter.remove_processors_meta,
                *_build_renderers(out),
                hide_passwords,
            ],
        )
    )
    logging.getLogger().handlers = [handler]
    set_level(level)


def set_level(level: str) -> None:
    """Set the log level."""
    root = logging.getLogger()
    new_level = logging.getLevelNamesMapping()[level.upper()]
    # Records from a user's function go into its task's log regardless of this level, so the root logger must pass them.
    root.setLevel(min(logging.INFO, new_level))
    for handler in root.handlers:
        handler.setLevel(new_level)
    for name in _OWN_LOGGERS:
        logging.getLogger(name).setLevel(new_level)
    for name in _NOISY_LOGGERS:
        logging.getLogger(name).setLevel(max(logging.WARNING, new_level))


def hide_passwords(_logger: object, _method: str, line: Any) -> str:
    """Redact the password of every URL in a rendered log line, including its traceback."""
    return redact_passwords(str(line))


def _build_renderers(out: TextIO) -> list[Any]:
    if out.isatty():
        # The default formatter prints all local variables, which leaks secrets and takes seconds for a large message
        # body.
        return [structlog.dev.ConsoleRenderer(exception_formatter=structlog.dev.plain_traceback)]
    return [structlog.processors.format_exc_info, structlog.processors.JSONRenderer(default=str)]
