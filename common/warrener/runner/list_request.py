"""The request with which a worker gives a runner a list of jobs. See `job_list.py`."""

from __future__ import annotations

import marshal
import pickle
from collections.abc import Sequence
from typing import NamedTuple, Protocol

from warrener.runner.protocol import MARSHAL_VERSION

START_LIST = b"."
"""What a worker sends when a list that was prepared in advance has got its slot."""


class ListedJob(NamedTuple):
    """One job of a list.

    Attributes:
        name: The name of its attempt directory.
        spec: The content of the file `spec` there.
        lease: The content of the file `lease`.
        variables: Its further variables, as `NAME=value` records, which no file may have.
        secrets: Its secrets, in the same form.
    """

    name: bytes
    spec: bytes
    lease: bytes
    variables: list[bytes]
    secrets: list[bytes]


class FileSteps(Protocol):
    """The file work for the jobs of a list, which are given by their numbers. The worker repeats whatever fails."""

    def stage(self) -> Sequence[int]:
        """Give the jobs their inputs, and return those that have got them."""
        ...

    def collect(self, numbers: Sequence[int]) -> dict[int, str]:
        """Store the outputs of some jobs, and return the JSON that describes those of each."""
        ...


class ListRequest(NamedTuple):
    """The arguments of `encode_list_request`."""

    jobs: list[ListedJob]
    steps: FileSteps | None
    has_slot: bool


def encode_list_request(jobs: Sequence[ListedJob], steps: FileSteps | None, *, has_slot: bool) -> bytes:
    """Return what a runner gets through a pipe. Unless the list `has_slot`, no job starts before `START_LIST`."""
    pickled = b"" if steps is None else pickle.dumps(steps)
    return marshal.dumps([[*map(tuple, jobs)], pickled, has_slot], MARSHAL_VERSION)


def decode_list_request(data: bytes) -> ListRequest:
    """Reverse `encode_list_request`."""
    jobs, pickled, has_slot = marshal.loads(data)  # noqa: S302 - it comes from the worker
    steps = pickle.loads(pickled) if pickled else None  # noqa: S301
    return ListRequest([ListedJob(*fields) for fields in jobs], steps, has_slot)
