"""Runs one Django Task in a worker, with the signals that Django expects."""

from __future__ import annotations

import json
import os
import socket
import sys
import traceback
from collections.abc import Sequence
from inspect import iscoroutinefunction
from typing import Any

from django.tasks import TaskContext, TaskResult, TaskResultStatus
from django.tasks.base import TaskError
from django.tasks.signals import task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json

import warrener
from warrener.client.sync_client import get_shared_client
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.formats.durations import parse_duration
from warrener.sdk.call_hooks import CallInfo, surround_call
from warrener.sdk.decorators import TaskFunction
from warrener.sdk.exceptions import list_class_names
from warrener.sdk.redaction import SecretRedactor
from warrener.sdk.values.secret_arguments import ArgumentSecrets
from warrener_plugins.django.arguments import HiddenArguments, decode_arguments
from warrener_plugins.django.attempts import copy_attempts
from warrener_plugins.django.messages import TaskMessage, UnknownTaskError, set_return_value, update_result
from warrener_plugins.django.tasks import get_options

MAX_TRACEBACK_BYTES = 20_000
"""How much of the end of a traceback a result keeps. The log of the call has all of it."""


class DjangoTaskError(Exception):
    """Carries the failure of a Task as text, so that a process can read it without the exception's class.

    Its arguments are a summary, the path of the exception's class, and the traceback.

    Attributes:
        wrapped_classes: The names of that class and of its bases, which `retries` may list.
    """

    wrapped_classes: Sequence[str] = ()

    def __str__(self) -> str:
        return str(self.args[0])

    def to_task_error(self) -> TaskError:
        """Return the entry for `TaskResult.errors`."""
        _, path, text = self.args
        return TaskError(exception_class_path=path, traceback=text)


def create_queue_function(queue: str) -> TaskFunction[..., Any]:
    """Return the function that the worker of a queue offers."""
    function: TaskFunction[..., Any] = warrener.task(worker=queue)(run_django_task)
    return function


def run_django_task(message: str, arguments: str, hidden: HiddenArguments = ()) -> Any:
    """Run the Task of a `TaskMessage`, and return its value. Raise `DjangoTaskError` if it fails.

    An async Task also runs from this thread. Django then executes its queries here, where its connections are closed.
    """
    try:
        args, kwargs = decode_arguments(arguments, hidden)
        result = TaskMessage.model_validate_json(message).build_result(warrener.current_run().id, args, kwargs)
    except UnknownTaskError as error:
        raise TaskFailedError(FailureCause.UNKNOWN_FUNCTION, str(error)) from None
    except BaseException as error:  # noqa: BLE001 - an import can raise anything
        failure = _convert_error(error, hidden)
    else:
        try:
            return run_task(result, is_stored=True)
        except BaseException as error:  # noqa: BLE001 - even `sys.exit` only fails its own Task
            failure = _convert_error(error, hidden)
    # Outside the handler, the original exception is not its context, and so is not pickled with all its attributes.
    raise failure


vars(run_django_task)["is_dispatcher"] = True  # See `warrener.client.remote_function.is_dispatcher`.


def _convert_error(error: BaseException, hidden: HiddenArguments) -> DjangoTaskError:
    traceback.print_exception(error, file=sys.stderr)
    entry = describe_error(error)
    summary = "".join(traceback.format_exception_only(error)).strip()[:1_000]
    secrets = ArgumentSecrets("")
    secrets.check_named(None, hidden)
    redact = SecretRedactor(secrets.masks).redact_message
    converted = DjangoTaskError(redact(summary), entry.exception_class_path, redact(entry.traceback))
    converted.wrapped_classes = list_class_names(type(error))
    return converted


def describe_error(error: BaseException) -> TaskError:
    """Return the entry of an exception for `TaskResult.errors`."""
    text = "".join(traceback.format_exception(error)).encode(errors="replace")
    return TaskError(
        exception_class_path=f"{type(error).__module__}.{type(error).__qualname__}",
        traceback=text[-MAX_TRACEBACK_BYTES:].decode(errors="ignore"),
    )


def run_task(result: TaskResult, *, is_stored: bool) -> Any:
    """Run the Task of a result, update that, and return its value. `is_stored` is false in the eager mode."""
    task = result.task
    sender = type(task.get_backend())
    _mark_running(result)
    if is_stored and task.takes_context:  # Only the gateway knows the earlier attempts. Other Tasks run without it.
        client = get_shared_client()
        status = client.get_call(result.id).status()
        copy_attempts(client.get_task(status.id, status.tasks[0].name), result)
    # A receiver that raises is logged, and does not change the outcome of the Task.
    task_started.send_robust(sender, task_result=result)
    context = [TaskContext(task_result=result)] if task.takes_context else []
    soft_timeout = get_options(task).get("soft_timeout") if is_stored and not iscoroutinefunction(task.func) else None
    soft_timeout_s = None if soft_timeout is None else parse_duration(soft_timeout).total_seconds()
    try:
        with surround_call(CallInfo(task.func, result.id, [*context, *result.args], result.kwargs), soft_timeout_s):
            value = task.call(*context, *result.args, **result.kwargs)
        value = json.loads(json.dumps(normalize_json(value)))
    except BaseException as error:
        update_result(
            result, status=TaskResultStatus.FAILED, errors=[describe_error(error)], finished_at=timezone.now()
        )
        task_finished.send_robust(sender, task_result=result)  # Django's receiver logs the active exception.
        raise
    set_return_value(result, value)
    update_result(result, finished_at=timezone.now())
    task_finished.send_robust(sender, task_result=result)
    return value


def _mark_running(result: TaskResult) -> None:
    now = timezone.now()
    worker = f"{socket.gethostname()}:{os.getpid()}"
    update_result(result, status=TaskResultStatus.RUNNING, started_at=now, last_attempted_at=now, worker_ids=[worker])
