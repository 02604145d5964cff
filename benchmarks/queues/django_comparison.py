"""The command `scripts/bench django`."""

from __future__ import annotations

import argparse
import asyncio
import json
import secrets
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks.installation import wait_for_gateway
from benchmarks.publishing import CHECKOUT, describe_conditions, read_json_lines
from benchmarks.queues.rounds import ENVIRONMENT, create_vhost_and_database, stop_process_tree
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.process import HOST, ManagedProcess, ServerError, find_free_port
from warrener import AsyncClient

_HELP = """\
Measure the calls per second of a task that reads one row from PostgreSQL through Django's ORM. Four forked web
processes send the calls one by one, and the clock stops when all results are stored. Each result is then checked.
The systems take turns on one private RabbitMQ node and PostgreSQL server, and keep their connections open.
Prints a line of JSON for each system, with the medians of its rounds, and of their ratios to Celery's.

  warrener          `warrener.task`, on a scheduler, a gateway with a token, and `warrener serve django`
  warrener-django   the same, with the decorator of `django.tasks`
  celery            the pool `prefork`, with results in PostgreSQL, `acks_late` and `confirm_publish`"""

_SITE = "benchmarks.queues.django_site"
_CELERY_WORKER = (
    "-m", "celery", "-A", f"{_SITE}.celery_tasks", "worker", "--pool", "prefork", "--prefetch-multiplier", "64",
    "--without-gossip", "--without-mingle", "--loglevel", "WARNING",
)  # fmt: skip
_MIN_CALLS = 100
_ROUND_TIMEOUT_S = 300

_Start = Callable[[str, Sequence[object], Mapping[str, str]], ManagedProcess]

Rounds = Sequence[Mapping[str, float]]
"""What the driver has printed in each round of one system."""


class _Service(NamedTuple):
    """A running Warrener or Celery, with the Python and the environment variables of its web processes."""

    worker: ManagedProcess
    python: str
    env: dict[str, str]


def main(args: Sequence[str]) -> int:
    options = _parse_options(args)
    try:
        rounds = _measure_rounds(options)
    except ServerError as error:
        sys.exit(f"bench: {error}")
    common = {"calls": options.calls, "processes": options.processes, "conditions": describe_conditions()}
    for system in rounds:
        summary = summarize(rounds[system], rounds["celery"])
        print(json.dumps({"bench": "django", "system": system, **summary, **common}))
    return 0


def summarize(rounds: Rounds, celery: Rounds) -> dict[str, object]:
    """Return the median of each metric, and the median of its ratios to Celery's metric in the same round."""
    pairs = list(zip(rounds, celery, strict=True))
    names = list(rounds[0])
    return {
        **{name: round(median(metrics[name] for metrics in rounds), 1) for name in names},
        "to_celery": {name: round(median(own[name] / other[name] for own, other in pairs), 3) for name in names},
        "rounds": [{name: round(metrics[name], 1) for name in names} for metrics in rounds],
    }


def _create_site_database(fleet: LocalInstallation, rows: int) -> str:
    assert fleet.postgresql is not None
    url = fleet.postgresql.create_database("site")
    fleet.postgresql.sql("CREATE TABLE samples (id bigint PRIMARY KEY, name text NOT NULL)", "site")
    fill = f"INSERT INTO samples SELECT n, 'sample-' || n FROM generate_series(0, {rows}) AS n; ANALYZE samples"  # noqa: S608
    fleet.postgresql.sql(fill, "site")
    return url


def _measure_rounds(options: argparse.Namespace) -> dict[str, list[dict[str, float]]]:
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="warrener-django-"))
        fleet = stack.enter_context(LocalInstallation(Path(directory), keeps_jobs=False))
        site = {
            "BENCH_SITE_DATABASE": _create_site_database(fleet, options.calls),
            "DJANGO_SETTINGS_MODULE": f"{_SITE}.settings",
            "PYTHONDONTWRITEBYTECODE": "",  # Otherwise, every round would compile its imports again.
            "PYTHONPATH": str(CHECKOUT),
        }

        def start(name: str, command: Sequence[object], env: Mapping[str, str]) -> ManagedProcess:
            log = fleet.directory / f"{name}.log"
            process = ManagedProcess.start(name, command, log=log, env={**site, **env}, cwd=fleet.directory)
            stack.callback(stop_process_tree, process)
            return process

        celery = _start_celery(fleet, start, options.processes)
        warrener = _start_warrener(fleet, start, options.processes)
        services = {"warrener": warrener, "warrener-django": warrener, "celery": celery}
        rounds: dict[str, list[dict[str, float]]] = {system: [] for system in services}
        for number in range(1, options.rounds + 1):
            for system, service in services.items():
                command = [service.python, "-m", f"{_SITE}.driver", system, options.calls]
                driver = start(f"{system}-driver-{number}", command, service.env)
                metrics = _wait_for_metrics(driver, service.worker)
                rounds[system].append(metrics)
                print(f"bench: round {number}: {system}: {metrics['calls_per_s']:,.0f} calls/s", file=sys.stderr)
    return rounds


def _wait_for_metrics(driver: ManagedProcess, worker: ManagedProcess) -> dict[str, float]:
    worker.wait_until(lambda: not driver.running, timeout_s=_ROUND_TIMEOUT_S)
    driver.wait()
    metrics: dict[str, float] = json.loads(read_json_lines(driver.log)[-1])
    return metrics


def _start_celery(fleet: LocalInstallation, start: _Start, processes: int) -> _Service:
    broker, store = create_vhost_and_database(fleet)
    python = str(ENVIRONMENT / "bin/python")
    env = {
        "BENCH_BROKER": broker,
        "BENCH_RESULTS": store.replace("postgresql://", "db+postgresql+psycopg2://"),
        "BENCH_RESULTS_DATABASE": store,
        "CELERY_SKIP_CHECKS": "1",  # Django's checks could import Warrener's backend, which this environment lacks.
    }
    return _Service(start("celery", [python, *_CELERY_WORKER, "--concurrency", processes], env), python, env)


def _start_warrener(fleet: LocalInstallation, start: _Start, processes: int) -> _Service:
    url, token = f"http://{HOST}:{find_free_port()}", secrets.token_hex()
    serve = [sys.executable, "-m", "warrener_services.cli", "serve"]
    start("scheduler", [*serve, "scheduler"], fleet.settings)
    start("gateway", [*serve, "gateway"], fleet.settings | {"WARRENER_LISTEN": url, "WARRENER_TOKEN": token})
    settings = {"WARRENER_GATEWAY": url, "WARRENER_SLOTS": str(processes)}
    worker = start("worker", [*serve, "django"], fleet.settings | settings)
    asyncio.run(_wait_until_ready(url, token))
    env = {"WARRENER_GATEWAY": url, "WARRENER_TOKEN": token, "BENCH_RESULTS_DATABASE": fleet.store_url}
    return _Service(worker, sys.executable, env)


async def _wait_until_ready(url: str, token: str) -> None:
    async with AsyncClient(url, token=token) as client:
        await wait_for_gateway(client)


def _parse_options(args: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="bench django", formatter_class=argparse.RawDescriptionHelpFormatter, description=_HELP
    )
    parser.add_argument("--rounds", type=int, default=3, help="each round measures every system once (default 3)")
    parser.add_argument("--calls", type=int, default=600, help="calls per system and round (default 600)")
    parser.add_argument("--processes", type=int, default=4, help="processes that run the tasks (default 4)")
    options = parser.parse_args(args)
    if options.rounds < 1 or options.processes < 1 or options.calls < _MIN_CALLS:
        parser.error(f"--rounds and --processes must be at least 1, and --calls at least {_MIN_CALLS}")
    return options
