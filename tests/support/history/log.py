"""The history of a campaign: a file of JSON lines to which everybody appends, the jobs among them.

Every line has `at`, seconds since boot (a clock that all hosts of one machine share), and `what`:

    campaign   name, seed, options; the first line. `single`: no task may need a second attempt. `witness`: who tells
               of the ends, the store (so without it) or `events`, which `stored` lines must agree with then
    submitted  key, expected (the ends that are right)        accepted   key, run
    start      kind (job, call), run, task, attempt, host     end        the same; a call does not know its attempt: 0
    fault      name, target, trial                            over       the same, and what came of it
    again      target, host: a program that holds jobs was started again
    figure     name, value, limit, trial, target              wrong      text: found by the campaign itself
    counted    names: each of these has happened once more
    mail       text: handed over to the mail server of the first head
    heard      key, state: an end that a client was told of
    stored     run, key, state, n, tasks (name, kind, state, attempt, output, cause): what the store has at the end
    ended      faults, seconds; the last one

Short lines appended in one write are never mixed with others.

The runs of a database, as the lines of a history have them; read from outside, without the code under test.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.support.waiting import wait_until

HistoryEntry = dict[str, Any]

SHELL_PREAMBLE = (
    "read HOST </proc/sys/kernel/hostname; "
    "note() { read UP _ </proc/uptime; "
    'echo "{\\"at\\":$UP,\\"what\\":\\"$1\\",\\"kind\\":\\"job\\",\\"run\\":\\"$WARRENER_RUN\\",'
    '\\"task\\":\\"$WARRENER_TASK\\",\\"attempt\\":$WARRENER_ATTEMPT,\\"host\\":\\"$HOST\\"}" '
    '>>"${HISTORY:-/dev/null}"; }; '
    "note start; "
)
"""The beginning of a job's script. Its end is `note end`; neither costs a further process."""


def now_s() -> float:
    """Return the time on the history's clock."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def append_entry(path: Path, entry_type: str, **fields: object) -> None:
    """Append one line."""
    line = json.dumps({"at": round(now_s(), 3), "what": entry_type, **fields}, separators=(",", ":"))
    with path.open("a") as file:
        file.write(line + "\n")


def read_entries(path: Path) -> Iterator[HistoryEntry]:
    """Yield the lines of a history; one that was cut short by a kill is left out."""
    with path.open(errors="replace") as file:
        for text in file:
            try:
                yield json.loads(text)
            except ValueError:
                continue


class HistoryLog:
    """Writes a history, and follows what jobs write into it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.starts: list[HistoryEntry] = []
        self.mails: list[HistoryEntry] = []
        self._offset = 0

    def append(self, entry_type: str, **fields: object) -> None:
        append_entry(self.path, entry_type, **fields)

    def poll(self) -> list[HistoryEntry]:
        """Take in the starts, and the mails, that were written since the last look; return the starts."""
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

    async def wait_for_starts(self, starts: int, *, within_s: float = 60.0) -> None:
        """Return when so many jobs and calls have started in all; raises TimeoutError."""

        def there() -> bool:
            self.poll()
            return len(self.starts) >= starts

        await wait_until(there, timeout_s=within_s)

    async def wait_for_more_starts(self, starts: int) -> None:
        """Return when so many more have started."""
        self.poll()
        await self.wait_for_starts(len(self.starts) + starts)

    def list_starts_since(self, moment_s: float) -> Iterator[HistoryEntry]:
        """Yield what started after a moment, the latest first."""
        for line in reversed(self.starts):
            if line["at"] < moment_s - 1:  # lines of different hosts are nearly in order
                return
            if line["at"] >= moment_s:
                yield line


def build_stored_runs_query(condition: str) -> str:
    """Return the query for the `stored` lines of the runs `r` that meet a condition, each as a text of JSON."""
    return f"""
SELECT json_build_object('run', r.id, 'key', r.key, 'state', r.state, 'n', (r.params::json->>'n')::int,
  'tasks', COALESCE((SELECT json_agg(json_build_array(t.name, t.kind, t.state, t.attempt, t.output::json, t.cause,
                       (SELECT count(*) FROM attempts a
                        WHERE a.run = t.run AND a.n = t.n AND a.started_at IS NULL AND a.ended = 'place_anew'))
                     ORDER BY t.n)
                     FROM tasks t WHERE t.run = r.id), '[]'::json)) AS line
FROM runs r WHERE {condition} ORDER BY r.id"""
