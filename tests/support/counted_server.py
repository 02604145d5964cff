"""A real `warrener up` that counts its messages, commits, rows and calls to threads.

Unlike times, these counts are the same on every machine. The server runs as `python -m tests.support.counted_server`,
and prints its totals as one line of JSON for each line of its input.
"""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from tests.support.terminal import Terminal, wait_until_ready

_PREFIX = "counts: "
_WRITE_PATTERN = re.compile(r'(?:INSERT(?: OR \w+)? INTO|UPDATE|DELETE FROM) "?(\w+)')
_ROOT = Path(__file__).parents[2]


class CountedServer:
    """A running server. The names of its counts are `GROUP DETAIL`, such as `message claims/1` or `row tasks`."""

    def __init__(self, terminal: Terminal, process: subprocess.Popen[str]) -> None:
        self._terminal = terminal
        self._process = process

    def count(self, *args: str) -> Counter[str]:
        """Run a `warrener` command that must succeed, and return what the server has done meanwhile."""
        before = self._read_totals()
        self._terminal.check_output(*args)
        return self._read_totals() - before

    def _read_totals(self) -> Counter[str]:
        assert self._process.stdout is not None
        print(file=self._process.stdin, flush=True)
        line = next(line for line in self._process.stdout if line.startswith(_PREFIX))
        return Counter(json.loads(line.removeprefix(_PREFIX)))


@contextmanager
def start_counted_server(terminal: Terminal, *options: str) -> Iterator[CountedServer]:
    """Run `warrener up` in a terminal's directory."""
    command = [sys.executable, "-m", __name__, "up", *options]
    environment = terminal.environment | {"PYTHONPATH": str(_ROOT)}
    with subprocess.Popen(
        command, cwd=terminal.directory, env=environment, text=True,
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
    ) as process:  # fmt: skip
        try:
            wait_until_ready(process)
            yield CountedServer(terminal, process)
        finally:
            process.send_signal(signal.SIGINT)
            process.communicate(timeout=60)


def _install(counts: Counter[str]) -> None:
    from sqlalchemy import Engine, event

    from warrener.broker import memory

    deliver = memory.deliver
    submit = ThreadPoolExecutor.submit
    lock = threading.Lock()

    def count(name: str) -> None:
        with lock:
            counts[name] += 1

    def count_message(queues: Any, message: Any, *args: Any) -> None:
        count(f"message {message.kind}")
        deliver(queues, message, *args)

    def count_call(pool: ThreadPoolExecutor, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        count(f"thread {_name_function(function, args)}")
        return submit(pool, function, *args, **kwargs)

    def count_statement(tables: set[str], text: str) -> None:
        if (write := _WRITE_PATTERN.match(text)) is not None and write[1] != "installation":
            tables.add(write[1])
            count(f"row {write[1]}")
        elif text.startswith("SELECT"):
            count(f"select {text.partition('FROM ')[2].partition(' ')[0]}")
        elif text == "COMMIT" and tables:
            count(f"commit {'+'.join(sorted(tables))}")
            tables.clear()

    memory.deliver = count_message  # type: ignore[assignment]
    ThreadPoolExecutor.submit = count_call  # type: ignore[assignment, method-assign]
    event.listen(Engine, "connect", lambda own, _: own.set_trace_callback(partial(count_statement, set())))


def _name_function(function: Any, args: tuple[Any, ...]) -> str:
    while isinstance(function, partial) or (getattr(function, "__name__", "") == "run" and args and callable(args[0])):
        if isinstance(function, partial):
            args = function.args
            function = function.func
        else:
            function = args[0]
            args = args[1:]
    return str(getattr(function, "__qualname__", type(function).__name__))


def _print_counts(counts: Counter[str]) -> None:
    while os.read(sys.stdin.fileno(), 1):
        print(_PREFIX + json.dumps(dict(counts)), flush=True)  # noqa: T201


def main() -> None:
    from warrener_services.cli.__main__ import main as run_command

    counts = Counter[str]()
    _install(counts)
    threading.Thread(target=_print_counts, args=(counts,), daemon=True).start()
    run_command()


if __name__ == "__main__":
    main()
