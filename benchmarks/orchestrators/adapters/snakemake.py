"""Snakemake with the local executor, and the greedy scheduler, which is faster for short jobs than the default."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.metadata import version
from pathlib import Path

from benchmarks.orchestrators.adapters.base import SLOTS, Adapter, Shape
from tests.support.servers.process import run_command

_RULES = """
rule all:
    input: expand("{n}.done", n=range(SIZE))

rule job:
    input: lambda wildcards: [f"{int(wildcards.n) - 1}.done"] if IS_CHAIN and int(wildcards.n) else []
    output: touch("{n}.done")
    shell: "true"
"""


class SnakemakeAdapter(Adapter):
    """Runs each workflow in a new directory, so that no output is up to date."""

    version = version("snakemake")

    def run_workflow(self, shape: Shape, size: int) -> list[int]:
        return [0 for _ in _run_snakemake(shape, size).glob("*.done")]

    def create_status_command(self) -> list[str]:
        directory = _run_snakemake("jobs", 1)
        return ["snakemake", "--summary", "--quiet", "all", "-s", str(directory / "Snakefile"), "-d", str(directory)]


def _run_snakemake(shape: Shape, size: int) -> Path:
    directory = Path(tempfile.mkdtemp(dir=Path.cwd()))
    (directory / "Snakefile").write_text(f"SIZE = {size}\nIS_CHAIN = {shape == 'job-chain'}\n{_RULES}")
    command = ["snakemake", "--cores", str(SLOTS), "--scheduler", "greedy", "--quiet", "all"]
    run_command(command, description="snakemake", cwd=directory)
    return directory


@contextmanager
def start() -> Iterator[Adapter]:
    yield SnakemakeAdapter()
