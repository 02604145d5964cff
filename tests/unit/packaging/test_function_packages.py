"""What the code package of a Python workflow contains, and when the fingerprints of its functions change."""

from __future__ import annotations

import importlib
import inspect
import json
import pickle
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType

import pytest

from warrener.core.errors import InvalidRequestError
from warrener.fs.permissions import FilePermissions, use_permissions
from warrener.packaging.function_packages import FunctionPackage
from warrener.packaging.uploads import Upload
from warrener.sdk.caller.imported_files import MAX_DATA_FILE_BYTES, watch_imports
from warrener.sdk.job_protocol import CATALOG_FILE

ETL = """\
import json, pytest
from lab.model import fit
LIMIT = 1
from datetime import date
from math import floor
from warrener import task

def scale(x: "date"):
    return floor(x * LIMIT)

@task
def used(x):
    import lazy
    return fit(scale(x))

def unrelated():
    return 1

if __name__ == "__main__":
    print(1)
"""
PROJECT = {
    "etl.py": ETL,
    "lazy.py": "import importlib\nimportlib.import_module('space.dynamic')\n",
    "space/dynamic.py": "",
    "space/table.csv": "",
    "never_imported.py": "",
    "data/big.csv": "",
    "results/out.txt": "",
    "src/lab/__init__.py": "",
    "src/lab/model.py": "from .maths import fit\n",
    "src/lab/maths.py": "def fit(x):\n    return x\n",
    "src/lab/templates/report.html": "<p>",
    "src/lab/.env": "",
    "src/lab/credentials.json": "",
    "src/lab/warrener.toml": "",
    "src/lab/.warrener/state.db": "",
    "src/lab/results/out.txt": "",
}
Loader = Callable[..., ModuleType]


@pytest.fixture
def load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Loader]:
    """Provide a function that writes the project, with one text replaced in one file, and imports it afresh."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.syspath_prepend(tmp_path / "src")
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    watch_imports()

    def forget() -> None:
        for name in [name for name in sys.modules if name.partition(".")[0] in ("etl", "lab")]:
            del sys.modules[name]

    def load_project(file: str = "", old: str = "", new: str = "") -> ModuleType:
        for name, text in PROJECT.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text.replace(old, new) if name == file else text)
        forget()
        importlib.invalidate_caches()
        return importlib.import_module("etl")

    yield load_project
    forget()


def build(module: ModuleType) -> Upload:
    return FunctionPackage(module.used, entry=Path(module.__file__)).build()


def test_package_has_the_local_imports_and_nothing_else(load: Loader) -> None:
    package = build(load())
    assert {*package.modules} == {
        ".catalog.json", ".graph.json", ".has-data", ".origins.json", "etl.py", "lazy.py", "space/dynamic.py",
        "lab/__init__.py", "lab/model.py", "lab/maths.py", "lab/templates/report.html",
    }  # fmt: skip
    assert build(load()).digest == package.digest


@pytest.mark.sampled
@pytest.mark.expensive
@pytest.mark.parametrize(
    ("file", "old", "new", "changes"),
    [
        ("etl.py", "fit(scale(x))", "fit(scale(-x))", True),
        ("etl.py", "x * LIMIT", "x + LIMIT", True),
        ("etl.py", "LIMIT = 1", "LIMIT = 2", True),
        ("src/lab/maths.py", "return x", "return -x", True),
        ("lazy.py", "import importlib", "import importlib, os", True),
        ("src/lab/templates/report.html", "p", "b", True),
        ("etl.py", "json, pytest", "json, pytest, warnings", True),
        ("etl.py", "json, pytest", "json, pytest; from math import *", True),
        ("etl.py", "json, pytest", "json, pytest; import math as fit", True),
        ("etl.py", "import floor", "import floor, ceil", False),
        ("etl.py", "from math import floor", "", True),
        ("etl.py", "from datetime import date", "", True),
        ("etl.py", "json, pytest", "time, json, pytest; from pathlib import Path", False),
        ("etl.py", "return 1", "return 2", False),
        ("etl.py", "print(1)", "print(2)", False),
        ("etl.py", "LIMIT = 1", "\n\nLIMIT = 1  # A comment.", False),
    ],
)
def test_fingerprint_of_version_0_3_follows_the_code_that_a_function_uses(
    load: Loader, file: str, old: str, new: str, changes: bool
) -> None:
    before, after = (json.loads(build(load(*edit)).modules[CATALOG_FILE]) for edit in ((), (file, old, new)))
    assert (before["fingerprints"]["etl:used"] != after["fingerprints"]["etl:used"]) == changes


def test_file_that_a_package_lacks_stops_an_upload_until_it_is_ignored(load: Loader, tmp_path: Path) -> None:
    module = load()
    (tmp_path / "src/lab/secretome.csv").touch()
    (tmp_path / "src/lab/a.bin").write_bytes(bytes(MAX_DATA_FILE_BYTES + 1))
    (tmp_path / "src/lab/b.key").touch()
    package = build(module)
    assert {"lab/secretome.csv", "lab/a.bin", "lab/b.key"} & {*package.modules} == {"lab/secretome.csv"}
    package.check_files(is_local=True, is_embedded=True)
    (tmp_path / ".warrenerignore").write_text("\n".join({*package.left_out} - {"src/lab/a.bin", "src/lab/b.key"}))
    with pytest.raises(InvalidRequestError, match=r"a\.bin is larger than the 4 MiB.*b\.key may hold credentials"):
        build(module).check_files(is_local=False)
    (tmp_path / ".warrenerignore").write_text("\n".join(package.left_out))
    build(module).check_files(is_local=False)


def test_private_files_of_a_package_may_hold_credentials(load: Loader, tmp_path: Path) -> None:
    module = load()
    for name in ("secrets.py", "login.json"):
        (tmp_path / "src/lab" / name).write_text("'hush'")
        (tmp_path / "src/lab" / name).chmod(0o600)
    (tmp_path / "src/lab/maths.py").chmod(0o644)
    with use_permissions(FilePermissions(0o022)):
        with pytest.raises(InvalidRequestError, match=r"uploaded: src/lab/secrets\.py may hold credentials, because"):
            build(module).check_files(is_local=True, is_embedded=True)
        (tmp_path / ".warrenerignore").write_text("secrets.py\n")
        package = build(module)
    package.check_files(is_local=True, is_embedded=True)
    assert "src/lab/login.json" in package.left_out
    assert {"lab/secrets.py", "lab/login.json"} & {*package.modules} == set()


def test_private_module_that_is_imported_stops_an_upload_to_another_machine(load: Loader, tmp_path: Path) -> None:
    module = load()
    (tmp_path / "src/lab/__init__.py").chmod(0o644)
    (tmp_path / "src/lab/maths.py").chmod(0o600)
    with use_permissions(FilePermissions(0o022)):
        package = build(module)
    package.check_files(is_local=True, is_embedded=True)
    with pytest.raises(InvalidRequestError, match=r"src/lab/maths\.py is imported, so it cannot be left out"):
        package.check_files(is_local=False)


def test_package_keeps_the_imported_version_after_a_pull(load: Loader, tmp_path: Path) -> None:
    module = load()
    before = build(module).digest
    (tmp_path / "etl.py").write_text("def broken(:\n")
    (tmp_path / "lazy.py").write_text("import never_imported\n")
    (tmp_path / "space/dynamic.py").unlink()
    (tmp_path / "src/lab/maths.py").rename(tmp_path / "src/lab/algebra.py")
    assert build(module).digest == before
    assert inspect.getsource(module.fit) == "def fit(x):\n    return x\n"


@pytest.mark.parametrize(
    ("edited", "expected"), [("never_imported.py", (b"<b>", b"X = 1")), ("src/lab/model.py", (b"<p>", b""))]
)
@pytest.mark.slow
def test_other_files_come_from_the_disk_unless_an_imported_module_has_changed(
    load: Loader, tmp_path: Path, edited: str, expected: tuple[bytes, bytes]
) -> None:
    module = load()
    (tmp_path / "src/lab/templates/report.html").write_text("<b>")
    (tmp_path / "space/dynamic.py").write_text("X = 1")
    (tmp_path / edited).write_text("# A comment.\n")
    files = build(module).modules
    assert (files["lab/templates/report.html"], files["space/dynamic.py"]) == expected


@pytest.mark.slow
def test_renamed_package_is_sent_without_the_files_that_git_ignores(load: Loader, tmp_path: Path) -> None:
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    (tmp_path / ".gitignore").write_text("*.html\n")
    module = load()
    (tmp_path / "src/lab").rename(tmp_path / "src/laboratory")
    files = {name for name in build(module).modules if name.startswith("lab")}
    assert files == {"lab/__init__.py", "lab/model.py", "lab/maths.py"}


@pytest.mark.slow
def test_reload_gives_the_new_version_and_keeps_it(load: Loader, tmp_path: Path) -> None:
    module = load()
    build(module)
    (tmp_path / "etl.py").write_text(ETL.replace("LIMIT = 1", "LIMIT = 2"))
    importlib.reload(module)
    assert b"LIMIT = 2" in build(module).modules["etl.py"]
    (tmp_path / "etl.py").write_text(ETL.replace("LIMIT = 1", "LIMIT = 3"))
    assert b"LIMIT = 2" in build(module).modules["etl.py"]


@pytest.mark.slow
def test_function_that_autoreload_has_replaced_gives_the_new_version(load: Loader, tmp_path: Path) -> None:
    module = load()
    build(module)
    path = tmp_path / "src/lab/maths.py"
    path.write_text("def fit(x):\n    return -x\n")
    module.fit.__code__ = compile(path.read_text(), path, "exec").co_consts[0]
    assert build(module).modules["lab/maths.py"] == b"def fit(x):\n    return -x\n"


@pytest.mark.slow
def test_program_that_has_reloaded_only_a_part_of_a_pull_is_rejected(load: Loader, tmp_path: Path) -> None:
    module = load()
    build(module)
    (tmp_path / "src/lab/maths.py").write_text("def fit(x):\n    return -x\n")
    (tmp_path / "etl.py").write_text(ETL.replace("LIMIT = 1", "LIMIT = 2"))
    importlib.reload(module)
    with pytest.raises(InvalidRequestError, match=r"maths\.py has been edited since .* modules of two versions"):
        build(module)


def test_function_that_cannot_be_imported_is_pickled_with_its_modules(load: Loader) -> None:
    fit = load().fit

    def inner(x):
        return fit(x)

    package = FunctionPackage(inner)
    assert {package.name.replace(":", "/"), "lab/maths.py"} <= {*package.build().modules}


def test_pickled_function_reads_the_environment_of_its_job(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("API_KEY", "hunter22")
    cell: dict = {"__name__": "cell"}
    exec("from os import environ\ndef get_key(): return environ['API_KEY']", cell)
    function = cell["get_key"]
    function.__module__ = None
    files = FunctionPackage(function).build().modules
    (pickled,) = (content for name, content in files.items() if name.startswith("__pickled__/"))
    assert b"hunter22" not in pickled
    monkeypatch.setenv("API_KEY", "the worker's")
    assert pickle.loads(pickled)[0]() == "the worker's"
