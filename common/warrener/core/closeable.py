"""Objects with connections are closed at the end of `async with`."""

from __future__ import annotations

from typing import Protocol, Self


class AsyncCloseable(Protocol):
    """An object for `async with`; it connects at its first use."""

    async def close(self) -> None:
        """Close the connections. Closing twice does nothing."""
        ...

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
