"""The command `scripts/bench watching`: the CPU time of ordinary code in a task, relative to the same code outside.

A task's process watches what its code does to files. Each task here takes turns with a plain Python process that it
has started, so that both meet the same load of the machine, and the same disk.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from benchmarks.metrics import EXIT_GOAL_MISSED

GOALS = {"deepcopy": 1.8, "small_files": 1.5, "executemany": 1.2}

_WORK = """
import copy, os, sqlite3, sys, time

DATA = [{"a": [n, str(n)], "b": {"c": n}} for n in range(10_000)]

def deepcopy(name):
    copy.deepcopy(DATA)

def small_files(name):
    os.mkdir(name)
    for n in range(2_000):
        with open(f"{name}/{n}.txt", "w") as file:
            file.write("x" * 100)
    for n in range(2_000):
        with open(f"{name}/{n}.txt") as file:
            file.read()

def executemany(name):
    with sqlite3.connect(name) as database:
        database.execute("create table numbers (n, text)")
        database.executemany("insert into numbers values (?, ?)", ((n, str(n)) for n in range(100_000)))
    database.close()

def measure(work, name):
    started_s = time.process_time()
    globals()[work](name)
    return time.process_time() - started_s

if __name__ == "__main__":
    print(measure(*sys.argv[1:]))
"""
_FLOW = """
import json, statistics, subprocess, sys
from warrener import task, workflow
from work import measure

@task
def compare(work):
    ratios = []
    for n in range(9):
        outside_s = float(subprocess.check_output([sys.executable, "work.py", work, f"{work}-outside-{n}"]))
        ratios.append(measure(work, f"{work}-inside-{n}") / outside_s)
    return round(statistics.median(ratios), 2)

@workflow
def flow(works: list[str]):
    return {work: compare(work) for work in works}

if __name__ == "__main__":
    print(json.dumps(flow.run(sys.argv[1:])))
"""


def main() -> int:
    """Print the median ratios as JSON, and return the exit code."""
    with tempfile.TemporaryDirectory() as name:
        project = Path(name, "project")
        project.mkdir()
        (project / "warrener.toml").touch()
        (project / "work.py").write_text(_WORK)
        (project / "flow.py").write_text(_FLOW)
        env = {**os.environ, "XDG_STATE_HOME": f"{name}/state", "WARRENER_LOAD_THROTTLE": "false"}
        try:
            output = subprocess.check_output([sys.executable, "flow.py", *GOALS], cwd=project, env=env, text=True)
        finally:
            down = [sys.executable, "-m", "warrener_services.cli", "down"]
            subprocess.run(down, cwd=project, env=env, stdout=subprocess.DEVNULL, check=True)
    ratios = json.loads(output.splitlines()[-1])
    is_met = all(ratios[work] <= goal for work, goal in GOALS.items())
    print(json.dumps({"ratios": ratios, "goals": GOALS, "met": is_met}))
    return 0 if is_met else EXIT_GOAL_MISSED
