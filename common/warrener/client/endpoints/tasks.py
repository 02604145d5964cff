"""The client methods that read runs of any size, as pages of tasks or as counts by group."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence

from warrener.api.tasks import TaskGroupPage, TaskPage
from warrener.client import requests, responses
from warrener.client.requests import HttpRequest
from warrener.core.json_utils import Json


class TaskListApi(ABC):
    """The methods of `Client` that read the tasks of a large run."""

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
        """Return a page of a run's tasks, including map items.

        Args:
            run: The ID of the run.
            group: List only the tasks of this group, or the items of this map.
            state: The task states to list. The default is all states.
            after: The `next` value of the previous page.
            since: The `changed` value of an earlier first page, to list only the tasks that have changed since.
            limit: The maximum number of tasks.

        Raises:
            ConflictError: If `since` is no longer valid, so that all tasks must be read again.
        """
        request = requests.build_list_tasks(run, group=group, state=state, after=after, since=since, limit=limit)
        return responses.parse_view(TaskPage, self._send(request))

    def list_groups(self, run: str) -> TaskGroupPage:
        """Count a run's tasks by group and state. The items of a map form a group with the map's name."""
        return responses.parse_view(
            TaskGroupPage, self._send(HttpRequest("GET", requests.build_path("runs", run, "groups")))
        )


class AsyncTaskListApi(ABC):
    """The methods of `AsyncClient` that read the tasks of a large run."""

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
        """Return a page of a run's tasks, including map items.

        Args:
            run: The ID of the run.
            group: List only the tasks of this group, or the items of this map.
            state: The task states to list. The default is all states.
            after: The `next` value of the previous page.
            since: The `changed` value of an earlier first page, to list only the tasks that have changed since.
            limit: The maximum number of tasks.

        Raises:
            ConflictError: If `since` is no longer valid, so that all tasks must be read again.
        """
        request = requests.build_list_tasks(run, group=group, state=state, after=after, since=since, limit=limit)
        return responses.parse_view(TaskPage, await self._send(request))

    async def list_groups(self, run: str) -> TaskGroupPage:
        """Count a run's tasks by group and state. The items of a map form a group with the map's name."""
        return responses.parse_view(
            TaskGroupPage, await self._send(HttpRequest("GET", requests.build_path("runs", run, "groups")))
        )
