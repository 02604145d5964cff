"""Which files of a project a call gets because its code names them."""

from __future__ import annotations

import ast
import sys
from pathlib import Path
from types import ModuleType, SimpleNamespace

import pytest

from warrener.fs.python_imports import LocalModule
from warrener.packaging.reachability import build_graph
from warrener.sdk.watching.code_graph import CodeGraph
from warrener.sdk.workflow_function.fingerprints import Fingerprints

FILES = (
    "rates.csv", "out.csv", "my rates.csv", "wh.duckdb", "run.log", "model.bin", "data/a.csv", "data/b.csv",
    "data/7.csv", "data/007.csv", "lake/2026/x.parquet",
)  # fmt: skip
TOP = """\
import os, subprocess
from dataclasses import dataclass
from pathlib import Path
import library as lib
task = lambda function: function
HERE = Path(__file__).parent
DATA = Path(os.environ["DATA"])
CONFIG = {"in": "rates.csv", "out": "out.csv", "by_name": {"a": "data/a.csv", "b": "data/b.csv"}}
TABLES = ["data/a.csv", "data/b.csv"]
QUERY = "select * from 'rates.csv' join data using (id)"
PASSWORD = os.environ["PASSWORD"]
@dataclass
class Settings:
    folder: str = "data"
    @property
    def first(self): return f"{self.folder}/a.csv"
SETTINGS = Settings()
def load(name): return lib.read_csv(DATA / f"{name}.csv")
def unused(): return lib.read_csv("model.bin")
"""
LATE = """\
from pathlib import Path
import library as lib
FOLDER = Path(__file__).parent / "data"
TABLE = "data/b.csv"
RATES = lib.read_csv("rates.csv")
"""


@pytest.fixture
def find(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    for name in FILES:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DATA", str(tmp_path / "data"))
    monkeypatch.setenv("PASSWORD", "hunter2")
    monkeypatch.setitem(sys.modules, "library", ModuleType("library"))

    def find(body: str, x: object = "a", *, is_cached: bool = True, declared=(), has_source: bool = True):
        sources = {"named_flow": f"{TOP}@task\ndef t(x):\n    {body}", "named_late": LATE}
        monkeypatch.setitem(sys.modules, "named_flow", module := ModuleType("named_flow"))
        module.__file__ = str(tmp_path / "named_flow.py")
        exec(sources["named_flow"], vars(module))
        sources = sources if has_source else {}
        modules = {name: LocalModule(Path(f"{name}.py"), b"", frozenset()) for name in sources}
        trees = {name: ast.parse(text) for name, text in sources.items()}
        graph = CodeGraph(build_graph(modules, trees, {}, {f"{name}.py": f"{name}.py" for name in sources}))
        fingerprints = Fingerprints(graph, str(tmp_path), {}.__getitem__)
        roots = fingerprints.find_task(module.t, [])
        names = fingerprints.paths.list_for_call(roots, module.t, {"x": x})
        found = fingerprints.find_files(names, declared, is_cached=is_cached)
        return {use: " ".join(paths) for use, paths in found.items() if paths}

    return find


@pytest.mark.parametrize(
    ("body", "x", "expected"),
    [
        ("lib.read_csv('rates.csv')", "a", "rates.csv"),
        ("lib.read_csv(source='./data/../rates.csv')", "a", "rates.csv"),
        ("lib.read_csv(HERE / 'rates.csv')", "a", "rates.csv"),
        ("lib.read_csv(Path(__file__).parents[0] / 'rates.csv')", "a", "rates.csv"),
        ("lib.read_csv(os.path.join(os.path.dirname(__file__), 'rates.csv'))", "a", "rates.csv"),
        ("lib.read_csv(Path.cwd() / 'rates.csv')", "a", "rates.csv"),
        ("lib.read_csv(f'data/{x}.csv')", "a", "data/a.csv"),
        ("lib.read_csv(f'data/{x}.csv')", 7, "data/7.csv"),
        ("lib.read_csv(f'data/{x:03}.csv')", 7, "data/*.csv/"),
        ("lib.read_csv(f'data/{x + 1}.csv')", 6, "data/*.csv/"),
        ("lib.read_csv(f'data/{lib.fix(x)}.csv')", "A", "data/*.csv/"),
        ("lib.read_csv(f'data/{x.lower()}.csv')", "A", "data/a.csv"),
        ("lib.read_csv(x.replace('a.', 'b.'))", "data/a.csv", "data/b.csv"),
        ("lib.read_csv(x.with_name('b.csv'))", Path("data/a.csv"), "data/b.csv"),
        ("lib.read_csv(f'data/{x.id}.csv')", SimpleNamespace(id="b"), "data/b.csv"),
        ("lib.read_csv(x['file'])", {"file": "data/b.csv", "other": "out.csv"}, "data/b.csv"),
        ("lib.read_csv(x / 'b.csv')", Path("data"), "data/b.csv"),
        ("lib.read_csv(Path(os.environ['DATA']) / 'b.csv')", "a", "data/b.csv"),
        ("lib.read_csv(os.getenv('DATA') + '/b.csv')", "a", "data/b.csv"),
        ("load(x)", "b", "data/b.csv"),
        ("load(x.id)", SimpleNamespace(id="b"), "data/b.csv"),
        ("lib.read_csv(CONFIG['in'])", "a", "rates.csv"),
        ("lib.read_csv(CONFIG.get('in'))", "a", "rates.csv"),
        ("paths = CONFIG['by_name']; lib.read_csv(paths[x])", "b", "data/b.csv"),
        ("lib.read_csv(TABLES[x])", 1, "data/b.csv"),
        ("lib.read_csv(TABLES)", "a", "data/a.csv data/b.csv"),
        ("lib.read_csv(f'{SETTINGS.folder}/a.csv')", "a", "data/a.csv"),
        ("lib.sql(QUERY)", "a", "rates.csv"),
        ("lib.sql(x)", "from 'my rates.csv'", "my rates.csv rates.csv"),
        ("lib.sql(f\"from read_csv('{DATA / x}.csv')\")", "a", "data/a.csv"),
        ("lib.sql(\"from 'lake/**/*.parquet'\")", "a", "lake/**/*.parquet/"),
        ("lib.scan_parquet('lake')", "a", "lake/"),
        ("lib.read_csv('/cluster/only.csv')", "a", "/cluster/only.csv/"),
        ("import named_late", "a", "rates.csv"),
    ],
)
def test_file_that_a_reader_gets_is_an_input(find, body: str, x: object, expected: str) -> None:
    assert find(body, x) == {"read": expected}


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("return x + 'text', lib.col('data'), os.makedirs('data'), open('rates.csv')", {}),
        ("lib.add('run.log')", {}),
        ("os.system('tail run.log')", {"pass": "run.log"}),
        ("x.write_csv(DATA / 'new.csv')", {"write": "data/new.csv"}),
        ("x.write_csv(f'new/{lib.fix(x)}.csv')", {"write": "new/*.csv"}),
        ("lib.sql(\"copy t to 'lake'\")", {"write": "lake"}),
        ("lib.Model('model.bin')", {"pass": "model.bin"}),
        ("lib.Table(Path('lake'))", {"pass": "lake/"}),
        ("subprocess.run(['wc', 'rates.csv'])", {"pass": "rates.csv"}),
        ("os.system('sort rates.csv > out.csv')", {"pass": "rates.csv", "write": "out.csv"}),
        ("subprocess.run('grep -rh 2 data || true', shell=True)", {"pass": "data/"}),
        ("subprocess.run(['grep', '-r', x, 'data'], cwd='lake')", {"pass": "data/"}),
        ("os.system('true; tool --from=lake')", {"pass": "lake/"}),
        ("os.system('mkdir -p data && echo data; lake')", {}),
        (r"os.system(r'tail my\ rates.csv')", {"pass": "my rates.csv rates.csv"}),
        ("lib.connect('file:my%20rates.csv?cache=shared&mode=ro')", {"read": "my rates.csv"}),
        ("lib.connect(f'file://{DATA}/a.csv?mode=ro')", {"read": "data/a.csv"}),
        ("[lib.read_csv(one) for one in TABLES]", {"pass": "data/a.csv data/b.csv"}),
        ("lib.read_csv(SETTINGS.first)", {"pass": "data/a.csv"}),
        ("x.write_csv(CONFIG['out']); print('wrote out.csv')", {"write": "out.csv"}),
        ("lib.connect('wh.duckdb')", {"read": "wh.duckdb", "update": "wh.duckdb"}),
        ("import named_late as late; lib.read_csv(late.TABLE)", {"read": "data/b.csv rates.csv"}),
        ("import named_late as late; lib.read_csv(late.FOLDER / 'a.csv')", {"read": "data/a.csv rates.csv"}),
    ],
)
def test_other_uses(find, body: str, expected: dict[str, str]) -> None:
    assert find(body) == expected


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("lib.read_csv(f'data/{x}.csv')", {"read": "data/a.csv"}),
        ("lib.read_csv(f'data/{lib.fix(x)}.csv'), print('rates.csv')", {"watch": "data/*.csv/ rates.csv"}),
        ("lib.Model('model.bin')", {"watch": "model.bin"}),
        ("os.system('grep -r 2 data')", {"watch": "data/"}),
        ("lib.connect('wh.duckdb')", {"update": "wh.duckdb", "watch": "wh.duckdb"}),
    ],
)
def test_uncached_call_only_watches_what_it_may_read(find, body: str, expected: dict[str, str]) -> None:
    assert find(body, is_cached=False) == expected


def test_declared_input_with_a_placeholder_tells_which_file_a_computed_name_means(find) -> None:
    body = "lib.read_csv(f'data/{lib.fix(x)}.csv')"
    assert find(body, declared=["data/{x}.csv"]) == {}
    assert find(body, declared=["data/b.csv"]) == {"read": "data/*.csv/"}


@pytest.mark.parametrize(
    "body",
    ["lib.connect(PASSWORD)", "lib.read_csv(f'/api/{PASSWORD}.csv')", "lib.sql(f'attach {PASSWORD}.db'), PASSWORD"],
)
def test_value_of_a_variable_is_not_listed_unless_it_is_a_file(find, body: str) -> None:
    assert find(body) == {}


def test_function_without_source_names_files_by_its_constants_and_variables(find) -> None:
    assert find("lib.read_csv('rates.csv'), load(x)", has_source=False) == {"pass": "*.csv data/ data/*.csv rates.csv"}


def test_many_paths_are_replaced_by_a_pattern_that_covers_them(find) -> None:
    paths = [f"data/{number}.txt" for number in range(300)]
    for path in paths:
        Path(path).touch()
    assert find("lib.read_csv(x)", paths) == {"read": "data/*.txt"}


def test_method_of_a_path_that_changes_files_is_not_called(find) -> None:
    find("x.replace('moved.csv')", Path("rates.csv"))
    assert Path("rates.csv").exists()


def test_computed_name_may_lie_beside_a_file_that_an_argument_names(find) -> None:
    assert find("lib.read_csv(x[:-5] + '7.csv')", "data/a.csv")["read"] == "data/*7.csv/"
