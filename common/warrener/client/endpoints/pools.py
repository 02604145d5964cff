"""Client methods for worker pools. All of them require an administrator."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal
from urllib.parse import quote

from warrener import api
from warrener.client.endpoints.base import ClientApiBase
from warrener.core.json_utils import Json


class PoolApi(ClientApiBase):
    """The methods that manage worker pools."""

    async def list_pools(self) -> list[api.pools.WorkerPoolView]:
        """List all worker pools, including `default` and the revoked ones."""
        return await self._get(list[api.pools.WorkerPoolView], "/pools")

    async def add_pool(
        self, name: str, projects: Sequence[str] | Literal["all"], *, requires_containers: bool = False
    ) -> api.pools.WorkerPoolChangeResponse:
        """Create a worker pool, or replace a revoked one. Its broker user, `users[0]`, must be created separately.

        Args:
            name: The pool's name.
            projects: The names of the projects that the pool serves, or `"all"`.
            requires_containers: Whether all jobs of the pool must run in containers.

        Raises:
            ConflictError: If the pool exists and is not revoked.
        """
        body = {
            "name": name,
            "projects": None if projects == "all" else projects,
            "requires_containers": requires_containers,
        }
        return await self._post(api.pools.WorkerPoolChangeResponse, "/pools", body, idempotent=False)

    async def update_pool(
        self,
        name: str,
        *,
        projects: Sequence[str] | Literal["all"] | None = None,
        requires_containers: bool | None = None,
    ) -> api.pools.WorkerPoolChangeResponse:
        """Change the options of `add_pool` that are not `None`.

        Raises:
            NotFoundError: If there is no such pool.
        """
        body: dict[str, Json] = {"requires_containers": requires_containers}
        if projects is not None:
            body["projects"] = None if projects == "all" else projects
        return await self._post(api.pools.WorkerPoolChangeResponse, _format_path(name, "update"), body)

    async def rotate_pool(self, name: str, *, finish: bool = False) -> api.pools.WorkerPoolChangeResponse:
        """Give a pool another broker user, or with `finish`, stop accepting all but the newest one.

        Raises:
            NotFoundError: If there is no such pool.
            ConflictError: If the pool is revoked.
        """
        return await self._post(
            api.pools.WorkerPoolChangeResponse, _format_path(name, "rotate"), {"finish": finish}, idempotent=False
        )

    async def revoke_pool(self, name: str) -> api.pools.WorkerPoolChangeResponse:
        """Stop sending work to a pool, and ignore its messages.

        Raises:
            NotFoundError: If there is no such pool.
        """
        return await self._post(api.pools.WorkerPoolChangeResponse, _format_path(name, "revoke"))


def _format_path(name: str, action: str) -> str:
    return f"/pools/{quote(name, safe='')}/{action}"
