"""The groups of rows. A group has one project, and each of its commands continues where the previous one ended."""

from __future__ import annotations

import hashlib
import os
import random
import re
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benchmarks.everyday import workflows
from benchmarks.everyday.project import Measurement, Project

MODES = ("cold", "warm")
FILE_PEERS = ("snakemake", "make")
PYTHON_PEERS = ("dask", "dbos", "prefect", "pool")

_RECODING = bytes.maketrans(b"0123456789", b"ghijklmnop")


@dataclass(frozen=True, slots=True)
class Group:
    """A sequence of commands.

    Attributes:
        peers: The other systems that can run it. Warrener's ratios refer to the first one.
        run: Yields the measurement of each command.
    """

    title: str
    peers: tuple[str, ...]
    run: Callable[[Project], Iterator[Measurement]]


class _SamplePipeline:
    """Three steps for each random sample, and a merge. It computes the correct result itself."""

    def __init__(self, project: Project, count: int, size_bytes: int = 100) -> None:
        self._project, self._size_bytes = project, size_bytes
        self._digests: dict[int, str] = {}
        workflows.write_pipeline(project.product, workflows.SAMPLE_STEPS, project.directory)
        (project.directory / "data").mkdir()
        for number in range(count):
            self.write_sample(number)

    def get_path(self, number: int) -> Path:
        return self._project.directory / f"data/s{number:07}.txt"

    def write_sample(self, number: int) -> None:
        data = random.randbytes(self._size_bytes // 2).hex().encode()
        self.get_path(number).write_bytes(data)
        self._digests[number] = hashlib.md5(data.upper().translate(_RECODING), usedforsecurity=False).hexdigest()

    def delete_sample(self, number: int) -> None:
        self.get_path(number).unlink()
        del self._digests[number]

    def run(self, row: str, executions: int) -> Measurement:
        expected = "".join(f"{digest}  -\n" for _, digest in sorted(self._digests.items()))
        return self._project.run_pipeline(row, executions, expected)


def _choose_seed() -> int:
    return random.randrange(10**11, 9 * 10**11)


def _run_steps(steps: Sequence[workflows.Step], pattern: str, project: Project) -> Iterator[Measurement]:
    seed = _choose_seed()
    workflows.write_pipeline(project.product, steps, project.directory)
    (project.directory / "seed.txt").write_text(f"{seed}\n")
    yield project.run_pipeline("first", len(steps), pattern.format(seed=seed))
    yield project.run_pipeline("unchanged", 0, pattern.format(seed=seed))


def _run_large_result(project: Project, *, is_in_place: bool = False) -> Iterator[Measurement]:
    steps = workflows.LARGE_RESULT_STEPS
    workflows.write_pipeline(project.product, steps, project.directory, is_in_place=is_in_place)
    if is_in_place:
        project.result_file = project.directory / steps[-1].output
    source = project.directory / "seed.txt"
    block = random.randbytes(10**6)
    with source.open("wb") as file:
        file.writelines(block for _ in range(workflows.LARGE_FILE_BYTES // len(block)))
        os.fsync(file)
    yield project.copy_through_pipeline("first", len(steps), source)
    yield project.copy_through_pipeline("unchanged", 0, source)


def _run_samples(count: int, project: Project) -> Iterator[Measurement]:
    pipeline = _SamplePipeline(project, count)
    yield pipeline.run("first", 3 * count + 1)
    yield pipeline.run("unchanged", 0)
    time.sleep(0.05)  # The other systems notice a change only if the sample is newer than its outputs.
    pipeline.write_sample(count // 2)
    yield project.plan_pipeline("dry-run", 4)
    yield pipeline.run("one-changed", 4)


def _run_medium_samples(project: Project) -> Iterator[Measurement]:
    pipeline = _SamplePipeline(project, 50, 900_000)
    yield pipeline.run("first", 151)
    yield pipeline.run("unchanged", 0)


def _plan_samples(count: int, project: Project) -> Iterator[Measurement]:
    _SamplePipeline(project, count)
    yield project.plan_pipeline("", 3 * count + 1)


def _run_file_guard(project: Project) -> Iterator[Measurement]:
    pipeline = _SamplePipeline(project, 3, 100_000)
    yield pipeline.run("first", 10)
    status = pipeline.get_path(0).stat()
    pipeline.write_sample(0)
    os.utime(pipeline.get_path(0), ns=(status.st_atime_ns, status.st_mtime_ns))
    yield pipeline.run("same-size-and-time", 4)
    project.result_file.write_text("edited\n")
    pipeline.get_path(1).touch()
    yield pipeline.run("result-edited-input-touched", 0)
    pipeline.write_sample(3)
    yield pipeline.run("sample-added", 4)
    pipeline.delete_sample(1)
    yield pipeline.run("sample-removed", 1)


def _run_tasks(
    size: int, project: Project, *, is_chain: bool = False, uses_pandas: bool = False, uses_worker: bool = False
) -> Iterator[Measurement]:
    seed = _choose_seed()
    program = workflows.render_program(
        project.product, size, seed, is_chain=is_chain, uses_pandas=uses_pandas, uses_worker=uses_worker
    )
    (project.directory / "flow.py").write_text(program)
    yield project.run_program("", size, seed + size if is_chain else sum(n * (seed + n) for n in range(1, size + 1)))


def _run_task_guard(project: Project) -> Iterator[Measurement]:
    (project.directory / "flow.py").write_text(workflows.TASK_GUARD)
    for row, offset in (("first", 0), ("edited", 7)):
        value = _choose_seed()
        (project.directory / "helper.py").write_text(f"def get():\n    return {value}  # {row}\n")
        project.env["BENCH_OFFSET"] = str(offset)
        yield project.run_program(row, 0, value + offset)


_GROUPS = {
    "file-one": Group("One command", FILE_PEERS, partial(_run_steps, workflows.SINGLE_STEP, "{seed}\n")),
    "file-chain": Group(
        "Chain of 20 commands", FILE_PEERS, partial(_run_steps, workflows.CHAIN_STEPS, "{seed}\n" + "x\n" * 20)
    ),
    "medium": Group("50 samples of 900 kB", FILE_PEERS, _run_medium_samples),
    "large": Group(
        "A file of 1 GB",
        FILE_PEERS,
        partial(_run_steps, workflows.LARGE_FILE_STEPS, rf"\d+ {workflows.LARGE_FILE_BYTES + 13}\n{{seed}}\n"),
    ),
    "large-result": Group("A source and a result of 1 GB", FILE_PEERS, _run_large_result),
    "large-in-place": Group(
        "A source and a result of 1 GB, with `workdir: project`",
        FILE_PEERS,
        partial(_run_large_result, is_in_place=True),
    ),
    "task-one": Group("One function", PYTHON_PEERS, partial(_run_tasks, 1, is_chain=True)),
    "task-map": Group("Map of 200 functions", PYTHON_PEERS, partial(_run_tasks, 200)),
    "task-worker": Group(
        "Map of 200 functions with `worker=`", PYTHON_PEERS, partial(_run_tasks, 200, uses_worker=True)
    ),
    "task-pandas": Group("Map of 200 functions with pandas", PYTHON_PEERS, partial(_run_tasks, 200, uses_pandas=True)),
    "task-chain": Group("Chain of 50 functions", PYTHON_PEERS, partial(_run_tasks, 50, is_chain=True)),
    "file-guard": Group("The cache notices every change", (), _run_file_guard),
    "task-guard": Group("Functions are isolated", (), _run_task_guard),
}
DEFAULT_GROUPS = tuple(dict.fromkeys(["file-one", "file-chain", "files-100", "files-1000", "plan-10000", *_GROUPS]))


def get_group(name: str) -> Group:
    """Return a group, or raise `KeyError`. `files-N` and `plan-N` exist for any number of samples."""
    if not (match := re.fullmatch(r"(files|plan)-([1-9]\d*)", name)):
        return _GROUPS[name]
    count = int(match[2])
    if match[1] == "plan":
        return Group(f"{count:,} new samples, dry run", FILE_PEERS, partial(_plan_samples, count))
    return Group(f"{count:,} samples", FILE_PEERS, partial(_run_samples, count))
