"""Identities: short, sortable by time, and with the shard inside.

A run's id is 80 bits in 16 characters of Crockford's base 32 (https://www.crockford.com/base32.html), lower case:
42 bits of milliseconds since 1970, 10 bits of shard, 28 bits of chance. A task is a run and a number within it; an
attempt is a task and a number from 1.
"""

from __future__ import annotations

import hashlib
import re
from datetime import datetime
from random import Random
from typing import NamedTuple, NewType

RunId = NewType("RunId", str)
WorkerName = NewType("WorkerName", str)
"""A worker's name, unique in the deployment: `[a-z0-9-]{1,64}`."""
InstanceId = NewType("InstanceId", str)
"""One life of a worker process; a later one of the same worker sorts behind it."""

ProjectName = NewType("ProjectName", str)
"""A project's name, as `is_project_name` has it."""
DEFAULT_PROJECT = ProjectName("default")

ITEM_NAME_PATTERN = r"[^/\[]+\[[^\]]*\]"
"""The pattern of an item's name, `map[key]`. Its key may have any letter but the closing bracket."""

MAX_SHARDS = 1024
_ALPHABET = "0123456789abcdefghjkmnpqrstvwxyz"
_DIGIT_VALUES = {letter: value for value, letter in enumerate(_ALPHABET)}
_DIGIT_PAIRS = [high + low for high in _ALPHABET for low in _ALPHABET]
_RANDOM_BITS = 28
_INSTANCE_RANDOM_BITS = 38
_SHARD_BITS = 10
_NAME_PATTERN = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?")
_RUN_ID_PATTERN = re.compile(f"[{_ALPHABET}]{{16}}")


class RunKey(NamedTuple):
    """An idempotency key: it stands for one run of an owner within a project."""

    owner: str
    key: str
    project: str = DEFAULT_PROJECT


class TaskRef(NamedTuple):
    """A task: its run, and its number within the run (from 0, in the order of the definition)."""

    run: RunId
    n: int

    def __str__(self) -> str:
        return f"{self.run}/{self.n}"


class AttemptRef(NamedTuple):
    """One try of a task."""

    run: RunId
    n: int
    attempt: int

    @property
    def task(self) -> TaskRef:
        return TaskRef(self.run, self.n)

    @property
    def file_name(self) -> str:
        """The name of every file and folder that is kept of it alone."""
        return f"{self.run}-{self.n}-{self.attempt}"

    def __str__(self) -> str:
        return f"{self.run}/{self.n}/{self.attempt}"


NO_ATTEMPT = AttemptRef(RunId("0" * 16), 0, 1)
"""Its token proves a life of a worker that has not been granted any."""


def new_run_id(now: datetime, shard: int, rng: Random) -> RunId:
    """Make an id for a run of this shard."""
    milliseconds = int(now.timestamp() * 1000)
    number = (milliseconds << _SHARD_BITS | shard) << _RANDOM_BITS | rng.getrandbits(_RANDOM_BITS)
    return RunId(_encode_base32(number))


def new_instance_id(now: datetime, rng: Random) -> InstanceId:
    """Make an id for a worker's new life: 42 bits of milliseconds since 1970, 38 bits of chance."""
    number = int(now.timestamp() * 1000) << _INSTANCE_RANDOM_BITS | rng.getrandbits(_INSTANCE_RANDOM_BITS)
    return InstanceId(_encode_base32(number))


def get_run_shard(run: str) -> int:
    """Return the shard that a run's id carries."""
    # The shard's 10 bits lie above 28 bits of chance: within the characters 9 to 7 counted from the right.
    high = _DIGIT_VALUES[run[-8]] << 10 | _DIGIT_VALUES[run[-7]] << 5 | _DIGIT_VALUES[run[-6]]
    return high >> 3 & MAX_SHARDS - 1


def choose_shard(run_key: RunKey, shards: int) -> int:
    """Choose the shard of a new run: the same key always gives the same shard."""
    project_prefix = "" if run_key.project == DEFAULT_PROJECT else f"{run_key.project}\0"
    digest = hashlib.blake2b(f"{project_prefix}{run_key.owner}\0{run_key.key}".encode(), digest_size=8).digest()
    return int.from_bytes(digest) % shards


def new_token(rng: Random) -> str:
    """Make a random name of 80 bits: message ids, boot ids, idempotency keys."""
    return _encode_base32(rng.getrandbits(80))


def _encode_base32(number: int) -> str:
    """Write 80 bits in 16 characters."""
    return "".join([_DIGIT_PAIRS[number >> shift & 1023] for shift in range(70, -1, -10)])


def is_valid_name(text: str) -> bool:
    """Tell whether a text may name a worker, a site or an app: it travels in routing keys and file names."""
    return _NAME_PATTERN.fullmatch(text) is not None


def is_run_id(text: str) -> bool:
    """Tell whether a text is the id of a run."""
    return _RUN_ID_PATTERN.fullmatch(text) is not None


def is_project_name(text: str) -> bool:
    """Tell whether a text may name a project: a name, but no run's id, because folders of both lie side by side."""
    return is_valid_name(text) and not is_run_id(text)
