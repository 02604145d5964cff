"""The server's end of the control socket, whose protocol is described in `warrener.client.local_server`."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from typing import Any

from warrener.client.state_directory import TOUCH_INTERVAL_S, ControlConnection, ServerClaim
from warrener.core.errors import InvalidRequestError, WarrenerError, describe_error, flatten_exceptions

_DETACHED_POLL_S = 0.5

UnfinishedCheck = Callable[[Collection[str] | None], Awaitable[bool]]
"""Returns whether any of the given runs is unfinished. With `None`, it considers all runs."""


class ControlServer:
    """Tracks the clients of a server, tells them when it is ready, and decides when an embedded server stops."""

    def __init__(self, claim: ServerClaim) -> None:
        self._claim = claim
        self._clients: set[ControlConnection] = set()
        self._leaving: list[ControlConnection] = []
        self._greeting: dict[str, Any] | None = None
        self._detached_runs: set[str] = set()
        self._waits_for_all_runs = self._is_replaced = False
        self._changed = asyncio.Event()
        claim.listener.setblocking(False)

    def announce_ready(self, **greeting: Any) -> None:
        """Send the gateway's address to the waiting clients, and to all later ones."""
        self._greeting = greeting
        for client in self._clients:
            client.send(**greeting)

    def announce_failure(self, error: BaseException) -> None:
        """Tell the waiting clients why the server has failed. This works without an event loop."""
        causes = flatten_exceptions(error)
        cause = next((cause for cause in causes if isinstance(cause, WarrenerError)), causes[0])
        message = str(cause) if isinstance(cause, WarrenerError) else f"the server failed: {describe_error(cause)}"
        if self._greeting is None:
            for client in (*self._clients, *self._accept_pending()):
                client.send(error=message, is_invalid=isinstance(cause, InvalidRequestError))

    def announce_warnings(self, warnings: list[str]) -> None:
        """Send warnings to the clients that are waiting for the server to stop."""
        for client in self._leaving:
            client.send(warnings=warnings)

    async def serve(self, has_unfinished: UnfinishedCheck) -> None:
        """Serve the clients until cancelled, or until an embedded server is no longer needed.

        The connections stay open afterwards, so that the clients can wait for the process to exit.
        """
        loop = asyncio.get_running_loop()
        loop.add_reader(self._claim.listener.fileno(), self._accept)
        try:
            self._accept()
            while await self._is_needed(has_unfinished):
                is_detached = not self._clients and self._claim.record.mode != "up"
                with suppress(TimeoutError):
                    async with asyncio.timeout(_DETACHED_POLL_S if is_detached else TOUCH_INTERVAL_S):
                        await self._changed.wait()
                with suppress(OSError):
                    await asyncio.to_thread(os.utime, self._claim.lock_fd)
        finally:
            loop.remove_reader(self._claim.listener.fileno())
            for client in self._clients:
                loop.remove_reader(client.socket.fileno())

    async def _is_needed(self, has_unfinished: UnfinishedCheck) -> bool:
        self._changed.clear()
        if self._is_replaced:
            return False
        if self._claim.record.mode != "up" and not self._clients:
            has_detached_runs = self._waits_for_all_runs or bool(self._detached_runs)
            is_busy = has_detached_runs and await has_unfinished(
                None if self._waits_for_all_runs else set(self._detached_runs)
            )
            if not (is_busy or self._clients or self._changed.is_set()):  # A client may have come in the meantime.
                return False
        while self._leaving:
            (client := self._leaving.pop()).send(stays=True)
            client.socket.close()
        return True

    def _accept_pending(self) -> list[ControlConnection]:
        accepted = []
        with suppress(OSError):
            while True:
                accepted.append(ControlConnection(self._claim.listener.accept()[0]))
        return accepted

    def _accept(self) -> None:
        for client in self._accept_pending():
            self._clients.add(client)
            asyncio.get_running_loop().add_reader(client.socket.fileno(), self._read, client)
            if self._greeting is not None:
                client.send(**self._greeting)

    def _read(self, client: ControlConnection) -> None:
        try:
            messages = client.receive()
        except (OSError, ValueError):
            messages = None
        for message in messages or ():
            if "keep" in message and self._claim.record.mode == "embedded":
                self._detached_runs.update(message["keep"])
                self._waits_for_all_runs |= not message["keep"]
            if "stop" in message and self._claim.record.mode == "read-only":
                self._is_replaced = True
                self._changed.set()
        if messages is None or any("leave" in message for message in messages):
            asyncio.get_running_loop().remove_reader(client.socket.fileno())
            self._clients.remove(client)
            self._leaving.append(client)
            self._changed.set()
