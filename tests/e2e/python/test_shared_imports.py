"""The calls of a run continue from one import of their module, unless a forked process could tell."""

from __future__ import annotations

import gzip
import json
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from tests.support.terminal import Terminal

CALLS = 4
FLOW = """
import json, os
HERE = os.getcwd()
with open("imports", "a") as log:
    log.write("x")
del log
{top_level}
from warrener import task, workflow

@task(timeout="20s")
def call(n: int):
    return {expression}

@workflow
def main():
    results = [call(n) for n in range({calls})]
    with open("results.json", "w") as file:
        json.dump(results, file)
"""


@pytest.fixture(scope="module")
def server() -> Iterator[Terminal]:
    with tempfile.TemporaryDirectory(prefix="warrener-") as directory:
        terminal = Terminal.create(Path(directory))
        with terminal.run_up("--slots", "2"):
            yield terminal


def run_calls(server: Terminal, directory: Path, top_level: str, expression: str) -> tuple[list[object], bool]:
    """Return the results of the calls, and whether they have shared an import."""
    (directory / "flow.py").write_text(FLOW.format(top_level=top_level, expression=expression, calls=CALLS))
    (directory / "data.txt").write_text("rows")
    (directory / "imports").write_text("")
    Terminal(directory, server.environment).check_output("run", "flow.py")
    # The command and the workflow function import the module too.
    return json.loads((directory / "results.json").read_text()), (directory / "imports").read_text() == "xxx"


def slow(name: str, *values: object) -> object:
    return pytest.param(*values, id=name, marks=pytest.mark.slow)


POOL = "import concurrent.futures\nPOOL = concurrent.futures.ThreadPoolExecutor()\nPOOL.submit(int).result()"
# The lock keeps the list from being replaced with the caller's.
TEMPORARY = "import tempfile, threading\nT = [tempfile.TemporaryDirectory(), threading.Lock()]"
SQLITE = "import sqlite3\nDB = sqlite3.connect('a.db')\nDB.execute('pragma user_version')"
FIT = "len(KMeans(2).fit([[n] for n in range(5000)]).labels_)"


@pytest.mark.parametrize(("top_level", "expression", "expected"), [
    pytest.param("import sys", "hasattr(sys, 'used') or setattr(sys, 'used', True)", None, id="isolation"),
    pytest.param("import signal\nsignal.signal(15, print)", "signal.getsignal(15) is print", True, id="handler"),
    slow("matrix", "import numpy\nM = numpy.ones((200, 200)) @ numpy.ones((200, 200))", "(M @ M).item(0)", 8e6),
    slow("setup", "os.makedirs('sub', exist_ok=True)\nos.environ['SET'] = 'yes'", "os.environ['SET']", "yes"),
    slow("pandas", "import pandas", "int(pandas.Series([1, 2]).sum())", 3),
    slow("polars", "import polars", "polars.DataFrame({'a': [1, 2]}).select(polars.sum('a')).item()", 3),
    slow("sklearn", "from sklearn.cluster import KMeans", FIT, 5000),
])  # fmt: skip
def test_calls_share_a_harmless_import(server, tmp_path, top_level, expression, expected):
    assert run_calls(server, tmp_path, top_level, expression) == ([expected] * CALLS, True)


@pytest.mark.parametrize(("top_level", "expression", "expected"), [
    pytest.param(POOL, "POOL.submit(int).result()", 0, id="threads"),
    pytest.param("FILE = open('data.txt')", "FILE.read()", "rows", id="file"),
    pytest.param(TEMPORARY, "os.path.isdir(T[0].name)", True, id="temporary"),
    pytest.param("import mmap\nM = mmap.mmap(-1, 1)", "[M[0], M.write(b'x')]", [0, 1], id="mapping"),
    slow("sqlite", SQLITE, "DB.execute('select 7').fetchone()[0]", 7),
    slow("openmp", f"from sklearn.cluster import KMeans\n{FIT}", FIT, 5000),
    slow("handler", "import atexit\natexit.register(lambda: None)", "1", 1),
])  # fmt: skip
def test_each_call_repeats_an_import_that_a_fork_would_break(server, tmp_path, top_level, expression, expected):
    assert run_calls(server, tmp_path, top_level, expression) == ([expected] * CALLS, False)


@pytest.mark.parametrize(("seeding", "different"), [("", 4), ("random.seed(1); numpy.random.seed(1)", 2)])
def test_calls_repeat_their_random_numbers_only_after_a_seed(server, tmp_path, seeding, different):
    top_level = f"import random, numpy.random\n{seeding}"
    runs = [run_calls(server, tmp_path, top_level, "[random.random(), numpy.random.rand()]")[0] for _ in range(2)]
    assert len({number for results in runs for pair in results for number in pair}) == different * CALLS


def test_file_that_a_call_leaves_open_in_its_module_is_completed(server, tmp_path):
    _, is_shared = run_calls(
        server, tmp_path, "import gzip\nOPEN = []", "OPEN.append(gzip.open(f'{n}.gz', 'wt')) or OPEN[0].write('a')"
    )
    assert is_shared
    assert [gzip.decompress((tmp_path / f"{n}.gz").read_bytes()) for n in range(CALLS)] == [b"a"] * CALLS


def test_output_of_the_import_is_in_each_log(server, tmp_path):
    assert run_calls(server, tmp_path, "print('loading')", "n") == ([0, 1, 2, 3], True)
    assert "loading" in Terminal(tmp_path, server.environment).check_output("logs", "last", "call")


IN_RUN_SERVER = "open('imports').read() == 'xxx'"


def test_program_that_a_rejected_import_has_detached_is_stopped(server, tmp_path):
    top_level = f"if {IN_RUN_SERVER}: os.system('setsid sleep 600 >/dev/null 2>&1 & echo $! > pid')"
    assert run_calls(server, tmp_path, top_level, "n") == ([*range(CALLS)], False)
    with suppress(psutil.NoSuchProcess):
        sleeper = psutil.Process(int((tmp_path / "pid").read_text()))
        is_stopped = sleeper.status() == psutil.STATUS_ZOMBIE
        sleeper.kill()
        assert is_stopped


@pytest.mark.slow
def test_shared_import_does_not_count_towards_the_timeout_of_a_call(server, tmp_path):
    top_level = "import time\nif open('imports').read() not in ('x', 'xx'): time.sleep(5)"
    flow = FLOW.format(top_level=top_level, expression="n", calls=2).replace("20s", "3s")
    (tmp_path / "flow.py").write_text(flow)
    Terminal(tmp_path, server.environment).check_output("run", "flow.py")
    assert (tmp_path / "imports").read_text() == "xxx"


SHORT_IMPORT_LIMIT = """
import sys
if "warrener_services.cli.launch.embedded" in sys.orig_argv:
    from warrener.targets import function_pools
    function_pools.IMPORT_TIMEOUT_S = 2.0
"""


@pytest.mark.slow
def test_import_that_hangs_ends_the_call_and_names_its_limit(tmp_path):
    (tmp_path / "hooks").mkdir()
    (tmp_path / "hooks/sitecustomize.py").write_text(SHORT_IMPORT_LIMIT)
    top_level = "import time\nif open('imports').read() not in ('x', 'xx'): time.sleep(600)"
    (tmp_path / "flow.py").write_text(FLOW.format(top_level=top_level, expression="n", calls=1).replace("20s", "1s"))
    done = Terminal.create(tmp_path).run("run", "flow.py", PYTHONPATH=str(tmp_path / "hooks"))
    assert done.returncode == 1
    assert "which calls share only if it takes at most 2 s" in " ".join((done.stdout + done.stderr).split())


@pytest.mark.slow
def test_import_may_create_a_temporary_file_beside_the_files_of_calls(server, tmp_path):
    top_level = "import tempfile\ntempfile.NamedTemporaryFile(dir='.').close()"
    assert run_calls(server, tmp_path, top_level, "open(f'{n}.txt', 'w').write('row')")[0] == [3] * CALLS


@pytest.mark.slow
def test_workflow_function_removes_the_semaphores_of_its_module(server, tmp_path):
    top_level = "import multiprocessing\nLOCK = multiprocessing.get_context('spawn').Lock()"
    (tmp_path / "flow.py").write_text(FLOW.format(top_level=top_level, expression="n", calls=1))
    done = Terminal(tmp_path, server.environment).run("run", "flow.py")
    assert (done.returncode, "leaked semaphore" in done.stdout + done.stderr) == (0, False)
