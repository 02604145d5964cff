"""Checks before a run that the bucket for its results exists."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from warrener.config.config_file import load_configuration
from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError, WarrenerError
from warrener.files.transfers.registry import TransferRegistry

T = TypeVar("T")
_TIMEOUT_S = 30.0


def check_publish_bucket(url: str) -> None:
    """Raise `InvalidRequestError` if this host can tell that the bucket of a directory does not exist."""
    directory = f"{url.rstrip('/')}/"
    if problem := _try_query(lambda transfers: transfers.get_object_store(url).explain_missing_bucket(directory)):
        raise InvalidRequestError(f"cannot publish to {url}: {problem}")


def _try_query(query: Callable[[TransferRegistry], Awaitable[T]]) -> T | None:
    pool = ThreadPoolExecutor(1)  # A notebook already has an event loop in this thread.
    try:
        settings = load_configuration().read_settings(Settings)
        if not settings.gateway_url.startswith("unix:"):  # Its workers may use another server for the same URLs.
            return None
        return pool.submit(asyncio.run, _run_query(settings, query)).result(_TIMEOUT_S)
    except (WarrenerError, TimeoutError):
        return None
    finally:
        pool.shutdown(wait=False)


async def _run_query(settings: Settings, query: Callable[[TransferRegistry], Awaitable[T]]) -> T:
    async with TransferRegistry(settings) as transfers, asyncio.timeout(_TIMEOUT_S):
        return await query(transfers)
