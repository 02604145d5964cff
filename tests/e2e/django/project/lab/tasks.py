import sys
import threading
from pathlib import Path

from django.db.backends.signals import connection_created
from django.dispatch import receiver
from django.tasks import signals, task

from lab import jobs  # noqa: F401 - the worker finds the tasks of the modules that this one imports
from lab.models import Sample
from tests.support.waiting import wait_until_sync

SIGNAL_NAMES = {signals.task_enqueued: "enqueued", signals.task_started: "started", signals.task_finished: "finished"}
connections = set()


class SampleError(Exception):
    pass


@receiver([*SIGNAL_NAMES])
def record_signal(signal, sender, task_result, **kwargs):
    with Path(f"{task_result.id}.signals").open("a") as file:
        file.write(f"{SIGNAL_NAMES[signal]} {sender.__name__} {task_result.status}\n")


@receiver([signals.task_started, signals.task_finished])
def fail_in_receiver(**kwargs):
    raise RuntimeError("a receiver has a mistake")


@receiver(connection_created)
def record_connection(connection, **kwargs):
    connections.add(connection)


def plain_function():
    Path("plain.ran").touch()


@task
def echo(*args, **kwargs):
    return args, kwargs


@task
def shorten(text):
    return text[:50_000]


@task
def fail():
    raise SampleError("the tube is empty")


@task
def leave():
    sys.exit(3)


@task
def return_a_set():
    return {1}


@task
def wait_for(name):
    wait_until_sync(Path(name).exists)


@task
async def create_sample(name):
    return (await Sample.objects.acreate(name=name)).pk


@task
def read_sample(pk):
    return Sample.objects.get(pk=pk).name


@task
def count_connections():
    """Return whether this process has connected to the database, and how many connections are still open."""
    return bool(connections), sum(one.connection is not None for one in connections)


@task(takes_context=True)
def describe(context, word):
    return context.task_result.id, context.attempt, context.task_result.status, word


@task(takes_context=True)
def hang_once(context):
    if context.attempt == 1:
        Path("hanging").touch()
        threading.Event().wait()
    return context.attempt


@task
def log_in(user, password):
    sys.stdout.write(f"logging in with {password}\n")
    raise SampleError(f"{password} has {len(password)} characters")


@task(retries={"count": 2, "delay": 0, "on": [SampleError]}, takes_context=True)
def fail_until(context, attempt, error="SampleError"):
    if context.attempt < attempt:
        raise {"SampleError": SampleError, "KeyError": KeyError}[error]("not yet")
    return context.attempt


@task(timeout=0.3)
def hang():
    threading.Event().wait()


@task(soft_timeout=0.2)
def hang_softly():
    threading.Event().wait()


@task
def read_file(name):
    return Path(name).read_text()
