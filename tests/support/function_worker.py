"""Calls the functions of an app through the executor of its worker, without a broker or a scheduler."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, chdir
from pathlib import Path
from typing import Any

from tests.support.worker_harness import FakeScheduler
from warrener.fs.site_layout import SiteLayout
from warrener.model.ids import InstanceId
from warrener.model.task_kinds import TaskKind
from warrener.worker.executor import AssignedAttempt
from warrener.worker.functions.worker import FunctionCallExecutor, Worker, load_apps


def load_app(directory: Path, source: str) -> Worker:
    """Write the module `served_app` into a directory, and return its only worker, whose first process is running."""
    (directory / "served_app.py").write_text(source)
    with chdir(directory):
        (worker,) = load_apps(["served_app"])
    return worker


class AppCaller:
    """Makes calls on a worker.

    Attributes:
        last: The latest assignment.
        printed: The stream and the text of everything that it has logged.
    """

    def __init__(self, worker: Worker) -> None:
        self.worker = worker
        self.executor = FunctionCallExecutor(worker)

    def assign(self, function: str, args: Any, *, body: dict[str, Any] | None = None, **fields: Any) -> AssignedAttempt:
        """Return an assignment. `body` has further fields of its spec, and `fields` are those of its dispatch."""
        name = function if "." in function else f"{self.worker.app}.{function}"
        spec = {"function": name, "args": args, **(body or {})}
        dispatch = FakeScheduler().make_dispatch(kind=TaskKind.CALL, body=spec, **fields)
        printed = self.printed = list[tuple[str, str]]()

        def log(stream: str, text: str, _missing_bytes: int = 0, /) -> None:
            printed.append((stream, text))

        self.last = AssignedAttempt(dispatch, SiteLayout("s", Path()), "0" * 32, InstanceId("b"), None, log)
        return self.last

    async def __call__(self, function: str, /, **args: Any) -> Any:
        return await self.executor.execute(self.assign(function, args))

    def read(self, stream: str) -> str:
        """Return what the latest call has written to a stream."""
        return "".join(text for name, text in self.printed if name == stream)


@asynccontextmanager
async def serve_app(directory: Path, source: str) -> AsyncIterator[AppCaller]:
    """Start the worker of a module, and end all of its processes afterwards."""
    worker = load_app(directory, source)
    async with worker.code:
        yield AppCaller(worker)
