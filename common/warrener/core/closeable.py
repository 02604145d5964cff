"""A protocol for objects whose connections are closed at the end of an `async with` block."""

from __future__ import annotations

from typing import Protocol, Self


class AsyncCloseable(Protocol):
    """An async context manager that connects on first use and closes its connections on exit."""

    async def close(self) -> None:
        """Close all connections. Calling this method again has no effect."""
        ...

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
