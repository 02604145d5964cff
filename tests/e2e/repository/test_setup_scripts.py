"""The setup scripts install packages from the index that the system configures, and hard-code no package server."""

from __future__ import annotations

import hashlib
import re
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Callable, Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from importlib.metadata import distribution
from pathlib import Path
from threading import Thread

import pytest
from uv import find_uv_bin

from benchmarks import checkout as commit
from tests.support.examples import list_example_files

ROOT = Path(__file__).parents[3]
SCANNED_PATHS = [
    ".ci",
    "benchmarks",
    "deploy/compose",
    "docker-compose.yml",
    "docs",
    "plugins",
    "pyproject.toml",
    "README.md",
    "requirements",
    "scripts",
    "services",
    "tests/chaos",
    "tests/support",
]
NEEDED = ("scripts/setup", "services/warrener_services/env_setup/builders/pip_config.py")


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Provide a checkout with one requirement, which exists only in its `simple/probe` directory."""
    directory = tmp_path / "checkout"
    for name in NEEDED:
        (directory / name).parent.mkdir(parents=True)
        shutil.copy(ROOT / name, directory / name)
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", directory / ".venv"], check=True)
    (directory / ".python-version").write_text(f"{sys.version_info.major}.{sys.version_info.minor}\n")
    (directory / ".venv/bin/uv").symlink_to(find_uv_bin())
    wheel = directory / "simple/probe/probe-1-py3-none-any.whl"
    wheel.parent.mkdir(parents=True)
    with zipfile.ZipFile(wheel, "w") as files:
        files.writestr("probe.py", "")
        files.writestr("probe-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: probe\nVersion: 1\n")
        files.writestr("probe-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        files.writestr("probe-1.dist-info/RECORD", "")
    (directory / "requirements").mkdir()
    digest = hashlib.sha256(wheel.read_bytes()).hexdigest()
    (directory / "requirements/run.lock").write_text(f"probe==1 --hash=sha256:{digest}\n")
    (directory / "pyproject.toml").write_text('[project]\nname = "nothing"\nversion = "1"\n')
    return directory


@pytest.fixture
def index(checkout: Path) -> Iterator[str]:
    """Provide the URL of a package index that serves the requirement."""
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=str(checkout))) as server:
        thread = Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}/simple"
        server.shutdown()
        thread.join()


def by_variable(_home: Path, index: str, _wheels: Path) -> dict[str, str]:
    return {"PIP_INDEX_URL": index}


def by_file(home: Path, index: str, _wheels: Path) -> dict[str, str]:
    (home / ".config/pip").mkdir(parents=True)
    (home / ".config/pip/pip.conf").write_text(f"[global]\nindex-url = {index}\n")
    return {}


def by_find_links_only(_home: Path, _index: str, wheels: Path) -> dict[str, str]:
    return {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(wheels)}


@pytest.mark.slow
@pytest.mark.parametrize("configure_index", [by_variable, by_file, by_find_links_only])
def test_setup_installs_from_index_configured_for_pip(
    checkout: Path, index: str, tmp_path: Path, configure_index: Callable[[Path, str, Path], dict[str, str]]
) -> None:
    environ = {
        "PATH": "/usr/bin:/bin",
        "HOME": str(tmp_path),
        **configure_index(tmp_path, index, checkout / "simple/probe"),
    }
    done = subprocess.run(
        [checkout / "scripts/setup", "run"], env=environ, capture_output=True, text=True, check=False, timeout=60
    )  # The script fails at its last step, because this checkout has no Warrener to install.
    assert list(checkout.glob(".venv/lib/*/site-packages/probe.py")), done.stderr


@pytest.mark.slow
def test_setup_reinstalls_whenever_entry_points_change(checkout: Path) -> None:
    """This includes a change back to an earlier state, as when switching between branches."""
    (checkout / NEEDED[1]).write_text('import sys; print(*sys.argv, file=open("uv.log", "a"))')
    (checkout / "requirements/test.lock").touch()

    def count_installs(project: str, component: str) -> int:
        (checkout / "pyproject.toml").write_text(project)
        subprocess.run([checkout / "scripts/setup", component], env={"PATH": "/usr/bin:/bin"}, check=True)
        return (checkout / "uv.log").read_text().count("-e .")

    steps = [("a", "test"), ("a", "run"), ("a", "test"), ("b", "run"), ("a", "test")]
    assert [count_installs(*step) for step in steps] == [1, 2, 2, 3, 4]


def test_exported_commit_uses_same_package_index(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    repository = tmp_path / "repository"
    (repository / "scripts").mkdir(parents=True)
    (repository / "scripts/setup").write_text('#!/bin/sh\necho "$UV_DEFAULT_INDEX" >"${0%/*}/index"\n')
    (repository / "scripts/setup").chmod(0o755)
    for args in ("init -q", "add .", "-c user.name=ada -c user.email=ada@burrow.example commit -q -m first"):
        subprocess.run(["git", *args.split()], cwd=repository, check=True)
    monkeypatch.setattr(commit, "_ROOT", repository)
    for name in ("UV_DEFAULT_INDEX", "UV_INDEX_URL", "PIP_NO_INDEX"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("PIP_INDEX_URL", "http://mirror.example/simple")
    exported = commit.export_commit("HEAD", tmp_path / "earlier")
    assert (exported / "scripts/index").read_text() == "http://mirror.example/simple\n"


def test_no_script_image_or_document_hard_codes_package_server() -> None:
    """Every script must use the pip and apt configuration of the system."""
    server = re.compile(r"pypi\.org|pythonhosted\.org|\w\.(debian|ubuntu)\.(org|com|net)|//[^/\s]*/simple\b")
    files = [path for place in SCANNED_PATHS for path in [ROOT / place, *(ROOT / place).rglob("*")] if path.is_file()]
    files += list_example_files()
    assert [path for path in files if server.search(path.read_text(errors="replace"))] == []


@pytest.mark.parametrize("lock", sorted(path.name for path in (ROOT / "requirements").glob("*.lock")))
def test_lock_files_are_not_limited_to_one_platform_wheel(lock: str) -> None:
    single = re.findall(r"^(\w\S*==\S+).*\n +--hash=\S+$", (ROOT / "requirements" / lock).read_text(), re.MULTILINE)
    single = [item for item in single if not item.startswith("connection-pool==")]  # It is published only as source.
    assert [
        item for item in single if "Tag: py3-none-any" not in distribution(item.partition("=")[0]).read_text("WHEEL")
    ] == []
