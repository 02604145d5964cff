"""The row type for worker pools, and the rules that decide which projects and broker users belong to a pool."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from typing import NamedTuple

from warrener.model.pools import DEFAULT_POOL, format_pool_user


class PoolRow(NamedTuple):
    """A worker pool. Rows are never deleted, so that the name of a broker user is never reused.

    Attributes:
        projects: The projects that the pool serves, or None for all. For the pool `default`, None means the projects
            that no other pool lists.
        user_number: The number of the pool's newest broker user.
        oldest_user_number: The number of the oldest user that is still accepted, which is lower during a rotation.
            The number 0 stands for the user of the services, which the pool `default` accepts at first.
        requires_containers: Whether all jobs of the pool must run in containers.
    """

    name: str
    projects: tuple[str, ...] | None = None
    user_number: int = 1
    oldest_user_number: int = 1
    requires_containers: bool = False
    revoked_at: datetime | None = None

    @property
    def users(self) -> list[str]:
        """The pool's own broker users, newest first."""
        return [format_pool_user(self.name, n) for n in range(self.user_number, self.oldest_user_number - 1, -1) if n]

    @property
    def accepts_service_user(self) -> bool:
        """Whether the pool's workers may use the same broker user as the services."""
        return self.revoked_at is None and self.oldest_user_number == 0


class PoolDirectory:
    """An immutable snapshot of all worker pools. It includes the pool `default`, even if that has no stored row.

    Attributes:
        rows: All pools by name, including the revoked ones.
        active: The sorted names of the pools that are not revoked.
        confined: The names of the pools that require containers.
        depends_on_project: Whether different projects may be served by different pools.
    """

    def __init__(self, rows: Iterable[PoolRow] = ()) -> None:
        self.rows = {DEFAULT_POOL: PoolRow(DEFAULT_POOL, oldest_user_number=0)} | {row.name: row for row in rows}
        self.active = tuple(sorted(name for name, row in self.rows.items() if row.revoked_at is None))
        self.depends_on_project = any(row.projects is not None for row in self.rows.values())
        self.confined = frozenset(name for name, row in self.rows.items() if row.requires_containers)
        self._by_user = {user: name for name in self.active for user in self.rows[name].users}
        self._unrestricted = tuple(name for name in self.active if self.rows[name].projects is None)
        # Revoked pools count here, so that revoking a project's pool does not move its work to the pool `default`.
        listing: dict[str, set[str]] = {}
        for row in self.rows.values():
            for project in row.projects or ():
                listing.setdefault(project, set(self._unrestricted) - {DEFAULT_POOL}).add(row.name)
        self._by_project = {project: tuple(sorted(names & {*self.active})) for project, names in listing.items()}

    def list_serving(self, project: str) -> tuple[str, ...]:
        """Return the sorted names of the pools that may receive a project's work."""
        return self._by_project.get(project, self._unrestricted)

    def filter_accepting(self, pools: tuple[str, ...], *, is_confinable: bool) -> tuple[str, ...]:
        """Return those of some pools that accept a task with this `TaskPolicy.is_confinable`."""
        return pools if is_confinable else tuple(pool for pool in pools if pool not in self.confined)

    def requires_containers(self, project: str) -> bool:
        """Return whether a project has pools, and all of them require containers."""
        pools = self.list_serving(project)
        return bool(pools) and self.confined.issuperset(pools)

    def serves(self, pool: str, project: str) -> bool:
        """Return whether a pool may receive a project's work. A revoked pool serves no project."""
        return pool in self.list_serving(project)

    def get_user_pool(self, user: str | None, own_user: str | None) -> str | None:
        """Return the pool for which a broker user may speak, or None if its messages must be dropped.

        Args:
            user: The `user_id` of a message, which the broker has validated.
            own_user: The broker user of the service that has received the message.
        """
        if user and user == own_user and self.rows[DEFAULT_POOL].accepts_service_user:
            return DEFAULT_POOL
        return self._by_user.get(user or "")
