"""IDs and names of runs, tasks, attempts, workers and projects.

A run ID has 16 lowercase characters of Crockford's base 32 (https://www.crockford.com/base32.html), in three parts:

    k7f2q d1zpmjh0g 0b
    |     |         the run's shard (10 bits)
    |     eighths of a millisecond since 1970 (45 bits)
    25 random bits

The random part comes first, so that a short prefix names a run even if many runs were created together. IDs therefore
do not sort by time. Wherever the age of runs matters, compare `get_creation_key(run)` instead.

A task is identified by its run and its number within the run. An attempt is identified by its task and an attempt
number that starts at 1.
"""

from __future__ import annotations

import hashlib
import re
from datetime import UTC, datetime, timedelta
from random import Random
from typing import NamedTuple, NewType

from warrener.formats.names import NAME_REGEX

RunId = NewType("RunId", str)
WorkerName = NewType("WorkerName", str)
"""A worker's name, which is unique within the installation: a valid name, after `POOL.` in a named pool."""
InstanceId = NewType("InstanceId", str)
"""The ID of one start of a worker process. Later instances of the same worker sort after earlier ones."""

DEFAULT_PROJECT = "default"

ITEM_NAME_PATTERN = r"(?:[^/\[]+\[[^\]]*\])+"
"""The pattern of a map item's name, `map[key]`. The key may contain any character except a closing bracket."""

WORK_TAG_PREFIX = "work:"
"""Starts the tag by which `warrener run` finds the runs with the same definition and parameters."""

LAST_RUN_NAME = "last"
"""The name of the most recently submitted run. It cannot be an ID prefix, because IDs contain no `l`."""

RANDOM_PREFIX_LENGTH = 5
"""The number of random characters at the start of a run ID."""

RUN_ID_RESOLUTION = timedelta(microseconds=125)
"""Runs whose IDs were made this far apart sort in that order."""

MAX_SHARDS = 1024
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_ALPHABET = "0123456789abcdefghjkmnpqrstvwxyz"
_DIGIT_VALUES = {letter: value for value, letter in enumerate(_ALPHABET)}
_DIGIT_PAIRS = [high + low for high in _ALPHABET for low in _ALPHABET]
_INSTANCE_RANDOM_BITS = 38
_NAME_PATTERN = re.compile(NAME_REGEX)
_RUN_ID_PATTERN = re.compile(f"[{_ALPHABET}]{{16}}")


class RunIdempotencyKey(NamedTuple):
    """An idempotency key, which identifies one run of an owner within a project."""

    owner: str
    key: str
    project: str = DEFAULT_PROJECT


class TaskRef(NamedTuple):
    """A reference to a task: its run and its number within the run, counted from 0 in definition order."""

    run: RunId
    n: int

    def __str__(self) -> str:
        return f"{self.run}/{self.n}"


class AttemptRef(NamedTuple):
    """A reference to one attempt of a task."""

    run: RunId
    n: int
    attempt: int

    @property
    def task(self) -> TaskRef:
        return TaskRef(self.run, self.n)

    @property
    def file_name(self) -> str:
        """The name used for files and directories that belong only to this attempt."""
        return f"{self.run}-{self.n}-{self.attempt}"

    def __str__(self) -> str:
        return f"{self.run}/{self.n}/{self.attempt}"


NO_ATTEMPT = AttemptRef(RunId("0" * 16), 0, 1)
"""A placeholder attempt. Its claim token authenticates a worker instance that has not been granted an attempt."""


def new_run_id(now: datetime, shard: int, rng: Random) -> RunId:
    """Generate an ID for a new run in the given shard."""
    number = rng.getrandbits(25) << 45 | (now - _EPOCH) // RUN_ID_RESOLUTION
    return RunId(_encode_base32(number << 10 | shard))


def get_creation_key(run: str) -> str:
    """Return a unique key by which runs sort from oldest to newest. `build_creation_key` is the same in SQL."""
    return run[RANDOM_PREFIX_LENGTH:] + run[:RANDOM_PREFIX_LENGTH]


def get_creation_time(run: str) -> datetime:
    """Return the time that is encoded in a run ID, to the millisecond."""
    number = 0
    for digit in run[RANDOM_PREFIX_LENGTH:]:
        number = number << 5 | _DIGIT_VALUES[digit]
    return datetime.fromtimestamp((number >> 13) / 1000, UTC)


def new_instance_id(now: datetime, rng: Random) -> InstanceId:
    """Generate the ID of a new worker instance from 42 bits of milliseconds since 1970 and 38 random bits."""
    number = int(now.timestamp() * 1000) << _INSTANCE_RANDOM_BITS | rng.getrandbits(_INSTANCE_RANDOM_BITS)
    return InstanceId(_encode_base32(number))


def get_run_shard(run: str) -> int:
    """Return the shard that is encoded in a run ID."""
    return _DIGIT_VALUES[run[-2]] << 5 | _DIGIT_VALUES[run[-1]]


def choose_shard(run_key: RunIdempotencyKey, shards: int) -> int:
    """Return the shard for a new run. The same idempotency key always maps to the same shard."""
    project_prefix = "" if run_key.project == DEFAULT_PROJECT else f"{run_key.project}\0"
    digest = hashlib.blake2b(f"{project_prefix}{run_key.owner}\0{run_key.key}".encode(), digest_size=8).digest()
    return int.from_bytes(digest) % shards


def new_token(rng: Random) -> str:
    """Generate a random 80-bit token, for use as a message ID, an instance ID or an idempotency key."""
    return _encode_base32(rng.getrandbits(80))


def _encode_base32(number: int) -> str:
    """Encode an 80-bit number as 16 characters."""
    return "".join([_DIGIT_PAIRS[number >> shift & 1023] for shift in range(70, -1, -10)])


def is_valid_name(text: str) -> bool:
    """Return whether a text matches `NAME_REGEX`. Such names appear in routing keys and file names."""
    return _NAME_PATTERN.fullmatch(text) is not None


def sanitize_name(text: str, fallback: str) -> str:
    """Convert any text to a valid name, or return `fallback` if it has no usable characters."""
    return re.sub(r"[^a-z0-9_]+", "-", text.lower()).strip("_-")[:64].strip("_-") or fallback


def is_run_id(text: str) -> bool:
    """Return whether a text has the format of a run ID."""
    return _RUN_ID_PATTERN.fullmatch(text) is not None


def is_project_name(text: str) -> bool:
    """Return whether a text is a valid project name.

    A project name must not look like a run ID, because project directories and run directories share a parent.
    """
    return is_valid_name(text) and not is_run_id(text)


def qualify_workflow(project: str, workflow: str) -> str:
    """Return the name under which a workflow's run times are recorded, which is unique across projects."""
    return workflow if project == DEFAULT_PROJECT else f"{project}/{workflow}"
