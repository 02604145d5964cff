"""Inspects buckets before a run: the versions of its inputs, and the destination of its results."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from warrener.config.config_file import load_configuration
from warrener.config.settings import Settings
from warrener.core.concurrency import map_concurrently
from warrener.core.errors import InvalidRequestError, WarrenerError
from warrener.transfers.registry import TransferRegistry

T = TypeVar("T")
_TIMEOUT_S = 30.0


def list_object_versions(patterns: Sequence[str]) -> dict[str, str] | None:
    """Return the version of each object that matches, by URL, or `None` if this host cannot find that out."""

    async def list_versions(transfers: TransferRegistry) -> dict[str, str]:
        listings = await map_concurrently(lambda url: transfers.get_object_store(url).list_files(url), patterns)
        return {file.path: file.version for files in listings for file in files}

    return _try_query(list_versions)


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
