"""Which edits change the fingerprint of a task, and which data files its job compares before it starts."""

from __future__ import annotations

import ast
import importlib
import json
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from tests.support.generated_packages import GeneratedPackage
from tests.support.sampling import SEED
from warrener.fs.python_imports import LocalModule
from warrener.packaging.data_references import DataFile
from warrener.packaging.function_packages import FunctionPackage
from warrener.packaging.reachability import build_graph
from warrener.sdk.watching.code_graph import CodeGraph
from warrener.sdk.watching.packaged_files import GRAPH_FILE
from warrener.sdk.workflow_function.fingerprints import Fingerprint, Fingerprints
from warrener_services.control_plane.cache.cache_keys import describe_key_change, match_fingerprint_form

LIB = """\
import logging, re
from dataclasses import dataclass
from functools import wraps
from pathlib import Path
HERE = Path(__file__).parent
LOG = logging.getLogger(__name__)
LIMIT = 'limit'
QUERY = HERE / 'sql' / 'b.sql'
PAGE = (HERE / 'page.html').read_text().strip()
def timed(function):
    @wraps(function)
    def wrapper(): return function()
    return wrapper
def used(): return 'used'
@timed
def other(): return 'other'
@dataclass
class Report:
    def render(self): return 'render'
REPORT = Report()
def read(name): return (HERE / 'sql' / f'{name}.sql').read_text()
if __name__ == '__main__':
    print('main')
"""
DATA = {"page.html": "{% include 'foot.html' %}", "foot.html": "", "sql/a.sql": "", "sql/b.sql": "", "ref.db": ""}
MARKS = ("limit", "used", "other", "render", "main")


def build(body: str, top: str = "", lib: str = LIB, data: dict[str, str] = DATA) -> CodeGraph:
    imports = "import sys, pickle, sqlite3\nfrom pkg import lib\nfrom warrener import task"
    flow = f"{imports}\n{top}\n@task\ndef t(x):\n    {body}"
    sources = {"flow": ("flow.py", flow), "pkg": ("pkg/__init__.py", ""), "pkg.lib": ("pkg/lib.py", lib)}
    modules = {name: LocalModule(Path(path), b"", frozenset()) for name, (path, _) in sources.items()}
    files = {f"pkg/{name}": DataFile(f"/p/pkg/{name}", f"pkg/{name}", text.encode()) for name, text in data.items()}
    origins = {path: path for path in (*files, *(path for path, _ in sources.values()))}
    trees = {name: ast.parse(text) for name, (_, text) in sources.items()}
    return CodeGraph(build_graph(modules, trees, files, origins))


def compute(graph: CodeGraph) -> Fingerprint:
    return Fingerprints(graph, None, {}.__getitem__).compute(frozenset(graph.find("flow:t")), is_cached=True)


@pytest.mark.parametrize(
    ("body", "top", "expected"),
    [
        ("return x", "", ""),
        ("return lib.used()", "", "used"),
        ("return [lib for lib in x], (lambda lib: lib)", "", ""),
        ("return lib.REPORT.render()", "", "render"),
        ("return f()", "from pkg.lib import used as f, other", "used"),
        ("return used()", "try:\n    from pkg.lib import *\nexcept ImportError:\n    pass", "used"),
        ("return x.query('a > @LIMIT')", "from pkg.lib import LIMIT", "limit"),
        ("return x", "lib.used = lib.other", "used other"),
        ("return x", "sys.setprofile(lib.used)", "used"),
        ("return x", "def setup():\n    x = sys.path\n    x.append(lib.LIMIT)\nDONE = setup()", "limit"),
        ("return x", "def load():\n    x = []\n    x.append(lib.LIMIT)\n    return x\nROWS = load()", ""),
        ("return pickle.loads(x)", "", "render"),
        ("return getattr(lib, x)()", "", "limit used other render"),
        ("return globals()[x]", "", "limit used other render"),
        ("return sys.modules[x]", "", "limit used other render"),
        ("return x(['python', '-m', 'pkg.lib'])", "", "limit used other render main"),
    ],
)
def test_fingerprint_covers_the_definitions_that_a_task_can_reach(body: str, top: str, expected: str) -> None:
    before = compute(build(body, top)).digest
    edited = {mark: compute(build(body, top, LIB.replace(f"'{mark}'", "'new'"))).digest for mark in MARKS}
    assert " ".join(mark for mark in MARKS if edited[mark] != before) == expected


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("return x", ""),
        ("return lib.PAGE", "foot.html:read page.html"),
        ("return lib.read('a')", "sql/a.sql"),
        ("return lib.QUERY.read_text()", "sql/b.sql"),
        ("return lib.HERE.joinpath('sql', x).read_text()", "sql/a.sql sql/b.sql"),
        ("return [one.read_text() for one in lib.HERE.glob('sql/a*')]", "sql/a.sql:read"),
        ("return lib.read(x)", "sql/a.sql sql/b.sql"),
        ("return (lib.QUERY.parent / x).read_text()", "sql/a.sql sql/b.sql"),
        ("return (lib.QUERY.parent.parent / 'ref.db').read_text()", "ref.db"),
        ("return (lib.HERE / 'sql' / '..' / 'ref.db').read_text()", "ref.db"),
        ("return (lib.HERE.parent / 'pkg' / 'ref.db').read_text()", "ref.db"),
        ("return map(lib.read, x)", "sql/a.sql sql/b.sql"),
        ("return x.listdir(lib.HERE / 'sql')", "sql/a.sql:read sql/b.sql:read"),
        ("return x.sql(f\"from '{lib.HERE}/sql/b.*'\")", "sql/b.sql:read"),
        ("return x.run('psql -f pkg/sql/a.sql', shell=True)", "sql/a.sql:read"),
        ("path = lib.HERE / 'ref.db'; return sqlite3.connect(path)", "ref.db:update"),
        ("return x(lib.HERE)", "foot.html:read page.html:read ref.db:read sql/a.sql:read sql/b.sql:read"),
        ("(lib.HERE / 'ref.db').write_text(x.read(lib.HERE / 'ref.db'))", "ref.db:state"),
    ],
)
def test_task_reaches_the_data_files_that_it_may_name(body: str, expected: str) -> None:
    graph = build(body)
    nodes = (graph.nodes[number] for number in graph.reach(graph.find("flow:t")))
    kinds = dict[str, set[str]]()
    for node in (node for node in nodes if node.file.removeprefix("pkg/") in DATA):
        kinds.setdefault(node.file.removeprefix("pkg/"), set()).add(node.kind)
    found = (":".join([name, *sorted(kinds[name] - {"data"})[-1:]]) for name in sorted(kinds))
    assert " ".join(found) == expected


@pytest.mark.parametrize(
    ("edit", "expected"),
    [
        ({"lib": LIB.replace("'used'", "other()")}, "used in pkg/lib.py changed"),
        ({"lib": f"{LIB}LOG.setLevel(1)"}, "pkg/lib.py changed"),
        ({"data": DATA | {"sql/a.sql": "new"}}, "pkg/sql/a.sql changed"),
    ],
)
def test_miss_names_the_edited_function_or_file(edit: dict, expected: str) -> None:
    before, after = (
        {"code": digest, **{f"code:{name}": part for name, part in argument["parts"].items()}}
        for digest, argument in (compute(build("return lib.used(), lib.read('a')", **one)) for one in ({}, edit))
    )
    assert describe_key_change(before, after) == expected
    assert describe_key_change({"code": "of version 0.3"}, after) == "the code changed"


def test_call_is_compared_with_one_of_version_0_3_by_that_versions_fingerprint() -> None:
    call = {"fingerprint": "new", "kwargs": {"__code__": {"$type": "result", "value": {"earlier": "old"}}}}
    assert match_fingerprint_form(call, {"fingerprint": "any"})["fingerprint"] == "old"
    assert match_fingerprint_form(call, call)["fingerprint"] == "new"


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    yield tmp_path
    forget_modules()


def forget_modules() -> None:
    for name in [name for name in sys.modules if name.partition(".")[0] in ("flow", "pkg")]:
        del sys.modules[name]
    importlib.invalidate_caches()


def observe(package: GeneratedPackage, directory: Path) -> dict[str, tuple[int, str]]:
    """Return what each task gives in plain Python, with the fingerprint of that call."""
    package.write(directory)
    forget_modules()
    flow = importlib.import_module("flow")
    files = FunctionPackage(flow.flow, entry=directory / "flow.py").build().modules
    fingerprints = Fingerprints(CodeGraph(json.loads(files[GRAPH_FILE])), None, files.__getitem__)
    found = {}
    for name in package.arguments:
        function, argument = getattr(flow, name).function, eval(package.render_argument(name), vars(flow))
        roots = fingerprints.find_task(function, [type(argument), argument])
        found[name] = function(argument), fingerprints.compute(roots, is_cached=True).digest
    return found


def count_outcomes(rng: Random, directory: Path, edits: int) -> Counter[str]:
    """Edit one generated package, and count for each edit and task what has become of its key."""
    package = GeneratedPackage(rng)
    outcomes = Counter[str]()
    before = observe(package, directory)
    results = {(task, key): result for task, (result, key) in before.items()}
    for _ in range(edits):
        imports, reachable = package.list_imports(), {task: package.list_reachable(task) for task in before}
        edited = package.edit()
        after = observe(package, directory)
        for task, (result, key) in after.items():
            if results.setdefault((task, key), result) != result:
                outcomes["stale"] += 1
            elif key == before[task][1]:
                outcomes["kept"] += 1
            elif edited in reachable[task] or imports != package.list_imports():
                outcomes["needed" if result != before[task][0] else "possible"] += 1
            else:
                outcomes["wasted"] += 1
        before = after
    return outcomes


@pytest.mark.expensive
@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning")
def test_generated_edits_leave_no_stale_result_and_waste_none(project: Path) -> None:
    outcomes = count_outcomes(Random(SEED), project, 20)
    assert (outcomes["stale"], outcomes["wasted"], outcomes.total()) == (0, 0, 60)
