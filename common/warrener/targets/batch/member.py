"""The program of a batch's member on its node: it takes its attempt, and becomes its runner.

    python -I -S member.py <folder of the batch> <index> <number of the job>

A batch may have been submitted twice, or restarted by the batch system: whoever links its number to the attempt first
has it, and no other one runs. Secrets wait in the memory of the worker until the member makes the file `asks`, into
which the worker writes them, once or several times. The member removes it, and so no secret is ever left on disk.
"""

from __future__ import annotations

import json
import os
import sys
import time

# It runs without warrener, like the runner.
# ruff: noqa: PTH108, PTH109, PTH110, PTH116, PTH118, PTH119, PTH120, PTH123, S606

SECRETS_TIMEOUT_S = 600.0
POLL_S = 0.2
SECRETS_TERMINATOR = b"\0\0"


def claim_attempt(owner: str) -> bool:
    """Take the attempt whose folder this is, and write down for whom; return whether nobody has had it."""
    temp_name = f"owner.{os.urandom(8).hex()}"
    with open(temp_name, "x") as file:
        file.write(owner)
    try:
        os.link(temp_name, "owner")
    except FileExistsError:
        return (
            os.stat(temp_name).st_nlink > 1
        )  # NFS repeats a link whose answer was lost, and says then that it is there
    finally:
        os.unlink(temp_name)
    return True


def wait_for_secrets() -> bytes | None:
    """Wait for the secrets that were asked for; None if no worker looks after this job. None are needed for a stop."""
    until = time.monotonic() + SECRETS_TIMEOUT_S
    data = b""
    while not data.endswith(SECRETS_TERMINATOR) and time.monotonic() < until and not os.path.exists("stop"):
        time.sleep(POLL_S)
        with open("asks", "rb") as file:
            data = file.read()
    os.unlink("asks")
    if data.endswith(SECRETS_TERMINATOR):
        return data[:-1]
    return b"" if os.path.exists("stop") else None


def write_start_event(batch: str) -> None:
    """Let the worker know that there is something to read here; without that, it hears of it from the batch system."""
    site = os.path.dirname(os.path.dirname(batch))
    try:
        with open(os.path.join(site, "news", f"{os.path.basename(os.getcwd())}.begun"), "x"):
            pass
    except OSError:
        pass


def set_stdin(data: bytes) -> None:
    """Make bytes the standard input."""
    file = os.memfd_create("given")
    with os.fdopen(os.dup(file), "wb") as writer:
        writer.write(data)
    os.lseek(file, 0, os.SEEK_SET)
    os.dup2(file, 0)


def main(batch: str, index: str, job: str) -> None:
    """Take the attempt with this index, and run it."""
    with open(os.path.join(batch, "batch.json"), "rb") as file:
        description = json.load(file)
    directory, has_secrets = description["members"][int(index)]
    os.chdir(directory)
    if not claim_attempt(f"{os.path.basename(batch)} {index} {job} {os.environ.get('SLURMD_NODENAME', '')}".strip()):
        sys.exit(f"job {job}: {directory} is another job's")
    if has_secrets:
        with open("asks", "x"):
            pass
    write_start_event(batch)
    records = [
        f"{name}={value}".encode(errors="surrogateescape") for name, value in os.environ.items() if name[:6] == "SLURM_"
    ]
    data = b"".join(record + b"\0" for record in records)
    if has_secrets:
        secrets = wait_for_secrets()
        if secrets is None:
            sys.exit(f"job {job}: no worker has brought the secrets within {SECRETS_TIMEOUT_S:.0f} s")
        data += secrets
    set_stdin(data)
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)  # the runner tells a worker there who it is; the log is for trouble
    os.execv(sys.executable, [sys.executable, "-I", "-S", description["runner"], directory])


if __name__ == "__main__":
    main(*sys.argv[1:])
