"""Mistakes that new users make. Each error message must say what is wrong, where, and how to fix it."""

from __future__ import annotations

import re
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.terminal import Terminal

pytestmark = pytest.mark.slow

APP = """\
import warrener


@warrener.task(worker="numbers")
def double(x: int) -> int:
    return 2 * x
"""


class MistakeTerminal(Terminal):
    """A terminal with helpers for entering invalid input."""

    def write_file(self, name: str, text: str | bytes) -> str:
        (self.directory / name).write_bytes(text if isinstance(text, bytes) else text.encode())
        return name

    def run_expecting_error(self, *args: str, code: int = 2, **given: str) -> str:
        """Run a command that must fail without a traceback, and return its output."""
        done = self.run(*args, **given)
        output = done.stdout + done.stderr
        assert done.returncode == code, output
        assert "Traceback" not in output
        return output

    def run_tasks(self, tasks: str) -> str:
        """Submit a workflow with these tasks, wait for the run to finish, and return the output of `status`."""
        done = self.run("submit", self.write_file("now.yaml", f"workflow: now\ntasks:\n{tasks}"), "--watch")
        assert done.returncode in (0, 1), done.stderr
        started = re.match(r"Started run (\w+) of now\.", done.stdout)
        assert started, done.stdout
        return self.run("status", started[1]).stdout


def _terminal(directory: Path) -> MistakeTerminal:
    (directory / "my_numbers.py").write_text(APP)
    return MistakeTerminal.create(directory)


@pytest.fixture(scope="module")
def terminal() -> Iterator[MistakeTerminal]:
    with tempfile.TemporaryDirectory(prefix="warrener-") as directory:
        terminal = _terminal(Path(directory))
        with terminal.run_up("--app", "my_numbers", "--slots", "4"):
            yield terminal


@pytest.fixture
def offline(tmp_path: Path) -> MistakeTerminal:
    return _terminal(tmp_path)


# ── workflows ───────────────────────────────────────────────────────────────────────────────────────────────────

WRONG_FILES = {
    "unknown-field": ("tasks:\n  a:\n    shel: x\n", "unknown-field.yaml:4: tasks.a.shel", "mean 'shell'"),
    "cycle": ("tasks:\n  a: {needs: [b], argv: [x]}\n  b: {needs: [a], argv: [x]}\n", "a → b → a"),
    "missing": ("tasks:\n  plot: {needs: [plott], argv: [x]}\n", "missing.yaml:3", "there is no task 'plott'"),
    "types": ("tasks:\n  a: {priority: high, argv: x}\n", "a whole number, got the text", "write [x]"),
    "twice": ("tasks:\n  a: {argv: [x]}\n  a: {argv: [y]}\n", "twice.yaml:4", "first on line 3"),
    "template": ("tasks:\n  a: {argv: ['{{ parms.x }}']}\n", "template.yaml:3", "unknown name 'parms'"),
    "later": ("schedule: daily\ntasks:\n  a: {when: x, argv: [x], image: y}\n", "later.yaml:2: schedule",
              "tasks.a.when", "tasks.a.image", "write container"),
    "no-yaml": ("a: [1,\nb: {", "no-yaml.yaml:"),
}  # fmt: skip


@pytest.mark.parametrize("name", WRONG_FILES)
def test_invalid_workflow_is_rejected_with_file_and_line(offline: MistakeTerminal, name: str) -> None:
    text, *expected = WRONG_FILES[name]
    output = offline.run_expecting_error("validate", offline.write_file(f"{name}.yaml", f"workflow: wrong\n{text}"))
    for args in expected:
        assert args in output


def test_empty_binary_or_missing_workflow_file_is_reported(offline: MistakeTerminal) -> None:
    assert "is empty" in offline.run_expecting_error("submit", offline.write_file("empty.yaml", ""))
    assert "UTF-8" in offline.run_expecting_error("submit", offline.write_file("binary.yaml", b"name: \0\1\xff\0"))
    assert "is a directory" in offline.run_expecting_error("submit", ".")
    assert "No such file" in offline.run_expecting_error("submit", "nowhere.yaml")


def test_invalid_parameters_are_reported(terminal: MistakeTerminal) -> None:
    text = "workflow: p\nparams: {n: {type: integer}}\ntasks: {a: {argv: [echo, '{{ params.n }}']}}\n"
    file = terminal.write_file("p.yaml", text)
    assert "params.n: this parameter is required" in terminal.run_expecting_error("submit", file)
    assert "expected a whole number" in terminal.run_expecting_error("submit", file, "-p", "n=many")
    assert "no such parameter; did you mean 'n'" in terminal.run_expecting_error(
        "submit", file, "-p", "n=1", "-p", "nn=1"
    )
    assert "n is set more than once" in terminal.run_expecting_error("submit", file, "-p", "n=1", "-p", "n=2")
    assert "invalid YAML value" in terminal.run_expecting_error("submit", file, "-p", "n=[1,")


def test_unknown_run_task_or_attempt_is_reported(terminal: MistakeTerminal) -> None:
    assert "there is no run" in terminal.run_expecting_error("status", "zzzzzzzzzzzzzzzz")
    assert "there is no run z" in terminal.run_expecting_error("cancel", "z")
    run = terminal.run("submit", terminal.write_file("ok.yaml", "workflow: ok\ntasks: {a: {argv: ['true']}}\n"))
    assert run.returncode == 0, run.stderr
    name = run.stdout.strip()
    assert "has no task 'b'" in terminal.run_expecting_error("status", f"{name}/b")
    assert "has no attempt 7" in terminal.run_expecting_error("logs", name, "a", "--attempt", "7")


# ── staging, environments, calls ────────────────────────────────────────────────────────────────────────────────


def test_failing_staging_environment_and_call_tasks_report_reason(terminal: MistakeTerminal) -> None:
    terminal.write_file("there.txt", "there")
    output = terminal.run_tasks(f"""
  missing: {{stage: [{{from: "file:nowhere.txt", to: a}}]}}
  folder: {{stage: [{{from: "file:state", to: b}}]}}
  corrupt: {{stage: [{{from: "file:there.txt", to: c, sha256: {"ab" * 32}}}]}}
  outside: {{stage: [{{from: "file:/etc/hostname", to: d}}]}}
  private: {{stage: [{{from: "http://169.254.169.254/latest", to: e}}]}}
  nopython: {{environment: {{pip: {{python: "3.19"}}}}}}
  badlock: {{environment: {{pip: {{text: "numpy==1.0 --hash=sha256:000"}}}}}}
  arguments: {{call: {{function: numbers.double, args: {{y: 1}}}}}}
  function: {{call: {{function: numbers.triple, args: {{x: 1}}}}}}
""")
    for args in ("missing", "folder", "corrupt", "outside", "private", "nopython", "badlock", "arguments", "function"):
        assert any(line.startswith(args) and "failed" in line for line in output.splitlines()), output
    assert "there is no Python 3.19" in output
    assert "is outside the directories that staging may read" in output


# ── services and their settings ─────────────────────────────────────────────────────────────────────────────────


def test_second_up_in_same_directory_is_rejected(terminal: MistakeTerminal) -> None:
    assert "another `warrener up`" in terminal.run_expecting_error("up")


@pytest.mark.parametrize(
    ("module", "text", "expected"),
    [
        ("nothing", "x = 1\n", "has no top-level function"),
        ("needs", "import nowhere_at_all\n", "needs nowhere_at_all, which is not installed"),
        ("syntax", "\ndef f(:\n", "(syntax.py:2)"),
        ("zero", "1 / 0\n", "ZeroDivisionError: division by zero (zero.py:1)"),
        ("leaves", "import sys\nsys.exit(3)\n", "SystemExit: 3 (leaves.py:2)"),
    ],
)
def test_app_that_cannot_be_loaded_reports_reason(
    offline: MistakeTerminal, module: str, text: str, expected: str
) -> None:
    offline.write_file(f"{module}.py", text)
    assert expected in offline.run_expecting_error("up", "--app", module)


def test_invalid_settings_are_reported(offline: MistakeTerminal) -> None:
    assert "did you mean WARRENER_SLOTS" in offline.run_expecting_error("up", WARRENER_SLOT="3")
    assert "WARRENER_SLOTS" in offline.run_expecting_error("up", WARRENER_SLOTS="many")
    assert "is not a valid listen address" in offline.run_expecting_error("up", WARRENER_LISTEN="ftp://x")
    assert "warrener admin keys" in offline.run_expecting_error(
        "serve", "scheduler", WARRENER_BROKER="amqp://127.0.0.1:1/", WARRENER_KEYS="none"
    )
    offline.check_output("admin", "keys", "keys")
    assert "is not a valid RabbitMQ URL" in offline.run_expecting_error(
        "serve", "env_setup", WARRENER_BROKER="amqps://a:b@h:99999/", WARRENER_KEYS="keys"
    )
    assert "WARRENER_BROKER is not set" in offline.run_expecting_error("serve", "scheduler")


def test_port_in_use_is_reported(offline: MistakeTerminal) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        url = f"http://127.0.0.1:{taken.getsockname()[1]}"
        output = offline.run_expecting_error("up", WARRENER_LISTEN=url, WARRENER_TOKEN="t" * 64)
    assert "the address is already in use" in output


def test_unreachable_gateway_is_reported(offline: MistakeTerminal) -> None:
    assert "is `warrener up` running?" in offline.run_expecting_error("runs", code=1)
