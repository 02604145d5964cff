"""Finds the effects of a workflow function that raise no audit event, because compiled code or an import is involved.

    what the function has done                              how that shows
    connected through a well-known compiled client          its `connect` is wrapped, and raises `CONNECT_EVENT`
    connected through any other, and is still connected     the process has a new socket
    used a connection or a file that an import has opened   the socket's counters, or the file, have changed
    run a program                                           the process has waited for a child

Where a socket has no counters, as on macOS, a connection from an import counts as used.
"""

from __future__ import annotations

import fcntl
import os
import resource
import stat
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial, wraps
from importlib import import_module
from typing import Any

from warrener.sdk.watching.audit_events import CONNECT_EVENT, call_on_import

_COMPILED_CLIENTS = {
    **dict.fromkeys(
        ("psycopg2", "MySQLdb", "mariadb", "pyodbc", "pymssql", "oracledb", "cx_Oracle", "duckdb"), ("connect",)
    ),
    "psycopg": ("connect", "Connection.connect", "AsyncConnection.connect"),
    "grpc": ("insecure_channel", "secure_channel"),
}
_TCP_INFO_BYTES = 160
_DATA_SEGMENTS_SENT = slice(156, _TCP_INFO_BYTES)
"""The field `tcpi_data_segs_out` of Linux's `struct tcp_info`."""


class UnseenEffects:
    """Watches the process of a workflow function. Create it before the imports of the user's code."""

    def __init__(self) -> None:
        self._inherited = set(_list_descriptors())
        self._wrapped: set[str] = set()
        self._at_start: dict[tuple[int, int], object] = {}
        self._children_at_start: object = None
        for package in _COMPILED_CLIENTS:
            call_on_import(package, partial(self._wrap_client, package))

    def start_function(self) -> None:
        """End the imports."""
        self._at_start = self._read_activity()
        self._children_at_start = resource.getrusage(resource.RUSAGE_CHILDREN)

    def are_possible(self) -> bool:
        """Return whether the function may have had such an effect."""
        if any(package in sys.modules and package not in self._wrapped for package in _COMPILED_CLIENTS):
            return True
        has_run_program = resource.getrusage(resource.RUSAGE_CHILDREN) != self._children_at_start
        return has_run_program or self._read_activity() != self._at_start

    def _wrap_client(self, package: str) -> None:
        # The user's own import reports any error. One that has begun without an import statement is incomplete here.
        with suppress(ImportError, AttributeError):
            module = import_module(package)
            for name in _COMPILED_CLIENTS[package]:
                kind, _, attribute = name.rpartition(".")
                if kind:
                    owner = getattr(module, kind)
                    setattr(owner, attribute, classmethod(_announce(getattr(owner, attribute).__func__)))
                else:
                    wrapper = _announce(getattr(module, name))
                    wrapper.__module__ = package
                    wrapper.__qualname__ = name  # It is pickled by this name.
                    setattr(module, name, wrapper)
            self._wrapped.add(package)

    def _read_activity(self) -> dict[tuple[int, int], object]:
        """Return a value for each connection and each writable file, which changes when that is used."""
        activity: dict[tuple[int, int], object] = {}
        for key, (descriptor, stats) in _list_descriptors().items():
            with suppress(OSError):  # It has been closed since, or is a socket without a peer.
                if key in self._inherited:
                    continue
                if stat.S_ISSOCK(stats.st_mode):
                    if (sent := _read_sent_count(descriptor)) is not None:
                        activity[key] = sent
                elif stat.S_ISREG(stats.st_mode) and fcntl.fcntl(descriptor, fcntl.F_GETFL) & (os.O_WRONLY | os.O_RDWR):
                    activity[key] = stats.st_size, stats.st_mtime_ns
        return activity


def _announce(connect: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(connect)
    def announce_and_connect(*args: Any, **kwargs: Any) -> Any:
        sys.audit(CONNECT_EVENT)
        return connect(*args, **kwargs)

    return announce_and_connect


def _list_descriptors() -> dict[tuple[int, int], tuple[int, os.stat_result]]:
    """Return the open descriptors and their status, by their device and inode."""
    found = {}
    for descriptor in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):
            stats = os.fstat(descriptor)
            found[stats.st_dev, stats.st_ino] = descriptor, stats
    return found


def _read_sent_count(descriptor: int) -> object:
    """Return how much a socket has sent, a new object if that is unknown, or None for a pair like an event loop's."""
    import socket

    is_blocking = os.get_blocking(descriptor)
    connection = socket.socket(fileno=descriptor)
    try:
        os.set_blocking(descriptor, is_blocking)  # The constructor applies `socket.setdefaulttimeout`.
        if not connection.getpeername():
            return None
        with suppress(OSError, AttributeError):
            info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO_BYTES)  # type: ignore[attr-defined,unused-ignore]
            if len(info) == _TCP_INFO_BYTES:
                return info[_DATA_SEGMENTS_SENT]
        return object()
    finally:
        connection.detach()
