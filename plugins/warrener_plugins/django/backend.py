"""`WarrenerBackend`, which stores Django's Tasks as calls, and reads their results."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from datetime import datetime
from inspect import iscoroutinefunction
from typing import Any

from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.utils import timezone

from warrener.client.eager_calls import EagerCall, get_eager_mode, is_eager
from warrener.client.sync_client import Call, get_shared_client
from warrener.core.errors import NotFoundError, TaskFailedError
from warrener.formats.durations import parse_duration
from warrener.formats.names import NAME_RULE
from warrener.model.ids import is_valid_name, sanitize_name
from warrener.model.task_states import TaskState
from warrener.scheduling.ordering import DEFAULT_PRIORITY
from warrener.sdk.decorators import TaskFunction
from warrener_plugins.django.arguments import decode_arguments, encode_arguments
from warrener_plugins.django.attempts import convert_time, copy_attempts
from warrener_plugins.django.messages import TaskMessage, set_return_value, update_result
from warrener_plugins.django.runner import (
    DjangoTaskError,
    create_queue_function,
    describe_error,
    run_task,
)
from warrener_plugins.django.tasks import OPTION_NAMES, WarrenerTask, get_options

_WAITING_STATES = (TaskState.WAITING, TaskState.READY, TaskState.DISPATCHED)
_MAX_NAME_CHARS = 48
_functions: dict[tuple[str, str], TaskFunction[..., Any]] = {}


class WarrenerBackend(BaseTaskBackend):
    """The `BACKEND` for Django's setting `TASKS`. It uses the same server as the `warrener` commands.

    The inherited `aenqueue` and `aget_result` call the blocking methods in a thread.

    Raises:
        InvalidTaskBackend: If `QUEUES` is empty or has a name that no worker can have, or if an option is unknown.
    """

    task_class = WarrenerTask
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
        if not isinstance(self.options, Mapping):
            raise InvalidTaskBackend(f"{where}['OPTIONS'] must be a dictionary, such as {{'timeout': '1h'}}")
        for name in sorted(self.options.keys() - {*OPTION_NAMES}):
            raise InvalidTaskBackend(
                f"{where}['OPTIONS'] has {name!r}, but takes only defaults for {', '.join(OPTION_NAMES)}; choose the "
                "server with the variable WARRENER_GATEWAY"
            )

    def validate_task(self, task: Task) -> None:
        """Raise `InvalidTask` if this backend cannot run a Task."""
        super().validate_task(task)
        if getattr(task, "soft_timeout", None) is not None and iscoroutinefunction(task.func):
            raise InvalidTask(f"{task.name} is async, so it cannot have a soft_timeout; use asyncio.timeout in it")
        try:
            if (soft_timeout := get_options(task).get("soft_timeout")) is not None:
                parse_duration(soft_timeout)
        except ValueError as error:
            raise InvalidTask(f"{task.name}: soft_timeout: {error}") from None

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
        values = decode_arguments(arguments, hidden)
        if is_eager():
            return self._run_eagerly(message.build_result(EagerCall(task.module_path).id, *values))
        function = _create_task_function(task)
        if task.run_after is not None:
            function = function.options(delay=_make_aware(task.run_after))
        call = get_shared_client().submit_call(
            function, (message.model_dump_json(), arguments), {"hidden": hidden} if hidden else {}
        )
        result = message.build_result(call.id, *values)
        task_enqueued.send(type(self), task_result=result)
        return result

    def _run_eagerly(self, result: TaskResult) -> TaskResult:
        task_enqueued.send(type(self), task_result=result)
        get_eager_mode().django_results[result.id] = result
        try:
            run_task(result, is_stored=False)
        except Exception:
            if get_eager_mode().propagate:
                raise
        return result

    def get_result(self, result_id: str) -> TaskResult:
        """Return the current result of a Task that any process has enqueued.

        Raises:
            TaskResultDoesNotExist: If no Task has this ID, or if its run has been deleted.
            InvalidTask: If the project no longer has the Task or its queue.
            GatewayUnavailableError: If the gateway is unreachable.
        """
        if is_eager() and result_id in get_eager_mode().django_results:
            return get_eager_mode().django_results[result_id]
        try:
            return _load_result(str(result_id))
        except NotFoundError as error:
            raise TaskResultDoesNotExist(f"there is no Task with this ID: {error}") from error


def convert_priority(priority: int) -> int:
    """Map Django's -100 to 100 on Warrener's 0 to 9. Only Django's default becomes Warrener's default."""
    if priority >= 0:
        return DEFAULT_PRIORITY + math.ceil(priority / 20)
    return DEFAULT_PRIORITY - math.ceil(-priority / 25)


def _create_task_function(task: Task) -> TaskFunction[..., Any]:
    """Return the function of a Task's queue, with the name and the options of that Task."""
    options = get_options(task)
    options.pop("soft_timeout", None)  # The worker reads it from its own code.
    name = sanitize_name(task.module_path.replace(".tasks.", ".")[-_MAX_NAME_CHARS:], "task")
    options |= {"name": name, "priority": convert_priority(task.priority)}
    # A context must count the attempt that is starting, so the worker has to claim that first.
    options["once"] = task.takes_context or options.get("on_lost", "retry") != "retry" or None
    key = task.queue_name, repr(options)
    if key not in _functions:  # The client keeps the definition of each function.
        _functions[key] = create_queue_function(task.queue_name).options(**options)
    return _functions[key]


def _make_aware(time: datetime) -> datetime:
    aware: datetime = timezone.make_aware(time, timezone.get_default_timezone()) if timezone.is_naive(time) else time
    return aware


def _load_result(call_id: str) -> TaskResult:
    client = get_shared_client()
    call = client.get_call(call_id)
    run = call.status()
    try:
        message = TaskMessage.model_validate_json(run.params["args"]["message"])
        values = decode_arguments(run.params["args"]["arguments"])
    except (LookupError, TypeError, ValueError):
        raise NotFoundError(f"{call.id} is a call of {run.workflow}") from None
    result = message.build_result(call.id, *values)
    if run.tasks:  # A run has no task until a scheduler has planned it.
        detail = client.get_task(run.id, run.tasks[0].name)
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
