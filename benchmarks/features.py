"""The command `scripts/bench features`: the time of each feature through each interface, for two sizes of input.

It has no peer and no goal. It shows which features are slow, and which grow faster than their input. Each size has a
project and a `warrener up` of its own, so that neither profits from the other's caches.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from datetime import date, timedelta
from functools import partial
from pathlib import Path
from random import Random
from statistics import median
from typing import NamedTuple

from benchmarks.installation import make_call_workflow, start_installation
from tests.support.terminal import Terminal
from tests.support.wheels import write_wheel
from warrener import Client
from warrener.runtime.logs import configure_logs

FACTOR = 100
_REPEATS = 3
_BYTES_PER_UNIT = 250_000
_FIRST_DAY = date(2001, 1, 1)

_SURVEY = """\
workflow: survey
params: {{plots: {plots}}}
publish: [counts.txt, raw.bin]
tasks:
  count:
    for_each: params.plots
    inputs: ["plots/{{{{ item }}}}.txt"]
    outputs: ["counts/{{{{ item }}}}.txt"]
    shell: wc -c < {{{{ inputs }}}} > {{{{ outputs }}}}
  gather:
    inputs: ["counts/*.txt", source.bin]
    outputs: [counts.txt, raw.bin]
    shell: cat counts/*.txt > counts.txt; cp source.bin raw.bin; seq {lines}
"""
_OTHER_FILES = {
    "stage.yaml": "workflow: stage\ntasks: {{copy: {{stage: {copies}}}}}\n",
    "packages.yaml": "workflow: packages\ntasks: {{use: {{pip: {packages}, shell: python -c 'import package0'}}}}\n",
    "daily.yaml": "workflow: daily\nschedule: {{cron: '0 3 * * *'}}\ntasks: {{only: {{shell: 'true'}}}}\n",
    "pool.py": """\
from warrener import Executor
with Executor() as pool:
    assert sum(pool.map(abs, range({size}))) == sum(range({size}))
""",
}


class Timing(NamedTuple):
    """How long a feature takes through one interface."""

    interface: str
    feature: str
    seconds: float


def _time(interface: str, feature: str, action: Callable[[], object], repeats: int = _REPEATS) -> Timing:
    durations_s = []
    for _ in range(repeats):
        started_s = time.perf_counter()
        action()
        durations_s.append(time.perf_counter() - started_s)
    return Timing(interface, feature, median(durations_s))


def _write_project(project: Path, size: int) -> None:
    """Write workflows with `size` tasks, files, packages or calls, and a source and a log that grow in proportion."""
    (project / "plots").mkdir(parents=True)
    (project / "wheels").mkdir()
    plots = [f"p{n}" for n in range(size)]
    for n, plot in enumerate(plots):
        (project / f"plots/{plot}.txt").write_text(plot * n)
        write_wheel(project / "wheels", f"package{n}", 1)
    (project / "source.bin").write_bytes(Random(size).randbytes(size * _BYTES_PER_UNIT))
    (project / "survey.yaml").write_text(_SURVEY.format(plots=plots, lines=size * 250))
    copies = [{"from": f"file:plots/{plot}.txt", "to": f"copies/{plot}.txt"} for plot in plots]
    packages = [f"package{n}==1" for n in range(size)]
    for name, text in _OTHER_FILES.items():
        (project / name).write_text(text.format(copies=copies, packages=packages, size=size))


def _time_command(terminal: Terminal, feature: str, command: str, repeats: int = _REPEATS) -> Timing:
    return _time("command", feature, partial(terminal.check_output, *command.split()), repeats)


def _time_queries(terminal: Terminal, client: Client, run: str) -> Iterator[Timing]:
    """Time what only reads a finished run, through all interfaces."""
    copy = terminal.directory / "copy.bin"

    def download(action: Callable[[], object]) -> None:
        action()
        copy.unlink()

    yield _time_command(terminal, "status", f"status {run}")
    yield _time_command(terminal, "logs of a task", f"logs {run}/gather")
    yield _time_command(terminal, "logs of a run", f"logs {run}")
    yield _time_command(terminal, "why", "why results/counts.txt")
    yield _time_command(terminal, "debug", f"debug {run}/gather")
    by_command = partial(terminal.check_output, "runs", "download", run, "raw.bin", "-o", str(copy))
    yield _time("command", "download", partial(download, by_command))

    yield _time("client", "status", partial(client.get_status, run))
    yield _time("client", "logs of a task", partial(client.get_logs, run, "gather"))
    yield _time("client", "why", partial(client.explain_run, run))
    yield _time("client", "download", partial(download, partial(client.download_file, run, "raw.bin", copy)))

    browser = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
    link = client.create_login_url()
    base, login = link.base_url.rstrip("/"), json.dumps({"code": link.url.rpartition("#code=")[2]}).encode()
    headers = {"Content-Type": "application/json", "Origin": base}
    browser.open(urllib.request.Request(f"{base}/login", login, headers)).close()  # noqa: S310

    def fetch(path: str) -> None:
        with browser.open(base + path) as response:
            body = response.read()
        assert path.startswith("/api/") or b"survey" in body, body  # A page must show the run, not ask for a login.

    for interface, feature, path in (
        ("REST", "status", f"/api/v1/runs/{run}"),
        ("REST", "logs of a task", f"/api/v1/runs/{run}/tasks/gather/logs/text"),
        ("REST", "why", f"/api/v1/runs/{run}/explanation"),
        ("REST", "download", f"/api/v1/runs/{run}/files/raw.bin"),
        ("web", "list of runs", "/runs"),
        ("web", "status", f"/runs/{run}"),
        ("web", "logs of a task", f"/runs/{run}/tasks/gather"),
    ):
        yield _time(interface, feature, partial(fetch, path))


def _time_local_server(project: Path, size: int) -> Iterator[Timing]:
    _write_project(project, size)
    terminal = Terminal.create(project, PIP_NO_INDEX="1", PIP_FIND_LINKS=str(project / "wheels"))
    with terminal.run_up(), Client(f"unix:{project}/state/gateway.sock") as client:
        yield _time_command(terminal, "first run", "run survey.yaml", 1)
        (run,) = client.list_runs().runs
        yield from _time_queries(terminal, client, run.id)
        yield _time_command(terminal, "unchanged run", "run survey.yaml")
        yield _time_command(terminal, "dry run", "run survey.yaml --dry-run")
        yield _time_command(terminal, "rerun one task", "rerun last --only gather --watch")
        survey = project / "survey.yaml"
        survey.write_text(survey.read_text().replace("wc -c", "wc  -c"))
        yield _time_command(terminal, "--touch", "run survey.yaml --touch", 1)
        yield _time_command(terminal, "staging", "run stage.yaml", 1)
        yield _time_command(terminal, "environment", "run packages.yaml", 1)
        yield _time_command(terminal, "deploy", "deploy daily.yaml", 1)
        days = f"--from {_FIRST_DAY} --to {_FIRST_DAY + timedelta(size - 1)}"
        yield _time_command(terminal, "backfill", f"workflows backfills create daily {days} --parallel 2 --yes", 1)
        program = partial(subprocess.check_call, [sys.executable, "pool.py"], cwd=project, env=terminal.environment)
        yield _time("client", "Executor", program, 1)
        yield _time_command(terminal, "clean", "clean --yes", 1)


async def _time_amqp(directory: Path, sizes: Sequence[int]) -> list[Timing]:
    timings = []
    async with start_installation("fleet", directory) as installation:
        for size in sizes:
            started_s = time.perf_counter()
            await installation.run(make_call_workflow("noop", size), f"features-{size}")
            timings.append(Timing("AMQP", "first run", time.perf_counter() - started_s))
    return timings


def main(arguments: Sequence[str]) -> int:
    """Print one line of JSON for each feature and interface, the slowest first."""
    parser = argparse.ArgumentParser(prog="bench features", description=__doc__)
    parser.add_argument("--size", type=int, default=4, help=f"the small size (default 4); the large is {FACTOR} times")
    parser.add_argument("--on", choices=("embedded", "fleet"), default="embedded", help="fleet: also time AMQP")
    options = parser.parse_args(arguments)
    configure_logs("warning")
    sizes = options.size, options.size * FACTOR
    with tempfile.TemporaryDirectory(prefix="warrener-bench-") as name:
        small, large = (list(_time_local_server(Path(name, str(size)), size)) for size in sizes)
        pairs = list(zip(small, large, strict=True))
        if options.on == "fleet":
            Path(name).chmod(0o755)  # The PostgreSQL user must be able to reach its data directory.
            first, second = asyncio.run(_time_amqp(Path(name), sizes))
            pairs.append((first, second))
    for (interface, feature, small_s), (_, _, large_s) in sorted(pairs, key=lambda pair: -pair[1].seconds):
        times = {"small_s": round(small_s, 3), "large_s": round(large_s, 3), "growth": round(large_s / small_s, 1)}
        print(json.dumps({"bench": "features", "interface": interface, "feature": feature, **times}))
    return 0
