"""The logs of the programs: one line per event, JSON for machines, readable on a terminal, without passwords."""

from __future__ import annotations

import logging
import sys
from typing import Any, TextIO

import structlog

from warrener.core.credentials import redact_passwords

LEVELS = ("debug", "info", "warning", "error")

_OWN_LOGGERS = ("warrener", "warrener_services")
_NOISY_LOGGERS = (
    "aio_pika",
    "aiormq",
    "asyncio",
    "httpx",
    "httpcore",
    "uvicorn.access",
    "asyncssh",
    "sqlalchemy",
    "alembic",
)


def configure_logs(level: str = "info", *, stream: TextIO | None = None) -> None:
    """Send the log of this process, and of the libraries in it, to a stream (default: stderr)."""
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


def set_level(level: str) -> bool:
    """Log from this level on; return whether it has changed."""
    root, new_level = logging.getLogger(), logging.getLevelNamesMapping()[level.upper()]
    before = logging.getLogger(_OWN_LOGGERS[0]).level
    root.setLevel(min(logging.INFO, new_level))  # the log records of a user's function are its task's log, at any level
    for handler in root.handlers:
        handler.setLevel(new_level)
    for name in _OWN_LOGGERS:
        logging.getLogger(name).setLevel(new_level)
    for name in _NOISY_LOGGERS:
        logging.getLogger(name).setLevel(max(logging.WARNING, new_level))
    return new_level != before


def hide_passwords(_logger: object, _method: str, line: Any) -> str:
    """Replace the password in every URL of a finished line, also in tracebacks."""
    return redact_passwords(str(line))


def _build_renderers(out: TextIO) -> list[Any]:
    if out.isatty():
        # The default prints every local variable: secrets among them, and for seconds if one is a large body.
        return [structlog.dev.ConsoleRenderer(exception_formatter=structlog.dev.plain_traceback)]
    return [structlog.processors.format_exc_info, structlog.processors.JSONRenderer(default=str)]
