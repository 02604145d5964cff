"""What a call carries from the process that enqueues a Django Task to the worker, and how both find that Task."""

from __future__ import annotations

from datetime import datetime
from importlib import import_module
from typing import Any, Self

from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.exceptions import InvalidTask
from django.utils import timezone
from pydantic import BaseModel, ConfigDict

from warrener_plugins.django.site import is_in_site


class UnknownTaskError(InvalidTask):
    """The code of this process has nothing of a Task's name. A later release may have it."""


class TaskMessage(BaseModel):
    """An enqueued Task without its arguments. Stored calls outlive an upgrade, so a new field needs a default."""

    model_config = ConfigDict(frozen=True)

    path: str
    backend: str
    queue_name: str
    priority: int
    run_after: datetime | None
    enqueued_at: datetime

    @classmethod
    def create(cls, task: Task) -> Self:
        """Describe a Task that is being enqueued, or raise `InvalidTask` if a worker could not find it."""
        if find_task(task.module_path).func is not task.func:
            raise InvalidTask(f"{task.module_path} is the name of another Task; give each function its own name")
        return cls(
            path=task.module_path,
            backend=task.backend,
            queue_name=task.queue_name,
            priority=task.priority,
            run_after=task.run_after,
            enqueued_at=timezone.now(),
        )

    def load_task(self) -> Task:
        """Return the Task with the options that it was enqueued with, or raise `InvalidTask`."""
        return find_task(self.path).using(
            backend=self.backend, queue_name=self.queue_name, priority=self.priority, run_after=self.run_after
        )

    def build_result(self, call_id: str, args: list[Any], kwargs: dict[str, Any]) -> TaskResult:
        """Return the result of the Task before it has started."""
        return TaskResult(
            task=self.load_task(),
            id=call_id,
            status=TaskResultStatus.READY,
            enqueued_at=self.enqueued_at,
            started_at=None,
            last_attempted_at=None,
            finished_at=None,
            args=args,
            kwargs=kwargs,
            backend=self.backend,
            errors=[],
            worker_ids=[],
        )


def update_result(result: TaskResult, **fields: Any) -> None:
    """Set fields of a result. It is a frozen dataclass, which Django's own backends change in the same way."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def set_return_value(result: TaskResult, value: Any) -> None:
    """Mark a result as successful. Django gives backends no public way to set its value."""
    update_result(result, status=TaskResultStatus.SUCCESSFUL, _return_value=value)


def find_task(path: str) -> Task:
    """Return the Task that has a dotted path.

    The path comes from a message, and importing a module runs it. Only the modules of the Django project are
    therefore imported.

    Raises:
        InvalidTask: If the module is outside the project, or has no Task of that name.
    """
    module, _, name = path.rpartition(".")
    if not is_in_site(module):
        raise InvalidTask(
            f"{path} is neither in an installed app nor in the package of the settings, so no worker imports it; "
            "move the Task, or add its package to INSTALLED_APPS"
        )
    try:
        found = getattr(import_module(module), name, None)
    except ModuleNotFoundError as error:
        if not f"{module}.".startswith(f"{error.name}."):
            raise
        found = None
    if found is None:
        raise UnknownTaskError(f"the site has no Task {path}")
    if not isinstance(found, Task):
        raise InvalidTask(f"{path} is not a Django Task; decorate it with django.tasks.task, and restart the worker")
    return found
