"""Checks before a run that the bucket for its results exists."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor

from warrener.config.config_file import load_configuration
from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError, WarrenerError
from warrener.files.transfers.registry import TransferRegistry

_TIMEOUT_S = 30.0


def check_publish_bucket(url: str) -> None:
    """Raise `InvalidRequestError` if this host can tell that the bucket of a directory does not exist."""
    pool = ThreadPoolExecutor(1)  # A notebook already has an event loop in this thread.
    try:
        settings = load_configuration().read_settings(Settings)
        if not settings.gateway_url.startswith("unix:"):  # Its workers may use another server for the same URLs.
            return
        problem = pool.submit(asyncio.run, _explain_missing_bucket(settings, url)).result(_TIMEOUT_S)
    except (WarrenerError, TimeoutError):
        return
    finally:
        pool.shutdown(wait=False)
    if problem:
        raise InvalidRequestError(f"cannot publish to {url}: {problem}")


async def _explain_missing_bucket(settings: Settings, url: str) -> str | None:
    async with TransferRegistry(settings) as transfers, asyncio.timeout(_TIMEOUT_S):
        return await transfers.get_object_store(url).explain_missing_bucket(f"{url.rstrip('/')}/")
