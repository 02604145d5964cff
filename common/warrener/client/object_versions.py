"""Lists the versions of a workflow's inputs in buckets, so that a command can tell whether a run has read old ones."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from warrener.config.config_file import load_configuration
from warrener.config.settings import Settings
from warrener.core.concurrency import map_concurrently
from warrener.core.errors import WarrenerError
from warrener.transfers.registry import TransferRegistry

_TIMEOUT_S = 30.0


def list_object_versions(patterns: Sequence[str]) -> dict[str, str] | None:
    """Return the version of each object that matches, by URL, or `None` if this host cannot find that out."""
    pool = ThreadPoolExecutor(1)  # A notebook already has an event loop in this thread.
    try:
        settings = load_configuration().read_settings(Settings)
        if not settings.gateway_url.startswith("unix:"):  # Its workers may use another server for the same URLs.
            return None
        return pool.submit(asyncio.run, _list_versions(settings, patterns)).result(_TIMEOUT_S)
    except (WarrenerError, TimeoutError):
        return None
    finally:
        pool.shutdown(wait=False)


async def _list_versions(settings: Settings, patterns: Sequence[str]) -> dict[str, str]:
    async with TransferRegistry(settings) as transfers, asyncio.timeout(_TIMEOUT_S):
        listings = await map_concurrently(lambda url: transfers.get_object_store(url).list_files(url), patterns)
    return {file.path: file.version for files in listings for file in files}
