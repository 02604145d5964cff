"""Client methods for worker pools. All of them require an administrator."""

from __future__ import annotations

from warrener import api
from warrener.client.endpoints.base import ClientApiBase
from warrener.client.requests import build_path


class PoolApi(ClientApiBase):
    """The methods that manage worker pools."""

    async def list_pools(self) -> list[api.pools.WorkerPoolView]:
        """List all worker pools, including `default` and the revoked ones."""
        return await self._get(list[api.pools.WorkerPoolView], "/pools")

    async def rotate_pool(self, name: str, *, finish: bool = False) -> api.pools.WorkerPoolChangeResponse:
        """Give a pool another broker user, or with `finish`, stop accepting all but the newest one.

        Raises:
            NotFoundError: If there is no such pool.
            ConflictError: If `finish` is given for a revoked pool. Without it, the pool becomes active again.
        """
        return await self._post(
            api.pools.WorkerPoolChangeResponse,
            build_path("pools", name, "rotate"),
            {"finish": finish},
            idempotent=False,
        )

    async def revoke_pool(self, name: str) -> api.pools.WorkerPoolChangeResponse:
        """Stop sending work to a pool, and ignore its messages.

        Raises:
            NotFoundError: If there is no such pool.
        """
        return await self._post(api.pools.WorkerPoolChangeResponse, build_path("pools", name, "revoke"))
