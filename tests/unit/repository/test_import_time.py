"""Tests that services import little at startup, so that they restart quickly after a crash."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from warrener.core.gc_tuning import GC_THRESHOLDS

pytestmark = pytest.mark.expensive


def printed_by(code: str) -> str:
    """Run `code` in a fresh Python interpreter, and return its output."""
    return subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.strip()


@pytest.mark.parametrize("worker", ["warrener_services.job_submission.__main__", "warrener.worker.startup"])
def test_worker_does_not_import_modules_of_other_services(worker: str) -> None:
    others = ("warrener.db", "warrener_services.env_setup.builders.pip", "httpx")
    script = f"import sys, {worker}; print([name for name in {others} if name in sys.modules])"
    assert printed_by(script) == "[]"


@pytest.mark.parametrize(
    "package", ["warrener_services.cli.commands", "warrener.workflows", "warrener_services.control_plane.db.rows"]
)
def test_modules_that_commands_load_do_not_import_sqlalchemy(package: str) -> None:
    script = (
        f"import importlib, pkgutil, sys; path = importlib.import_module('{package}').__path__\n"
        f"for module in pkgutil.walk_packages(path, '{package}.'): importlib.import_module(module.name)\n"
        "print('sqlalchemy' in sys.modules)"
    )
    assert printed_by(script) == "False"


SLOW_PACKAGES = {"aiosmtplib", "asyncssh", "httpx", "sqlalchemy.orm", "typer"}


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("service", "max_own_lines"),
    [
        ("gateway", 77_000),
        ("scheduler", 89_000),
        ("gossip", 38_000),
        ("job_submission", 57_000),
        ("env_setup", 32_000),
        ("data_staging", 43_000),
    ],
)
def test_started_service_imports_little_and_collects_garbage(service: str, max_own_lines: int) -> None:
    own = "(module.__file__ for name, module in sys.modules.items() if name.startswith('warrener'))"
    report = f"print(gc.isenabled(), sum(len(open(path).readlines()) for path in {own}), *sys.modules)"
    script = (
        "import asyncio, gc, runpy, sys\n"
        f"asyncio.Runner.run = lambda self, main: main.close() or {report}\n"
        f"runpy.run_module('warrener_services.{service}', run_name='__main__')"
    )
    is_collecting, lines, *loaded = printed_by(script).split()
    assert is_collecting == "True"
    assert not SLOW_PACKAGES & {*loaded}
    assert {name.rpartition(".")[2] for name in loaded if ".gateway.routes." in name} <= {"dependencies", "runs"}
    assert int(lines) <= max_own_lines


def test_gc_threshold_is_raised_before_heavy_imports() -> None:
    script = "import gc, sys, warrener_services; print(gc.get_threshold()[0], 'pydantic' in sys.modules)"
    assert printed_by(script) == f"{GC_THRESHOLDS[0]} False"


def test_validating_workflow_does_not_change_gc_threshold_of_users_program() -> None:
    workflow = "workflow: w\ntasks: {t: {stage: [{from: 'file:a', to: a}]}}"
    script = (
        "import gc, sys; from warrener.workflows import loader; gc.set_threshold(123); "
        f"loader.load_workflow({workflow!r}); "
        "print(gc.get_threshold()[0], 'warrener_services' in sys.modules)"
    )
    assert printed_by(script) == "123 True"


def test_client_imports_only_message_modules_that_it_needs() -> None:
    script = (
        "import sys, warrener.client.sync_client; "
        "print(*(name for name in sys.modules if 'warrener.messages.' in name))"
    )
    assert set(printed_by(script).split()) == {f"warrener.messages.{name}" for name in ("base", "usage_and_progress")}


@pytest.mark.parametrize("args", [["runs"], ["status", "01h8xk2m"]])
def test_read_only_command_does_not_import_yaml_or_jinja(args: list[str], tmp_path: Path) -> None:
    script = "import atexit, sys; atexit.register(lambda: print('jinja2' in sys.modules, 'yaml' in sys.modules))"
    command = [sys.executable, "-c", f"{script}\nfrom warrener_services.cli.__main__ import main; main()", *args]
    environment = {**os.environ, "WARRENER_STATE": str(tmp_path)}
    loaded = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert "cannot reach the gateway" in loaded.stderr
    assert loaded.stdout.strip() == "False False"
