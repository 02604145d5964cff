"""Tests for which commands the `warrener` program hands over, and for what it imports to do that."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from warrener_services.cli.launch.entry_point import can_hand_over


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("run flow.yaml -j 4 results/a.txt", True),
        ("validate flows/a.yml", True),
        ("run flows/etl.py:daily", True),
        ("runs", True),
        ("runs --json", True),
        ("logs last plot", True),
        ("", True),
        ("clean --help", True),
        ("run --on host flow.yaml --help", False),
        ("run flow.py --in-process", False),
        ("run - --params values.yaml", False),
        ("run flow.yaml --params /dev/fd/63", False),
        ("run flow.yaml --target=ssh://hpc", False),
        ("run flow.yaml --profile cluster", False),
        ("--profile cluster status last", False),
        ("runs delete last", False),
        ("debug last", False),
    ],
)
def test_only_commands_without_prompts_are_handed_over(line: str, expected: bool) -> None:
    assert can_hand_over(line.split()) == expected


def test_handing_over_needs_few_modules() -> None:
    script = (
        "import sys; from warrener_services.cli.launch import entry_point; "
        "entry_point.describe_process(); print(*sys.modules)"
    )
    loaded = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout.split()
    assert len(loaded) <= 80, loaded


def test_run_starts_its_server_before_importing_typer_and_removes_it_if_the_file_is_invalid(tmp_path: Path) -> None:
    script = (
        "import sys; from warrener_services.cli.launch.entry_point import main\n"
        "sys.addaudithook(lambda event, _: event == 'subprocess.Popen' and print('typer' in sys.modules))\n"
        "main()"
    )
    (tmp_path / "empty.yaml").touch()
    variables = {name: value for name, value in os.environ.items() if name != "WARRENER_STATE"}
    command = [sys.executable, "-c", script, "run", "empty.yaml"]
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (2, "False\n")
    assert not (tmp_path / ".warrener").exists()


def test_ctrl_c_while_the_modules_load_prints_no_traceback(tmp_path: Path) -> None:
    script = (
        "import signal, sys; from warrener_services.cli.launch.entry_point import main\n"
        "signal.signal(signal.SIGINT, signal.default_int_handler)\n"
        "sys.addaudithook(lambda event, args: args[:1] == ('typer',) and signal.raise_signal(signal.SIGINT))\n"
        "main()"
    )
    command = [sys.executable, "-c", script, "--help"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (130, "")


@pytest.mark.parametrize("command", [[], ["-m", "warrener_services.cli", "validate"]], ids=["script", "command"])
def test_file_that_hides_a_standard_module_is_named(tmp_path: Path, command: list[str]) -> None:
    (tmp_path / "flow.py").write_text("from warrener import workflow")
    (tmp_path / "resource.py").touch()
    done = subprocess.run([sys.executable, *command, tmp_path / "flow.py"], capture_output=True, text=True, check=False)
    assert f"{tmp_path}/resource.py hides Python's own module `resource`" in " ".join(done.stderr.split())
