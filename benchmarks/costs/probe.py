"""The `sitecustomize` of a measured server, which counts its calls and SQL statements, and writes them on a signal.

The server sizes its batches by the clock, so this also pins its durations and rates to what an idle machine sees.
"""

from __future__ import annotations

import json
import os
import signal
import sqlite3.dbapi2
import sys
from collections import Counter, defaultdict
from datetime import timedelta
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any

_MINUTE = timedelta(minutes=1)
_PINNED: dict[str, dict[str, object]] = {
    "scheduler.state.polling": {"POLL_INTERVAL": _MINUTE},
    "scheduler.state.peer_demand": {"SOLO_PUBLISH_INTERVAL": _MINUTE, "REPUBLISH_INTERVAL": _MINUTE},
    "scheduler.loop.worker_table_writer": {"_WRITE_INTERVAL_S": 60},
    "scheduler.events.processor": {"_INBOX_BATCH_DELAY": _MINUTE},
    "scheduler.state.dispatch_credit": {"LONG_TASK_DURATION": _MINUTE, "smooth_rate": lambda *_: 50.0},
    "scheduler.tick.cpu_budget": {"SHARE_S": 60, "_BUSY_THRESHOLD_S": 60, "LONG_S": 60},
    "worker.protocol.reports": {"_INITIAL_BACKOFF_S": 60},
    "worker.attempt_manager": {"_MAX_HOLD_S": 60},
    "targets.job_lists": {"_MAX_GATHERING_S": 60},
    "fs.threads": {"_MAX_BATCH_S": 60},
    "worker.dispatch_consumer": {"_BATCH_SLOT_WAIT_S": 60, "_CLAIMED_SLOT_WAIT_S": 60},
    "job_submission.attempts.drivers": {"_LOG_POLL_INTERVAL_S": 60},
    "job_submission.attempts.follower": {"LOG_POLL_INTERVAL_S": 60},
    "job_submission.files.input_examination": {"_MAX_BATCH_S": 60, "_MAX_SELECTION_S": 60},
    "local.run_progress.follower": {"_MIN_PAUSE_S": 25, "_MAX_PAUSE_S": 25, "_PAUSE_PER_OMITTED_TASK_S": 0},
    "gateway.state.long_polling": {"FALLBACK_POLL_S": 25},
}
"""New values for the variables of some modules, which are named without their top-level package."""


def _pin_timing() -> None:
    execute = SourceFileLoader.exec_module

    def execute_and_pin(loader: SourceFileLoader, module: ModuleType) -> None:
        execute(loader, module)
        for name, value in _PINNED.get(module.__name__.partition(".")[2], {}).items():
            getattr(module, name)  # The server must not start if a name is outdated.
            setattr(module, name, value)

    setattr(SourceFileLoader, "exec_module", execute_and_pin)  # noqa: B010 - it is a method


def _count_work(path: Path) -> None:
    calls = defaultdict[CodeType, int](int)
    statements = defaultdict[str, int](int)
    connect = sqlite3.dbapi2.connect

    def count_call(code: CodeType, _offset: int) -> None:
        calls[code] += 1

    def count_statement(text: str) -> None:
        statements["commits" if text == "BEGIN IMMEDIATE" else "sql_rows"] += 1

    def connect_with_trace(*args: Any, **kwargs: Any) -> sqlite3.Connection:
        connection: sqlite3.Connection = connect(*args, **kwargs)
        connection.set_trace_callback(count_statement)
        return connection

    def write(*_: object) -> None:
        counts = Counter(statements)
        for code, count in calls.copy().items():
            if code.co_filename != __file__:
                counts[f"{code.co_filename}:{code.co_qualname}"] += count
        temporary = path.with_suffix(".new")
        temporary.write_text(json.dumps(counts))
        temporary.rename(path)

    vars(sqlite3.dbapi2)["connect"] = connect_with_trace
    monitoring = vars(sys)["monitoring"]  # Python 3.11, for which the types are checked, lacks it.
    monitoring.use_tool_id(monitoring.PROFILER_ID, "costs")
    monitoring.register_callback(monitoring.PROFILER_ID, monitoring.events.PY_START, count_call)
    monitoring.set_events(monitoring.PROFILER_ID, monitoring.events.PY_START)
    os.register_at_fork(after_in_child=lambda: monitoring.set_events(monitoring.PROFILER_ID, 0))
    signal.signal(signal.SIGRTMAX, write)


if "warrener_services.cli.launch.embedded" in sys.orig_argv:
    _pin_timing()
    _count_work(Path(__file__).parents[1] / "counts.json")
