"""Runs a job with Snakemake's `envvars`: `python -m warrener.sdk.snakefile.envvars FILE COMMAND...`.

The values are often secrets, so they travel in a private JSON file instead of the task. They are also redacted from the
job's output, which is stored in the database, and in which Snakemake prints every command that fails.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import IO

from warrener.sdk.redaction import SecretRedactor, StreamRedactor

_MIN_SECRET_CHARS = 4
"""Redacting a shorter value, such as a number of threads, would make the log unreadable."""
_DRAIN_TIMEOUT_S = 5.0
"""How long to wait for the end of the output, which a background process of the job may keep open."""


def select_secrets(values: Iterable[str]) -> list[str]:
    """Return those values of `envvars` that are to be redacted."""
    return [value for value in values if len(value) >= _MIN_SECRET_CHARS]


def run_with_envvars(file: Path, argv: Sequence[str], descriptors: Sequence[int] = ()) -> int:
    """Run a command with the variables in a file, and some open files. Return its exit code as a shell would."""
    try:
        values: dict[str, str] = json.loads(file.read_bytes())
    except OSError as error:
        sys.exit(f"Cannot read Snakemake's envvars: {error}. Jobs must run as you, and share your working directory.")
    redactor = SecretRedactor(select_secrets(values.values()))
    signal.signal(signal.SIGTERM, lambda *_: None)  # The job gets the signal too, and may still have output.
    job = subprocess.Popen(  # noqa: S603
        argv, env=os.environ | values, stdout=subprocess.PIPE, stderr=subprocess.PIPE, pass_fds=descriptors
    )
    threads = [
        threading.Thread(target=_copy, args=(source, destination, StreamRedactor(redactor)), daemon=True)
        for source, destination in ((job.stdout, sys.stdout.buffer), (job.stderr, sys.stderr.buffer))
    ]
    for thread in threads:
        thread.start()
    code = job.wait()
    for thread in threads:
        thread.join(_DRAIN_TIMEOUT_S)
    return code if code >= 0 else 128 - code


def _copy(source: IO[bytes], destination: IO[bytes], redactor: StreamRedactor) -> None:
    while True:
        data = os.read(source.fileno(), 65_536)
        destination.write(redactor.feed(data, final=not data).encode())
        destination.flush()
        if not data:
            return


if __name__ == "__main__":
    os._exit(run_with_envvars(Path(sys.argv[1]), sys.argv[2:]))  # A thread may still hold the lock of a stream.
