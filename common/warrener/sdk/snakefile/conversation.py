"""Turns the requests of Snakemake into calls of the workflow function, in a way that a replay can repeat.

What Snakemake asks for depends on timing, and a new Snakemake would ask for something else. So each step is written
to a log before it is taken. A replay takes the steps of the log, waits for their jobs, and only then starts Snakemake.
"""

from __future__ import annotations

import json
import os
import re
import shlex
from collections import Counter
from collections.abc import Sequence
from typing import Any

from warrener.sdk.futures import Future, Request, get_runner, wait
from warrener.sdk.snakefile.session import STATE_DIR
from warrener.sdk.snakefile.snakemake_process import JobRequest
from warrener.sdk.watching.audit_events import unwatched
from warrener.sdk.watching.write_log import read_lines

_INVALID_KEY_PATTERN = re.compile(r"[^A-Za-z0-9._/-]+")
_MAX_KEY_CHARS = 70
_uses = Counter[str]()
"""How many Snakefiles the function of each run has started in this process."""


class Conversation:
    """The steps of one call of `run_snakefile`.

    Attributes:
        name: The ID of the run, and the number of the call.
        chain_name: Likewise, but with the ID of the first run of the chain.
        active: The fingerprint of each job that has not ended.
        failures: The exception of each job whose latest attempt has failed.
        end: What the call has ended with, if it has.
    """

    def __init__(self, run: str) -> None:
        _uses[run] += 1
        self.name = f"{run}-{_uses[run]}"
        self.chain_name = f"{os.environ.get('WARRENER_RUN', run)}-{_uses[run]}"
        self._path = STATE_DIR.absolute() / "runs" / f"{self.name}.jsonl"
        self.active: dict[Future[Any], str] = {}
        self.failures: dict[str, BaseException] = {}
        self.end: dict[str, Any] | None = None

    def replay(self) -> None:
        """Repeat the steps of earlier processes, and wait for their jobs."""
        with unwatched():
            steps = read_lines(str(self._path))
        for step in steps:
            self._take(step)
        self.wait_for_all()

    def exchange(self, jobs: Sequence[JobRequest], wrapper: str, timeout_s: float) -> dict[str, BaseException | None]:
        """Start some jobs, and wait a while for any job to end. Return the exception, if any, of each that has."""
        return self._record({"jobs": jobs, "wrapper": wrapper, "timeout": timeout_s})

    def wait_for_all(self) -> None:
        """Wait for the jobs of a Snakemake that has ended."""
        if self.active:
            self._record({"return_when": "ALL_COMPLETED"})

    def finish(self, **end: Any) -> None:
        """Record the end, so that a replay does not start Snakemake again."""
        self._record({"end": end})

    def _record(self, step: dict[str, Any]) -> dict[str, BaseException | None]:
        with unwatched():
            self._path.parent.mkdir(parents=True, exist_ok=True)
            with self._path.open("a") as log:
                print(f"\n{json.dumps(step)}", end="", file=log, flush=True)  # The break ends a line that was cut off.
                os.fsync(log.fileno())
        return self._take(step)

    def _take(self, step: dict[str, Any]) -> dict[str, BaseException | None]:
        self.end = step.get("end")
        for job in step.get("jobs", ()):
            self.failures.pop(job["fingerprint"], None)
            self.active[get_runner().submit(_build_request(job, step["wrapper"]))] = job["fingerprint"]
        done = wait(self.active, step.get("timeout"), step.get("return_when", "FIRST_COMPLETED")).done
        errors = {self.active.pop(future): future.exception() for future in done}
        self.failures.update((fingerprint, error) for fingerprint, error in errors.items() if error is not None)
        return errors


def build_script(argv: Sequence[str]) -> str:
    """Return a command for `shell` that starts a program with literal arguments."""
    return shlex.join(argv).replace("{", "{{").replace("}", "}}")


def _build_request(job: JobRequest, wrapper: str) -> Request:
    fields = {**job["fields"]}
    options: Any = {
        "name": job["rule"],
        "item": _INVALID_KEY_PATTERN.sub("-", "/".join(job["wildcards"]))[-_MAX_KEY_CHARS:],
        **fields.pop("resources"),
        **fields,
        "workdir": "project",
        "cache": False,
        "retries": 0,  # Snakemake retries, because a job's resources can depend on its attempt.
    }
    return Request("shell", build_script([job["python"], wrapper, job["fingerprint"]]), options, (), {})
