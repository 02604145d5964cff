"""Decides from the standard `OTEL_*` variables whether a scheduler exports traces, without importing OpenTelemetry."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import structlog

if TYPE_CHECKING:
    from warrener_services.scheduler.loop.span_exporter import RunSpanExporter

log = structlog.get_logger(__name__)

_PROTOCOL = "http/protobuf"


def is_tracing_requested(environ: Mapping[str, str]) -> bool:
    """Return whether the variables name a collector or an exporter, and do not turn traces off."""
    exporter = _get_option(environ, "OTEL_TRACES_EXPORTER")
    if exporter == "none" or _get_option(environ, "OTEL_SDK_DISABLED") == "true":
        return False
    return bool(exporter or _get_option(environ, "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"))


@asynccontextmanager
async def open_span_exporter(scheduler: str) -> AsyncIterator[RunSpanExporter | None]:
    """Yield the exporter for a scheduler's spans, or `None` if tracing is off.

    If tracing is requested but cannot work, this logs a warning and yields `None`, because runs matter more.
    """
    exporter = _create_exporter(scheduler) if is_tracing_requested(os.environ) else None
    try:
        yield exporter
    finally:
        if exporter is not None:
            await exporter.close()


def _create_exporter(scheduler: str) -> RunSpanExporter | None:
    if _get_option(os.environ, "OTEL_TRACES_EXPORTER") not in ("", "otlp"):
        log.warning("traces are not exported: OTEL_TRACES_EXPORTER must be `otlp` or `none`")
        return None
    protocol = _get_option(os.environ, "OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL")
    if protocol not in ("", _PROTOCOL):
        log.warning(
            f"traces are not exported: only the protocol {_PROTOCOL} is supported; "  # noqa: G004 - a constant
            f"set OTEL_EXPORTER_OTLP_TRACES_PROTOCOL={_PROTOCOL}, and use the collector's HTTP port, usually 4318"
        )
        return None
    try:
        from warrener_services.scheduler.loop.span_exporter import RunSpanExporter

        return RunSpanExporter(scheduler)
    except ImportError:
        log.warning(
            "traces are not exported: the OTEL_* variables ask for them, but OpenTelemetry is not installed; "
            "run `pip install 'warrener[tracing]'`, or set OTEL_TRACES_EXPORTER=none"
        )
    except Exception as error:  # noqa: BLE001 - the SDK raises various errors, whose text may quote a secret
        log.warning("traces are not exported: check the values of the OTEL_* variables", error=type(error).__name__)
    return None


def _get_option(environ: Mapping[str, str], *names: str) -> str:
    """Return the first of these variables that is not empty, in lowercase."""
    return next(filter(None, (environ.get(name, "").strip().lower() for name in names)), "")
