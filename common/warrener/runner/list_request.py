"""The request with which a worker gives a runner a list of jobs. See `job_list.py`."""

from __future__ import annotations

import marshal
import pickle
from collections.abc import Sequence
from typing import NamedTuple, Protocol

from warrener.runner.protocol import MARSHAL_VERSION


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


def encode_list_request(jobs: Sequence[ListedJob], steps: FileSteps | None) -> bytes:
    """Return what a runner gets through a pipe."""
    return marshal.dumps([[*map(tuple, jobs)], b"" if steps is None else pickle.dumps(steps)], MARSHAL_VERSION)


def decode_list_request(data: bytes) -> tuple[list[ListedJob], FileSteps | None]:
    """Reverse `encode_list_request`."""
    jobs, steps = marshal.loads(data)  # noqa: S302 - it comes from the worker
    return [ListedJob(*fields) for fields in jobs], pickle.loads(steps) if steps else None  # noqa: S301
