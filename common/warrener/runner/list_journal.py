"""The lines in which a runner records what has become of the jobs of its list, and tells its worker.

A journal is a file beside the attempt directories. The fields of a line are separated by tabs, and binary ones are
hexadecimal. A job's number is its position in the list.

    line                                   in the journal   to the worker   meaning
    PID START BOOT                         yes              yes             the runner has taken the list
    job NAME SPEC LEASE                    yes                              one of its jobs
    start NUMBER                           yes                              the job is about to start
    end NUMBER REPORT RESULT LOG COLLECTED yes              yes             the job has ended
    idle                                                    yes             no job is running, and none will start
    long NUMBER                                             yes             the job goes on, and no other will start
    closed                                 yes                              no job will start
    forget NUMBER                          yes                              the worker has dealt with the job

A job that has no `start` in a closed journal has never started. `RESULT` is `IN_DIRECTORY` if the job has kept its
attempt directory. The journal is never synced, so it counts only until the next boot.
"""

from __future__ import annotations

PREFIX = ".list-"
JOB = b"job"
START = b"start"
END = b"end"
IDLE = b"idle"
LONG = b"long"
CLOSED = b"closed"
FORGET = b"forget"
IN_DIRECTORY = b"-"


def format_line(*fields: bytes | int) -> bytes:
    """Return a line with some fields."""
    return b"\t".join([b"%d" % field if isinstance(field, int) else field for field in fields]) + b"\n"


def split_line(line: bytes) -> list[bytes]:
    """Return the fields of a line, or nothing but an empty one if it is incomplete."""
    return line[:-1].split(b"\t") if line.endswith(b"\n") else [b""]
