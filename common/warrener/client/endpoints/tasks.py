"""The methods of both clients that read a run of any size: pages of its tasks, and counts by group."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence

from warrener.api.tasks import TaskGroupPage, TaskPage
from warrener.client import requests, responses
from warrener.client.requests import HttpRequest
from warrener.core.json_utils import Json


class TaskListApi(ABC):
    """The questions of `Client` about the tasks of a large run."""

    @abstractmethod
    def _send(self, request: HttpRequest) -> Json: ...

    def list_tasks(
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
        request = requests.build_list_tasks(run, group=group, state=state, after=after, since=since, limit=limit)
        return responses.parse_view(TaskPage, self._send(request))

    def list_groups(self, run: str) -> TaskGroupPage:
        """Count the tasks of a run by group and state; the items of a map are a group with its name."""
        return responses.parse_view(
            TaskGroupPage, self._send(HttpRequest("GET", requests.build_path("runs", run, "groups")))
        )


class AsyncTaskListApi(ABC):
    """The questions of `AsyncClient` about the tasks of a large run."""

    @abstractmethod
    async def _send(self, request: HttpRequest) -> Json: ...

    async def list_tasks(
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
        request = requests.build_list_tasks(run, group=group, state=state, after=after, since=since, limit=limit)
        return responses.parse_view(TaskPage, await self._send(request))

    async def list_groups(self, run: str) -> TaskGroupPage:
        """Count the tasks of a run by group and state; the items of a map are a group with its name."""
        return responses.parse_view(
            TaskGroupPage, await self._send(HttpRequest("GET", requests.build_path("runs", run, "groups")))
        )
