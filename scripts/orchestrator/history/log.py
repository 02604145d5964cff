"""The history of a campaign: a file of JSON lines to which all participants append, including the jobs.

Every entry has `at`, the seconds since boot (a clock that all virtual hosts of one machine share), and `what`, its
type. The types and their other fields are:

    campaign     name, seed, options. This is the first entry. `single` means that no task may need a second attempt.
                 `witness` names the source of the runs' final states: the store (the default), or `events`, in which
                 case the `stored` entries must agree with the events.
    submitted    key, expected (the acceptable final states).
    accepted     key, run.
    start        kind (job or call), run, task, attempt, host. A call does not know its attempt number, and writes 0.
    end          The same fields as `start`.
    fault        name, target, trial. A trial began.
    fault_ended  The same fields as `fault`, and the outcome of the trial.
    restarted    target, host. A service that runs jobs was restarted.
    metric       name, value, limit, trial, target. A measurement.
    violation    text. A violation that the campaign found itself.
    counted      names. Each of these counters is incremented.
    mail         text. An email that the mail server of the first head node received.
    notified     key, state. A final state that was reported to a client.
    stored       run, key, state, n, tasks (name, kind, state, attempt, output, cause). A run as stored at the end.
    ended        faults, seconds. This is the last entry.

Each entry is short and is appended in a single write, so entries never interleave. The `stored` entries are read with
plain SQL, so that they do not depend on the code under test.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from scripts.orchestrator.waiting import wait_until

HistoryEntry = dict[str, Any]

SHELL_PREAMBLE = (
    "read HOST </proc/sys/kernel/hostname; "
    "note() { read UP _ </proc/uptime; "
    'echo "{\\"at\\":$UP,\\"what\\":\\"$1\\",\\"kind\\":\\"job\\",\\"run\\":\\"$WARRENER_RUN\\",'
    '\\"task\\":\\"$WARRENER_TASK\\",\\"attempt\\":$WARRENER_ATTEMPT,\\"host\\":\\"$HOST\\"}" '
    '>>"${HISTORY:-/dev/null}"; }; '
    "note start; "
)
"""The start of a job's shell script, which logs `start`. The script ends with `note end`. Neither forks a process."""


def now_s() -> float:
    """Return the current time on the clock that the history uses."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def append_entry(path: Path, entry_type: str, **fields: object) -> None:
    """Append one entry to the history at `path`."""
    line = json.dumps({"at": round(now_s(), 3), "what": entry_type, **fields}, separators=(",", ":"))
    with path.open("a") as file:
        file.write(line + "\n")


def read_entries(path: Path) -> Iterator[HistoryEntry]:
    """Yield the entries of a history, skipping any line that was truncated by a kill."""
    with path.open(errors="replace") as file:
        for text in file:
            try:
                yield json.loads(text)
            except ValueError:
                continue


class HistoryLog:
    """Appends entries to a history, and follows the entries that jobs and the mail server append."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.starts: list[HistoryEntry] = []
        self.mails: list[HistoryEntry] = []
        self._offset = 0

    def append(self, entry_type: str, **fields: object) -> None:
        append_entry(self.path, entry_type, **fields)

    def poll(self) -> list[HistoryEntry]:
        """Read the start and email entries that were appended since the last poll, and return the new starts."""
        if not self.path.exists():
            return []
        with self.path.open("rb") as file:
            file.seek(self._offset)
            text, newline, _ = file.read().rpartition(b"\n")
        self._offset += len(text) + len(newline)
        found = [json.loads(line) for line in text.split(b"\n") if b'"what":"start"' in line]
        self.starts += found
        self.mails += [json.loads(line) for line in text.split(b"\n") if b'"what":"mail"' in line]
        return found

    async def wait_for_starts(self, starts: int, *, timeout_s: float = 60.0) -> None:
        """Wait until a total of `starts` jobs and calls have started, or raise `TimeoutError`."""

        def has_enough_starts() -> bool:
            self.poll()
            return len(self.starts) >= starts

        await wait_until(has_enough_starts, timeout_s=timeout_s)

    async def wait_for_more_starts(self, starts: int) -> None:
        """Wait until another `starts` jobs and calls have started."""
        self.poll()
        await self.wait_for_starts(len(self.starts) + starts)

    def list_starts_since(self, moment_s: float) -> Iterator[HistoryEntry]:
        """Yield the start entries from `moment_s` onwards, newest first."""
        for line in reversed(self.starts):
            if line["at"] < moment_s - 1:  # Entries from different hosts are only approximately in order.
                return
            if line["at"] >= moment_s:
                yield line


def build_stored_runs_query(condition: str) -> str:
    """Return a query that selects one `stored` entry, as JSON text, for each run `r` that meets the SQL condition."""
    return f"""
SELECT json_build_object('run', r.id, 'key', r.key, 'state', r.state, 'n', (r.params::json->>'n')::int,
  'tasks', COALESCE((SELECT json_agg(json_build_array(t.name, t.kind, t.state, t.attempt, t.output::json, t.cause,
                       (SELECT count(*) FROM attempts a
                        WHERE a.run = t.run AND a.n = t.n AND a.started_at IS NULL AND a.transition = 'requeue'))
                     ORDER BY t.n)
                     FROM tasks t WHERE t.run = r.id), '[]'::json)) AS line
FROM runs r WHERE {condition} ORDER BY r.id"""  # noqa: S608
