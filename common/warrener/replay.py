"""The `replay` app, whose only function sleeps. It is a lightweight substitute for work of a known duration.

    warrener up --app warrener.replay --slots 32        # on one machine
    warrener serve app warrener.replay                  # in a fleet

`warrener workflows import` generates workflows that call this app.
"""

from __future__ import annotations

import asyncio

from warrener.sdk.decorators import task

APP = "replay"


@task(worker=APP)
async def wait(seconds: float) -> None:
    """Occupy a slot for the given number of seconds without doing any work."""
    await asyncio.sleep(seconds)
