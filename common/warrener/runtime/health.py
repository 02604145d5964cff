"""A service's HTTP health endpoint.

`GET /health` returns a full report, `GET /live` is a liveness check, and `GET /metrics` returns the Prometheus metrics
of the whole process.

The module implements a minimal HTTP server, so that every service, including a user's own worker, has an endpoint
without an extra dependency. The server handles one request per connection, reads no request body, and limits the number
and the duration of connections.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from http import HTTPStatus
from importlib.metadata import version
from pathlib import Path
from typing import NamedTuple

import structlog
from pydantic import BaseModel, ConfigDict, Field

from warrener.config.settings import Settings
from warrener.core.caches import TtlCache
from warrener.core.errors import InvalidSettingsError, describe_error
from warrener.runtime import metrics
from warrener.runtime.metrics import Metric, Sample
from warrener.runtime.sockets import AddressInUseError, open_tcp_socket, open_unix_socket, resolve_bind_address

OFF = "off"
SETTING = "WARRENER_HEALTH"

HealthCheck = Callable[[], Awaitable[str]]
"""Checks one dependency and returns an error message, or an empty string if it is healthy. It may be slow or raise."""

BUILD_INFO = Metric(
    "warrener_build_info", "gauge", "Always 1. There is one series for each service.", ("service", "name", "version")
)
DEPENDENCY_UP = Metric(
    "warrener_dependency_up",
    "gauge",
    "1 if the service can use the `broker`, the database (`store`) or its Serf agent (`gossip`), otherwise 0.",
    ("service", "dependency"),
)

_JSON = "application/json"
_MAX_HEAD_BYTES = 8192
_MAX_CONNECTIONS = 32
_REQUEST_TIMEOUT_S = 5.0
_RESPONSE_TIMEOUT_S = 10.0
_CHECK_TIMEOUT_S = 3.0
_CACHE_TTL_S = 1.0

log = structlog.get_logger(__name__)


class _HealthModel(BaseModel):
    model_config = ConfigDict(frozen=True, extra="ignore", defer_build=True)


class DependencyHealth(_HealthModel):
    """The health of one dependency of a service, such as the broker or the database."""

    error: str = Field(default="", description="The error message. Empty if the dependency is healthy.")
    required: bool = Field(default=True, description="Whether the service is unhealthy without this dependency.")


class HealthReport(_HealthModel):
    """The health of a service, as reported by the service itself."""

    service: str
    name: str
    version: str
    pid: int
    healthy: bool
    up_since: datetime
    probe_age_s: float | None = Field(
        description="The seconds since the last broker probe arrived, or null if none has arrived yet."
    )
    dependencies: Mapping[str, DependencyHealth] = Field(
        description="The health of the broker, and of the database and gossip if the service uses them."
    )


class HealthChecker:
    """Runs a service's health checks. `optional` names the dependencies that the service can work without."""

    def __init__(
        self,
        service: str,
        name: str,
        checks: Mapping[str, HealthCheck],
        *,
        optional: frozenset[str] = frozenset(),
        probe_age_s: Callable[[], float | None] = lambda: None,
    ) -> None:
        self._service = service
        self._name = name
        self._checks = checks
        self._optional = optional
        self._probe_age_s = probe_age_s
        self._up_since = datetime.now(UTC)
        self._cache: TtlCache[dict[str, DependencyHealth]] = TtlCache(lambda _: _CACHE_TTL_S)
        self._scrapes: TtlCache[bytes] = TtlCache(lambda _: _CACHE_TTL_S)

    async def get_report(self) -> HealthReport:
        """Check all dependencies and return the report. Concurrent callers share one round of checks."""
        dependencies = await self._cache(self._check_dependencies)
        return HealthReport(
            service=self._service,
            name=self._name,
            version=version("warrener"),
            pid=os.getpid(),
            healthy=not any(dependency.required and dependency.error for dependency in dependencies.values()),
            up_since=self._up_since,
            probe_age_s=self._probe_age_s(),
            dependencies=dependencies,
        )

    async def scrape_metrics(self) -> bytes:
        """Return the metrics of the process. Anybody may ask for them, so they are collected at most once a second."""
        return await self._scrapes(metrics.scrape_metrics)

    async def collect_metrics(self) -> list[Sample]:
        """Check all dependencies, and return the results as metrics."""
        report = await self.get_report()
        return [
            BUILD_INFO.sample(1, report.service, report.name, report.version),
            *(
                DEPENDENCY_UP.sample(not found.error, report.service, name)
                for name, found in report.dependencies.items()
            ),
        ]

    async def _check_dependencies(self) -> dict[str, DependencyHealth]:
        errors = await asyncio.gather(*(_run_check(check) for check in self._checks.values()))
        return {
            name: DependencyHealth(error=error, required=name not in self._optional)
            for name, error in zip(self._checks, errors, strict=True)
        }


async def _run_check(check: HealthCheck) -> str:
    try:
        async with asyncio.timeout(_CHECK_TIMEOUT_S):
            return await check()
    except TimeoutError:
        return f"no response within {_CHECK_TIMEOUT_S:g} s"
    except Exception as error:  # noqa: BLE001 - any exception is reported as the check's error
        return describe_error(error)


@contextmanager
def open_health_socket(settings: Settings, name: str) -> Iterator[socket.socket | None]:
    """Open the listening socket that `WARRENER_HEALTH` specifies, or yield `None` if there is no endpoint.

    Raises:
        InvalidSettingsError: If the configured address cannot be used.
    """
    configured = settings.health
    with ExitStack() as stack:
        if configured == OFF:
            yield None
        elif configured.startswith("unix:"):
            path = Path(configured.removeprefix("unix:").replace("//", "/"))
            yield stack.enter_context(open_unix_socket(path, setting=SETTING, listener="process"))
        elif configured:
            family, address = resolve_bind_address(configured, setting=SETTING)
            yield stack.enter_context(open_tcp_socket(configured, family, address, setting=SETTING))
        else:
            yield _open_default_socket(stack, settings.health_dir.absolute(), name)


def _open_default_socket(stack: ExitStack, directory: Path, name: str) -> socket.socket | None:
    """Open a socket that is named after the service. If that fails, return `None`, because it is optional."""
    for file in (f"{name}.sock", f"{name}-{os.getpid()}.sock"):
        try:
            return stack.enter_context(open_unix_socket(directory / file, setting=SETTING, listener="process"))
        except AddressInUseError:  # Another process with this name runs on this host, or is about to exit.
            continue
        except InvalidSettingsError as error:
            log.warning("health endpoint disabled", reason=str(error))
            break
    return None


async def serve_health(health: HealthChecker, sock: socket.socket) -> None:
    """Serve health requests on the socket until cancelled."""
    async with asyncio.TaskGroup() as tasks:
        in_flight: set[asyncio.Task[None]] = set()

        def on_connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            if len(in_flight) >= _MAX_CONNECTIONS:
                writer.transport.abort()
                return
            task = tasks.create_task(_handle_connection(health, reader, writer))
            in_flight.add(task)
            task.add_done_callback(in_flight.discard)

        server = await asyncio.start_server(on_connect, sock=sock, limit=_MAX_HEAD_BYTES)
        try:
            await asyncio.get_running_loop().create_future()
        finally:
            server.close()


class _Response(NamedTuple):
    status: int
    body: bytes
    content_type: str = _JSON


async def _handle_connection(health: HealthChecker, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        async with asyncio.timeout(_REQUEST_TIMEOUT_S):
            try:
                head = await reader.readuntil(b"\r\n\r\n")
            except (asyncio.IncompleteReadError, asyncio.LimitOverrunError):
                head = b""
        async with asyncio.timeout(_RESPONSE_TIMEOUT_S):
            response = await _route_request(health, head.split(b"\r\n", 1)[0].decode("latin-1").split(" "))
            writer.write(_format_response(response, with_body=not head.startswith(b"HEAD ")))
            await writer.drain()
    except (OSError, TimeoutError):
        pass  # The client disconnected or is too slow.
    finally:
        writer.close()


async def _route_request(health: HealthChecker, line: list[str]) -> _Response:
    # a request line has a method, a target and a version
    if len(line) != 3 or not line[2].startswith("HTTP/1."):  # noqa: PLR2004
        return _Response(400, b'{"problems":["not a valid HTTP/1 request"]}\n')
    method, target, _ = line
    if method not in ("GET", "HEAD"):
        return _Response(405, b'{"problems":["only GET and HEAD are supported"]}\n')
    match target.partition("?")[0]:
        case "/health":
            report = await health.get_report()
            return _Response(200 if report.healthy else 503, report.model_dump_json().encode() + b"\n")
        case "/live":
            return _Response(200, b'{"live":true}\n')
        case "/metrics":
            return _Response(200, await health.scrape_metrics(), metrics.CONTENT_TYPE)
        case _:
            return _Response(404, b'{"problems":["unknown path; use /health, /live or /metrics"]}\n')


def _format_response(response: _Response, *, with_body: bool) -> bytes:
    status, content, content_type = response
    head = (
        f"HTTP/1.1 {status} {HTTPStatus(status).phrase}\r\nContent-Type: {content_type}\r\n"
        f"Content-Length: {len(content)}\r\nCache-Control: no-store\r\nConnection: close\r\n\r\n"
    )
    return head.encode() + (content if with_body else b"")
