"""Runs one Django Task in a worker, with the signals and the handling of connections that Django expects."""

from __future__ import annotations

import json
import os
import socket
import sys
import traceback
from functools import cache
from typing import Any

from django.db import close_old_connections, reset_queries
from django.tasks import TaskContext, TaskResult, TaskResultStatus
from django.tasks.base import TaskError
from django.tasks.signals import task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json

import warrener
from warrener.client.sync_client import get_shared_client
from warrener.sdk.decorators import TaskFunction
from warrener.sdk.redaction import SecretRedactor
from warrener.sdk.values.secret_arguments import ArgumentSecrets
from warrener_plugins.django.arguments import HiddenArguments, decode_arguments
from warrener_plugins.django.attempts import copy_attempts
from warrener_plugins.django.messages import TaskMessage, set_return_value, update_result

MAX_TRACEBACK_BYTES = 20_000
"""How much of the end of a traceback a result keeps. The log of the call has all of it."""


class DjangoTaskError(Exception):
    """Carries the failure of a Task as text, so that a process can read it without the exception's class.

    Its arguments are a summary, the path of the exception's class, and the traceback.
    """

    def __str__(self) -> str:
        return str(self.args[0])

    def to_task_error(self) -> TaskError:
        """Return the entry for `TaskResult.errors`."""
        _, path, text = self.args
        return TaskError(exception_class_path=path, traceback=text)


@cache
def create_queue_function(queue: str) -> TaskFunction[..., Any]:
    """Return the function that the worker of a queue offers.

    With `once`, the worker claims each attempt before it starts, so that a result's status and times are exact.
    """
    function: TaskFunction[..., Any] = warrener.task(worker=queue, once=True)(run_django_task)
    vars(function)["has_inline_arguments"] = True  # Any process reads them from the parameters of the run.
    return function


def run_django_task(message: str, arguments: str, hidden: HiddenArguments = ()) -> Any:
    """Run the Task of a `TaskMessage`, and return its value. Raise `DjangoTaskError` if it fails.

    An async Task also runs from this thread. Django then executes its queries here, where its connections are closed.
    """
    reset_queries()
    close_old_connections()
    try:
        args, kwargs = decode_arguments(arguments, hidden)
        return _run(TaskMessage.model_validate_json(message).build_result(warrener.current_run().id, args, kwargs))
    except BaseException as error:  # noqa: BLE001 - even `sys.exit` only fails its own Task
        traceback.print_exception(error, file=sys.stderr)
        entry = describe_error(error)
        summary = "".join(traceback.format_exception_only(error)).strip()[:1_000]
    finally:
        close_old_connections()
    secrets = ArgumentSecrets("")
    secrets.check_named(None, hidden)
    redact = SecretRedactor(secrets.masks).redact_message
    # Outside the handler, the original exception is not its context, and so is not pickled with all its attributes.
    raise DjangoTaskError(redact(summary), entry.exception_class_path, redact(entry.traceback))


def describe_error(error: BaseException) -> TaskError:
    """Return the entry of an exception for `TaskResult.errors`."""
    text = "".join(traceback.format_exception(error)).encode(errors="replace")
    return TaskError(
        exception_class_path=f"{type(error).__module__}.{type(error).__qualname__}",
        traceback=text[-MAX_TRACEBACK_BYTES:].decode(errors="ignore"),
    )


def _run(result: TaskResult) -> Any:
    task = result.task
    sender = type(task.get_backend())
    _mark_running(result)
    # A receiver that raises is logged, and does not change the outcome of the Task.
    task_started.send_robust(sender, task_result=result)
    context = [TaskContext(task_result=result)] if task.takes_context else []
    try:
        value = json.loads(json.dumps(normalize_json(task.call(*context, *result.args, **result.kwargs))))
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
    if result.task.takes_context:  # Only the gateway knows the earlier attempts. Other Tasks run without it.
        copy_attempts(get_shared_client().get_task(result.id, run_django_task.__name__), result)
