"""The operations from which the workloads are made, and helpers that start servers."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Literal

from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.process import ManagedProcess

SLOTS = 16
"""The number of tasks that every system may run at once."""

Shape = Literal["chain", "fan", "jobs", "job-chain"]


class Adapter:
    """A running system. A subclass implements the operations that its workloads need.

    A function task returns its argument plus one. A job runs the command `true`, and its result is the exit code.
    """

    version: str

    def call(self, value: int) -> int:
        """Submit one function task, and return its result."""
        return self.run_tasks([value])[0]

    def run_tasks(self, values: Sequence[int]) -> list[int]:
        """Submit a function task for each value, each after the previous one was accepted. Then read their results."""
        raise NotImplementedError

    def run_workflow(self, shape: Shape, size: int) -> list[int]:
        """Run one workflow, and return the results of all its tasks in order, once they are stored.

        Args:
            shape: In a `chain`, the first function receives 0 and each other one the previous result. A `fan` has one
                function that receives 0, `size` functions that receive its result, and one that waits for all of these
                and receives the first of their results. `jobs` are independent, and a `job-chain` is sequential.
        """
        raise NotImplementedError

    def create_status_command(self) -> list[str]:
        """Run one task, and return the command that shows the state of that run."""
        raise NotImplementedError

    def get_server_pid(self) -> int:
        """Return the ID of the process that serves the client."""
        raise NotImplementedError


def run_true() -> int:
    """Run the command of a job, for systems that have only function tasks."""
    return subprocess.run(["true"], check=False, capture_output=True).returncode


@contextmanager
def run_process(name: str, *command: object) -> Iterator[ManagedProcess]:
    """Run a server or a worker until the context exits, with its log in the working directory."""
    process = ManagedProcess.start(name, command, log=Path(f"{name}.log").absolute())
    try:
        yield process
    finally:
        process.stop(grace_s=5)


@contextmanager
def run_postgresql() -> Iterator[str]:
    """Run PostgreSQL with the same settings as for Warrener's fleet, and yield the URL of an empty database."""
    server = PostgreSQLServer(Path("postgresql").absolute())
    try:
        server.start()
        yield server.url
    finally:
        server.stop()
