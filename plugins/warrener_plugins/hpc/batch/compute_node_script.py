"""The script that each job of a job array (a member) runs on its compute node.

It claims an attempt, so that no other job runs it, and then executes the runner that supervises the command.

    python -I -S compute_node_script.py <batch directory> <index> <job ID>

A batch may have been submitted twice, or requeued by the batch system. The first job to hard-link its `owner` file into
the attempt directory claims the attempt, and any other job exits.

Secrets stay in the worker's memory until the member creates the file `secrets`. The worker writes them to that file,
possibly more than once. The member removes the file after reading it, so no secret remains on disk.
"""

from __future__ import annotations

import json
import os
import sys
import time

# This script does not have warrener on its search path.
# ruff: noqa: PTH108, PTH109, PTH110, PTH116, PTH118, PTH119, PTH120, PTH123, S606

SECRETS_TIMEOUT_S = 600.0
POLL_S = 0.2
SECRETS_TERMINATOR = b"\0\0"
NODE_VARIABLE = "WARRENER_BATCH_NODE"
ENVIRONMENT_FILE = "environment.json"
"""The file in a batch's directory with the variables that its jobs inherit, unless the batch system passes them on."""


def claim_attempt(directory: str, owner: str) -> bool:
    """Try to become the only job that runs the attempt in a directory, and return whether that succeeded.

    The job that first creates the file `owner` wins. The argument `owner` becomes the content of that file.
    """
    temp_name = f"{directory}/owner.{os.urandom(8).hex()}"
    with open(temp_name, "x") as file:
        file.write(owner)
    try:
        os.link(temp_name, f"{directory}/owner")
    except FileExistsError:
        # NFS retries a link whose reply was lost, and then reports that the file exists.
        return os.stat(temp_name).st_nlink > 1
    finally:
        os.unlink(temp_name)
    return True


def announce_start(*, has_secrets: bool) -> bytes:
    """Tell the worker that the attempt in the current directory has started, and return the secrets that it delivers.

    If the job is stopped in the meantime, it needs no secrets and the result is empty. On timeout, the process exits.
    """
    if has_secrets:
        with open("secrets", "x"):
            pass
    write_event(os.getcwd(), "started")
    if not has_secrets:
        return b""
    polls_left = SECRETS_TIMEOUT_S / POLL_S  # A clock would also count the time in which the job is suspended.
    data = b""
    while not data.endswith(SECRETS_TERMINATOR) and polls_left > 0 and not os.path.exists("stop"):
        time.sleep(POLL_S)
        polls_left -= 1
        with open("secrets", "rb") as file:
            data = file.read()
    os.unlink("secrets")
    if data.endswith(SECRETS_TERMINATOR):
        return data
    if not os.path.exists("stop"):
        sys.exit(f"no worker delivered the secrets within {SECRETS_TIMEOUT_S:.0f} s")
    return b""


def write_event(directory: str, event: str) -> None:
    """Notify the worker that an attempt has started or ended. If that fails, the worker finds out later."""
    site = os.path.dirname(os.path.dirname(directory))
    try:
        with open(os.path.join(site, "events", f"{os.path.basename(directory)}.{event}"), "x"):
            pass
    except OSError:
        pass


def set_stdin(data: bytes) -> None:
    """Replace the standard input with a pipe that yields `data`. A child writes it, because it may not fit at once."""
    reading, writing = os.pipe()
    if data and os.fork() == 0:
        try:
            os.close(reading)
            with open(writing, "wb") as pipe:
                pipe.write(data)
        finally:
            os._exit(0)
    os.close(writing)
    os.dup2(reading, 0)


def main(batch: str, index: str, job: str) -> None:
    """Run the attempt that has this index in the job array, unless another job has already started it."""
    with open(os.path.join(batch, "batch.json"), "rb") as file:
        description = json.load(file)
    directory, has_secrets = description["members"][int(index)]
    os.chdir(directory)
    node = os.environ.pop(NODE_VARIABLE, "")
    if os.path.exists(environment := os.path.join(batch, ENVIRONMENT_FILE)):
        with open(environment, "rb") as file:
            os.environ.update(json.load(file))
    if not claim_attempt(".", f"{os.path.basename(batch)} {index} {job} {node}".strip()):
        sys.stderr.write(f"job {job}: {directory} is already claimed by another job, or was withdrawn\n")
        sys.exit(1 if os.stat("owner").st_size else 0)  # A job whose cancellation is on its way has not failed.
    set_stdin(announce_start(has_secrets=has_secrets))
    options = ["--time-reduced"] if os.path.exists(os.path.join(batch, "time-reduced")) else []
    # The runner writes its process record to stdout. Discard it, because the batch log is only for errors.
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    os.execv(sys.executable, [sys.executable, "-I", "-S", description["runner"], "batch", directory, *options])


if __name__ == "__main__":
    main(*sys.argv[1:])
