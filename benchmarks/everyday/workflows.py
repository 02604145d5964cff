"""The workflows, in the language of each system. Every task records its execution in the file `$BENCH_LEDGER`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

SLOTS = 2
"""The number of tasks that every system may run at once."""

_PROGRAM_HEADER = """\
import os
{imports}
N, SEED, IS_CHAIN, SLOTS = {size}, {seed}, {is_chain}, {slots}

def work(x):
    with open(os.environ["BENCH_LEDGER"], "a") as ledger:
        ledger.write("step\\n")
    return {expression}

def weigh(values):
    return sum(position * value for position, value in enumerate(values, 1))

"""
_PROGRAMS = {
    "warrener": """\
from warrener import task, workflow

@task
def step(x: int) -> int:
    return work(x)

@task
def total(values: list[int]) -> int:
    return weigh(values)

@workflow
def main() -> int:
    if not IS_CHAIN:
        return total(step.map(range(SEED, SEED + N)))
    x = SEED
    for _ in range(N):
        x = step(x)
    return x
""",
    "prefect": """\
from prefect import flow, task
from prefect.task_runners import ThreadPoolTaskRunner

step, total = task(work, persist_result=True), task(weigh, persist_result=True)

@flow(task_runner=ThreadPoolTaskRunner(max_workers=SLOTS))
def main():
    if not IS_CHAIN:
        return total(step.map(range(SEED, SEED + N)).result())
    x = SEED
    for _ in range(N):
        x = step(x)
    return x

print(main())
""",
    "dbos": """\
import asyncio
from dbos import DBOS

step = DBOS.step()(work)

@DBOS.step()
async def parallel_step(x):
    return work(x)

@DBOS.step()
async def total(values):
    return weigh(values)

@DBOS.workflow()
async def spread():
    return await total(await asyncio.gather(*map(parallel_step, range(SEED, SEED + N))))

@DBOS.workflow()
def chain():
    x = SEED
    for _ in range(N):
        x = step(x)
    return x

DBOS(config={"name": "bench", "log_level": "WARNING"})
DBOS.launch()
print(chain() if IS_CHAIN else asyncio.run(spread()), flush=True)
os._exit(0)  # Everything is committed, and DBOS.destroy() would only wait for sleeping threads.
""",
    "dask": """\
from distributed import Client

if __name__ == "__main__":
    with Client(n_workers=SLOTS, threads_per_worker=1, host="127.0.0.1", dashboard_address=None) as client:
        x = SEED if IS_CHAIN else client.submit(weigh, client.map(work, range(SEED, SEED + N)))
        for _ in range(N if IS_CHAIN else 0):
            x = client.submit(work, x)
        print(x.result())
""",
    "pool": """\
from concurrent.futures import ProcessPoolExecutor

if __name__ == "__main__":
    with ProcessPoolExecutor(SLOTS) as pool:
        x = SEED if IS_CHAIN else pool.submit(weigh, list(pool.map(work, range(SEED, SEED + N)))).result()
        for _ in range(N if IS_CHAIN else 0):
            x = pool.submit(work, x).result()
        print(x)
""",
}

TASK_GUARD = """\
import os, random
import numpy.random
import helper
from warrener import task, workflow

@task
def observe(n: int) -> list:
    is_fresh = not (hasattr(helper, "used") or hasattr(numpy, "used") or "USED" in os.environ)
    helper.used = numpy.used = os.environ["USED"] = "yes"
    return [is_fresh, random.random(), float(numpy.random.rand()), helper.get() + int(os.environ["BENCH_OFFSET"])]

@task
def check(rows: list) -> int:
    fresh, first, second, values = map(set, zip(*rows))
    assert fresh == {True}, "a task saw the state of another"
    assert len(first) == len(second) == len(rows), "tasks drew the same random numbers"
    assert len(values) == 1, "tasks ran different code"
    return values.pop()

@workflow
def main() -> int:
    return check(observe.map(range(6)))
"""
"""Fails if tasks share state or random numbers. Its result shows which code and which variables they had."""


def render_program(
    product: str, size: int, seed: int, *, is_chain: bool, uses_pandas: bool, uses_worker: bool = False
) -> str:
    """Return a Python workflow of `size` tasks that each add one, starting from `seed`, as a chain or as a map.

    With `uses_worker`, Warrener's calls share a process, as those of the other systems always do.
    """
    header = _PROGRAM_HEADER.format(
        imports="import pandas" if uses_pandas else "",
        expression="int(pandas.Series([x, 1]).sum())" if uses_pandas else "x + 1",
        size=size,
        seed=seed,
        is_chain=is_chain,
        slots=SLOTS,
    )
    program = _PROGRAMS[product]
    return header + (program.replace("@task\n", '@task(worker="bench")\n') if uses_worker else program)


@dataclass(frozen=True, slots=True)
class Step:
    """A step of a file pipeline. In its paths, `%` stands for one sample, and `*` for all samples."""

    name: str
    input: str
    output: str
    command: str

    def format_command(self, inputs: str, outputs: str) -> str:
        return self.command.replace("IN", inputs).replace("OUT", outputs) + f"; echo {self.name} >> $BENCH_LEDGER"


LARGE_FILE_BYTES = 10**9
SINGLE_STEP = [Step("copy", "seed.txt", "total.txt", "cat IN > OUT")]
CHAIN_STEPS = [
    Step(f"step{n}", source, target, "(cat IN; echo x) > OUT")
    for n, (source, target) in enumerate(pairwise(["seed.txt", *(f"link{n}.txt" for n in range(1, 20)), "total.txt"]))
]
SAMPLE_STEPS = [
    Step("upper", "data/%.txt", "a/%.txt", "tr a-f A-F < IN > OUT"),
    Step("recode", "a/%.txt", "b/%.txt", "tr 0-9 g-p < IN > OUT"),
    Step("digest", "b/%.txt", "c/%.txt", "md5sum < IN > OUT"),
    Step("merge", "c/*.txt", "total.txt", "cat IN > OUT"),
]
LARGE_FILE_STEPS = [
    Step("produce", "seed.txt", "large.bin", f"(head -c {LARGE_FILE_BYTES} /dev/zero; cat IN) > OUT"),
    Step("consume", "large.bin", "total.txt", "cksum < IN > OUT; tail -c 13 IN >> OUT"),
]
LARGE_RESULT_STEPS = [
    Step("copy", "seed.txt", "large.bin", "cat IN > OUT"),
    Step("again", "large.bin", "total.txt", "cat IN > OUT"),
]


def write_pipeline(product: str, steps: Sequence[Step], directory: Path, *, is_in_place: bool = False) -> None:
    """Write the workflow file of a pipeline whose result is `total.txt`. `is_in_place` concerns only Warrener."""
    if product == "warrener":
        _write_yaml(steps, directory, is_in_place=is_in_place)
    else:
        {"snakemake": _write_snakefile, "make": _write_makefile}[product](steps, directory)


def _write_yaml(steps: Sequence[Step], directory: Path, *, is_in_place: bool) -> None:
    lines = ["workflow: bench", "defaults: {workdir: project}" if is_in_place else "publish: [total.txt]", "tasks:"]
    for step in steps:
        lines += [
            f"  {step.name}:",
            *(["    for_each: data/{name}.txt"] if step.input.startswith("data/") else []),
            "    inputs: " + step.input.replace("%", "{{ name }}"),
            "    outputs: " + step.output.replace("%", "{{ name }}"),
            "    shell: " + step.format_command("{{ inputs }}", "{{ outputs }}"),
        ]
    (directory / "flow.yaml").write_text("\n".join(lines) + "\n")


def _write_snakefile(steps: Sequence[Step], directory: Path) -> None:
    lines = ['NAMES = sorted(glob_wildcards("data/{name}.txt").name)', "rule all:", '    input: "total.txt"']
    for step in steps:
        pattern = repr(re.sub("[%*]", "{name}", step.input))
        lines += [
            f"rule {step.name}:",
            f"    input: expand({pattern}, name=NAMES)" if "*" in step.input else f"    input: {pattern}",
            f"    output: {step.output.replace('%', '{name}')!r}",
            f"    shell: {step.format_command('{input}', '{output}')!r}",
        ]
    (directory / "Snakefile").write_text("\n".join(lines) + "\n")


def _write_makefile(steps: Sequence[Step], directory: Path) -> None:
    lines = [
        "MAKEFLAGS += -r",
        "NAMES := $(sort $(notdir $(wildcard data/*.txt)))",
        ".PRECIOUS: a/%.txt b/%.txt",
        "all: total.txt",
    ]
    for step in steps:
        (directory / step.output).parent.mkdir(exist_ok=True)
        is_merge = "*" in step.input
        lines += [
            f"{step.output}: {'$(addprefix c/,$(NAMES))' if is_merge else step.input}",
            "\t@" + step.format_command(step.input if is_merge else "$<", "$@").replace("$BENCH", "$$BENCH"),
        ]
    (directory / "Makefile").write_text("\n".join(lines) + "\n")
