"""Code that may use a relative path is found, and code that cannot is not."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from warrener.fs.python_imports import LocalModule
from warrener_services.cli.working_directory import find_relative_path

HEADER = (
    "import library, os, subprocess as sp, tempfile; import pandas as pd; from pathlib import Path; "
    "from warrener import shell, task\n"
)


def find(code: str, directory: Path, **arguments: Any) -> str:
    (directory / "data").mkdir()
    module = LocalModule(Path("flow.py").absolute(), (HEADER + code).encode(), frozenset())
    return find_relative_path({"flow": module}, "flow", arguments, [directory])


@pytest.mark.parametrize(
    "code",
    [
        'open("settings")',
        'Path("out").mkdir()',
        "def read(name): return open(name)",
        "def read(path): return path.read_text()",
        "pd.read_csv(os.environ['TABLE'])",
        'frame.to_parquet(f"{day}")',
        'library.load("data")',
        "library.query(\"select * from 'sales.csv'\")",
        'sp.run(["make"])',
        'shell("make")',
        "os.listdir()",
        "Path.cwd()",
        'task(outputs=["result"])',
        'Path(__file__).parent.joinpath("a").write_text(open("b").read())',
        'os.rename("/tmp/a", name)',
        'p = "/tmp/a"; p = name; open(p)',
    ],
)
def test_relative_path_is_found(code: str, tmp_path: Path) -> None:
    assert find(code, tmp_path) == "flow.py:2"


@pytest.mark.parametrize(
    "code",
    [
        "print(pd.Series([1, 2]).mean(), {'data': 1}['data'])",
        'HERE = Path(__file__).parent\ndef read(name): return open(HERE / "data" / f"{name}.csv")',
        'open(os.path.join(os.path.dirname(__file__), "a.txt"))',
        'def read(path): return open(path)\nread.map(sorted(Path("/srv").glob("*.csv")))',
        'def make(): return Path("/srv/a.csv")\npd.read_csv(make.submit())',
        'with tempfile.TemporaryDirectory() as d: Path(d, "a.txt").write_text("x")',
        'with Path("/srv/a").open("w") as file: frame.to_csv(file)',
        'pd.read_csv("https://example.org/a.csv")',
        'if __name__ == "__main__": open("result.txt")',
    ],
)
def test_code_without_relative_paths_passes(code: str, tmp_path: Path) -> None:
    assert find(code, tmp_path) == ""


@pytest.mark.parametrize(
    ("value", "place"), [("/srv/a", ""), (Path("/srv/a"), ""), ("a", "flow.py:2"), (Path("a"), "the parameter source")]
)
def test_parameters_count_with_their_values(value: object, place: str, tmp_path: Path) -> None:
    assert find("def flow(source): return open(source)", tmp_path, source=value) == place
