import os
import signal
import threading
import time
from datetime import date
from functools import wraps
from pathlib import Path

from django.db import connection

from lab.models import Sample
from tests.support.waiting import wait_until_sync
from warrener import Client, ForbiddenError, SoftTimeoutError, around_calls, progress, shell, task, workflow
from warrener.sdk.task_run import find_call_token

grown = []


@around_calls
def record_call(call):
    try:
        yield
    except Exception as error:
        Path(f"{call.id}.hook").write_text(f"{call.function} raised {type(error).__name__}")
        with Path(f"{call.id}.retries").open("a") as file:
            file.write(f"{call.will_retry(error)} {call.arguments}\n")
        raise
    Path(f"{call.id}.hook").write_text(f"{call.function} returned")


@task(worker="default")
def name_of(pk: int) -> str:
    return Sample.objects.get(pk=pk).name


@task(worker="default")
def describe_process(megabytes=0):
    signal.signal(signal.SIGUSR2, signal.SIG_IGN)
    grown.append(b"x" * (megabytes * 2**20))
    return os.getpid()


@task(worker="default")
def find_parent():
    return os.getppid()


@task(worker="default")
def query(*, then_break=False):
    count = Sample.objects.count()
    if then_break:
        connection.connection.close()
    return count


@task(worker="default")
def hang(name):
    progress(0.5, "half way")
    Path(name).touch()
    threading.Event().wait()


@task(worker="default", soft_timeout=0.2)
def clean_up():
    try:
        time.sleep(600)
    except SoftTimeoutError:
        return "cleaned up"


@task(worker="default")
def read(name):
    return Path(name).read_text()


@task(worker="default")
def wait_for_file(name):
    wait_until_sync(Path(name).exists)


@task(worker="default")
def use_gateway(url):
    """Use a TCP port without a token, as in a fleet."""
    with Client(url, token="") as client:
        child = client.get_call(client.submit_call(double, [21]).id)
        try:
            client.create_login_url()
        except ForbiddenError as error:
            return child.id, type(error).__name__, find_call_token()


@task(worker="default")
def double(value):
    return value * 2


@task(worker="mail")
def add(values):
    return sum(values)


@task(worker="default", schedule="0 3 * * *", retries=2)
def nightly(day: date = date(2027, 1, 2)):
    return day.year


def add_owner(function):
    @wraps(function)
    def call(*args, **kwargs):
        return [args, kwargs, function("ada", *args, **kwargs)]

    return call


def load_name(function):
    @wraps(function)
    def call(pk):
        return function(f"sample {pk}")

    return call


@task(worker="default")
@add_owner
def greet(owner, word, end=""):
    return f"{word} {owner}{end}"


@task(worker="default")
@load_name
def label(name):
    return name


@task(worker="default", retries={"count": 1, "delay": 0, "on": [KeyError]})
def look_up(key):
    return {}[key]


@task(worker="default")
def count_samples():
    return Sample.objects.filter(name="none").count()


@task(worker="default")
def measure(text):
    return len(text)


@task(worker="default")
def read_grown():
    return grown[-1:]


@workflow(worker="default")
def uses_state(password: str, *, change: bool) -> list:
    Sample.objects.filter(name="none").first()
    grown.extend([b"changed"] if change else [])
    return [count_samples(), measure(f"pre{password}"), len(read_grown()) < 2, "x" * 20_000]


@task
def without_worker():
    return 1


@workflow(worker="default")
def chord(count: int, day: date = date(2027, 1, 2)) -> list:
    return [add(double.map(range(count))), day.year, Sample._meta.db_table]


@workflow(worker="default")
def large(size: int) -> int:
    text = double("x" * size)
    return len(double(text + "y"))


@workflow(worker="default")
def interrupted(name: str) -> list:
    with Path(f"{name}.pids").open("a") as file:
        file.write(f"{os.getpid()}\n")
    first = describe_process()
    wait_for_file(name)
    return [first, double(1)]


@workflow(worker="default")
def failing(name: str) -> str:
    return f"{double(2)} {read(name)}"


@workflow(worker="default")
def misuse(*, with_command: bool) -> None:
    if with_command:
        shell("true")
    without_worker()
