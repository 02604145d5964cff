"""`WarrenerBackend`, which stores Django's Tasks as calls, and reads their results."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import InvalidTaskBackend, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.utils import timezone

from warrener.client.sync_client import Call, get_shared_client
from warrener.core.errors import NotFoundError, TaskFailedError
from warrener.formats.names import NAME_RULE
from warrener.model.ids import is_valid_name
from warrener.model.task_states import TaskState
from warrener.scheduling.ordering import DEFAULT_PRIORITY
from warrener_plugins.django.arguments import decode_arguments, encode_arguments
from warrener_plugins.django.attempts import convert_time, copy_attempts
from warrener_plugins.django.messages import TaskMessage, set_return_value, update_result
from warrener_plugins.django.runner import DjangoTaskError, create_queue_function, describe_error, run_django_task

_WAITING_STATES = (TaskState.WAITING, TaskState.READY, TaskState.DISPATCHED)


class WarrenerBackend(BaseTaskBackend):
    """The `BACKEND` for Django's setting `TASKS`. It uses the same server as the `warrener` commands.

    The inherited `aenqueue` and `aget_result` call the blocking methods in a thread.

    Raises:
        InvalidTaskBackend: If `QUEUES` is empty or has a name that no worker can have, or if there are `OPTIONS`.
    """

    supports_async_task = True
    supports_defer = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        where = f"TASKS[{alias!r}]"
        if not self.queues or isinstance(params.get("QUEUES"), str):
            raise InvalidTaskBackend(f"{where}['QUEUES'] must list every queue, because each one is a worker")
        for queue in self.queues:
            if not is_valid_name(queue):
                raise InvalidTaskBackend(f"{where}['QUEUES'] has {queue!r}, which cannot name a worker: {NAME_RULE}")
        if self.options:
            raise InvalidTaskBackend(f"{where} takes no OPTIONS; choose the server with the variable WARRENER_GATEWAY")

    def enqueue(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskResult:
        """Store a call of a Task, and return its result, which is `READY`.

        Raises:
            InvalidTask: If the Task has invalid options, or if a worker could not import it.
            TypeError: If an argument is not JSON.
            ValueError: If the arguments are too large.
            GatewayUnavailableError: If the gateway is unreachable.
        """
        self.validate_task(task)
        message = TaskMessage.create(task)
        arguments, hidden = encode_arguments(task, args, kwargs)
        call = get_shared_client().submit_call(
            create_queue_function(task.queue_name),
            (message.model_dump_json(), arguments),
            {"hidden": hidden} if hidden else {},
            task={"priority": convert_priority(task.priority), "delay": _compute_delay_s(task.run_after)},
        )
        result = message.build_result(call.id, *decode_arguments(arguments, hidden))
        task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        """Return the current result of a Task that any process has enqueued.

        Raises:
            TaskResultDoesNotExist: If no Task has this ID, or if its run has been deleted.
            InvalidTask: If the project no longer has the Task or its queue.
            GatewayUnavailableError: If the gateway is unreachable.
        """
        try:
            return _load_result(str(result_id))
        except NotFoundError as error:
            raise TaskResultDoesNotExist(f"there is no Task with this ID: {error}") from error


def convert_priority(priority: int) -> int:
    """Map Django's -100 to 100 on Warrener's 0 to 9. Only Django's default becomes Warrener's default."""
    if priority >= 0:
        return DEFAULT_PRIORITY + math.ceil(priority / 20)
    return DEFAULT_PRIORITY - math.ceil(-priority / 25)


def _compute_delay_s(run_after: datetime | None) -> float | None:
    if run_after is None:
        return None
    if timezone.is_naive(run_after):
        run_after = timezone.make_aware(run_after, timezone.get_default_timezone())
    delay_ms = math.ceil((run_after - datetime.now(UTC)).total_seconds() * 1000)
    return delay_ms / 1000 if delay_ms > 0 else None


def _load_result(call_id: str) -> TaskResult:
    client = get_shared_client()
    call = client.get_call(call_id)
    run = client.get_status(call.id)
    match run.params["args"]:
        case {"message": str(message), "arguments": str(arguments)} if run.workflow.endswith(run_django_task.__name__):
            result = TaskMessage.model_validate_json(message).build_result(call.id, *decode_arguments(arguments))
        case _:
            raise NotFoundError(f"{call.id} is a call of {run.workflow}")
    if run.tasks:  # A run has no task until a scheduler has planned it.
        detail = client.get_task(call.id, run_django_task.__name__)
        copy_attempts(detail, result)
        if result.attempts and detail.state not in _WAITING_STATES:
            update_result(result, status=TaskResultStatus.RUNNING)
    if run.is_finished:
        update_result(result, finished_at=convert_time(run.finished_at))
        _copy_outcome(call, result)
    return result


def _copy_outcome(call: Call, result: TaskResult) -> None:
    try:
        set_return_value(result, call.result())
    except TaskFailedError as failure:
        cause = failure.__cause__
        # The Task has raised nothing if it was cancelled, or lost with its workers.
        error = cause.to_task_error() if isinstance(cause, DjangoTaskError) else describe_error(failure)
        update_result(result, status=TaskResultStatus.FAILED, errors=[error])
