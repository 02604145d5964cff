"""The base class of the groups of client methods."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Iterable, Mapping
from typing import Any, TypeVar

from warrener.client.connection import GatewayConnection
from warrener.client.gateway_address import get_default_owner
from warrener.client.requests import HttpRequest
from warrener.client.responses import parse_view
from warrener.core.errors import NotificationWarning
from warrener.formats.json_utils import Json

V = TypeVar("V")


def warn_of_undeliverable(messages: Iterable[str]) -> None:
    """Issue a `NotificationWarning` at the user's call for each of the gateway's warnings about `notify`."""
    for message in messages:
        if message.startswith("notify: "):
            frame = sys._getframe()  # noqa: SLF001
            level = 1
            while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith("warrener."):
                frame = frame.f_back
                level = level + 1
            warnings.warn(message, NotificationWarning, stacklevel=level)


class ClientApiBase:
    """The base of the groups of client methods. It sends requests and parses the responses into models."""

    def __init__(self, connection: GatewayConnection) -> None:
        self._connection = connection
        self._owner = get_default_owner()
        self._run_owner = None if connection.has_api_token else self._owner  # The gateway knows a user's name.

    async def _find_run_owner(self) -> str | None:
        """Return the owner of a run that names none.

        Cached results belong to an owner. So the user's server on another host gets the user's name on that host, as it
        does from the commands that are typed there.
        """
        remote = self._connection.remote
        if remote is None:
            return self._run_owner
        if remote.attached is None:
            await self._connection.run_blocking(remote.get_gateway)
        assert remote.attached is not None
        return remote.attached.owner

    async def _get(self, view: type[V], path: str, /, **query: Any) -> V:
        return await self._send(view, HttpRequest("GET", path, query))

    async def _post(
        self, view: type[V], path: str, body: Mapping[str, Json] | None = None, *, idempotent: bool = True, **query: Any
    ) -> V:
        return await self._send(view, HttpRequest("POST", path, query, body, idempotent=idempotent))

    async def _put(self, view: type[V], path: str, body: Mapping[str, Json], **query: Any) -> V:
        return await self._send(view, HttpRequest("PUT", path, query, body))

    async def _delete(self, view: type[V], path: str, *, idempotent: bool = False) -> V:
        return await self._send(view, HttpRequest("DELETE", path, idempotent=idempotent))

    async def _send(self, view: type[V], request: HttpRequest) -> V:
        return parse_view(view, await self._connection.send(request))
