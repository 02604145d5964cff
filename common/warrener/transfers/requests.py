"""Single requests to addresses that users write: sensors, webhooks, HTTP jobs. All pass the guard of staging."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Iterable, Mapping
from contextlib import aclosing
from functools import cached_property
from typing import NamedTuple

import httpx

from warrener.errors import Cause, TargetDown, TaskFailed, in_short, plain_words
from warrener.transfers.addresses import checked
from warrener.transfers.http import MAX_REDIRECTS, PORTS, read_url, redirected, send_checked, shown

WITHIN_S = 15.0
_LATER = frozenset({408, 425, 429})


class HttpAnswer(NamedTuple):
    """An answer, with the beginning of its body."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def is_success(self) -> bool:
        return httpx.codes.is_success(self.status)


class GuardedHttp:
    """`allowed`: the hosts that may have private addresses, as WARRENER_STAGE_HOSTS names them."""

    def __init__(self, allowed: Iterable[str] = ()) -> None:
        self.allowed = frozenset(host.lower() for host in allowed)

    async def check(self, place: str) -> None:
        """Raise TaskFailed if no request could go to an address now."""
        url = read_url(place)
        await checked(url.host, url.port or PORTS[url.scheme], self.allowed)

    async def request(
        self,
        method: str,
        place: str,
        *,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        most_bytes: int = 0,
    ) -> HttpAnswer:
        """Send a request, and read at most so much of its answer. Only a GET without headers follows redirects.

        Raises TaskFailed(REFUSED) for the address, and TargetDown if the server is away, slow, busy or broken.
        """
        url = here = read_url(place)
        try:
            async with (
                asyncio.timeout(WITHIN_S),
                httpx.AsyncClient(verify=self._tls, timeout=WITHIN_S, trust_env=False) as client,
            ):
                for _ in range(MAX_REDIRECTS + 1):
                    async with aclosing(
                        await send_checked(client, method, here, self.allowed, body=body, headers=headers)
                    ) as answer:
                        if not answer.has_redirect_location or method != "GET" or headers:
                            return await _read(answer, most_bytes)
                        here = redirected(answer, here, url)
        except TaskFailed as error:
            raise error if error.cause is Cause.REFUSED else TargetDown(f"{url.host}: {error}") from None
        except (TimeoutError, httpx.TimeoutException) as error:
            raise TargetDown(f"{url.host} has not answered within {WITHIN_S:g} s") from error
        except httpx.HTTPError as error:
            raise TargetDown(f"{url.host} cannot be reached: {plain_words(in_short(error))}") from error
        raise TaskFailed(Cause.REFUSED, f"{shown(url)} redirects more than {MAX_REDIRECTS} times")

    @cached_property
    def _tls(self) -> ssl.SSLContext:
        return ssl.create_default_context()


async def _read(answer: httpx.Response, most_bytes: int) -> HttpAnswer:
    if answer.is_server_error or answer.status_code in _LATER:
        raise TargetDown(f"it has answered HTTP {answer.status_code}")
    body = await anext(answer.aiter_raw(most_bytes), b"") if most_bytes else b""
    return HttpAnswer(answer.status_code, answer.headers, body)
