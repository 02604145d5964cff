"""The methods of both clients that read a run of any size: pages of its tasks, and counts by group."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence

from warrener.api.tasks import GroupPage, TaskPage
from warrener.client import requests, responses
from warrener.client.requests import Ask
from warrener.core.json_utils import Json


class Pages(ABC):
    """The questions of `Client` about the tasks of a large run."""

    @abstractmethod
    def _ask(self, ask: Ask) -> Json: ...

    def tasks(
        self,
        run: str,
        *,
        group: str = "",
        state: Sequence[str] = (),
        after: int | None = None,
        since: str | None = None,
        limit: int = 100,
    ) -> TaskPage:
        """List the tasks of a run, items of maps too; give `next` of the page as `after` for the following one.

        `since`: `changed` of an earlier first page, for the tasks that have changed. Raises Conflict if all tasks have
        to be read anew.
        """
        ask = requests.list_tasks(run, group=group, state=state, after=after, since=since, limit=limit)
        return responses.read(TaskPage, self._ask(ask))

    def groups(self, run: str) -> GroupPage:
        """Count the tasks of a run by group and state; the items of a map are a group with its name."""
        return responses.read(GroupPage, self._ask(Ask("GET", requests.path_of("runs", run, "groups"))))


class AsyncPages(ABC):
    """The questions of `AsyncClient` about the tasks of a large run."""

    @abstractmethod
    async def _ask(self, ask: Ask) -> Json: ...

    async def tasks(
        self,
        run: str,
        *,
        group: str = "",
        state: Sequence[str] = (),
        after: int | None = None,
        since: str | None = None,
        limit: int = 100,
    ) -> TaskPage:
        """List the tasks of a run, items of maps too; give `next` of the page as `after` for the following one.

        `since`: `changed` of an earlier first page, for the tasks that have changed. Raises Conflict if all tasks have
        to be read anew.
        """
        ask = requests.list_tasks(run, group=group, state=state, after=after, since=since, limit=limit)
        return responses.read(TaskPage, await self._ask(ask))

    async def groups(self, run: str) -> GroupPage:
        """Count the tasks of a run by group and state; the items of a map are a group with its name."""
        return responses.read(GroupPage, await self._ask(Ask("GET", requests.path_of("runs", run, "groups"))))
