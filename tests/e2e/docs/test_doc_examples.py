"""Runs every workflow and Python program of the documentation against one real server."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.support.doc_examples import CURRENT_PAGES, DOCS, ROOT, Example, Instructions, list_examples
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync
from warrener import Client
from warrener.client.workflow_files import load_workflow_file

pytestmark = pytest.mark.slow

# The tutorials are followed step by step in a test of their own.
EXAMPLES = [example for page in CURRENT_PAGES if page.parent != DOCS / "tutorials" for example in list_examples(page)]
APPS = [example for example in EXAMPLES if example.instructions.app]
RUNNABLE = [example for example in EXAMPLES if not (example.instructions.skip or example.instructions.tested_by)]
_TIMEOUT_S = 120


@dataclass(frozen=True)
class Installation:
    """A running `warrener up`, and a web server for the files below its directory."""

    terminal: Terminal
    client: Client
    web_url: str


@pytest.fixture(scope="module")
def installation() -> Iterator[Installation]:
    with tempfile.TemporaryDirectory(prefix="warrener-") as name, pytest.MonkeyPatch.context() as patch:
        root = Path(name)
        (root / "secrets").mkdir(mode=0o700)
        (root / "server").mkdir()
        terminal = Terminal.create(
            root / "server",
            WARRENER_SECRETS=str(root / "secrets"),
            WARRENER_STAGE_HOSTS="127.0.0.1",
            CHECKOUT=str(ROOT),
            PYTEST_DEBUG_TEMPROOT=name,  # Otherwise an example's pytest deletes gigabytes from earlier test runs.
            PATH=f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        )
        patch.setenv("WARRENER_STATE", terminal.environment["WARRENER_STATE"])
        for app in APPS:
            (terminal.directory / app.file_name).write_text(app.text)
        options = [f"--app={Path(app.file_name).stem}" for app in APPS]
        with (
            ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=name)) as web,
            terminal.run_up("--slots=4", *options),
            Client() as client,
        ):
            threading.Thread(target=web.serve_forever).start()
            try:
                yield Installation(terminal, client, f"http://127.0.0.1:{web.server_port}")
            finally:
                web.shutdown()


class ExampleRunner:
    """Runs one example in a new directory, which also has the files of the examples above it on its page."""

    def __init__(self, installation: Installation, example: Example) -> None:
        self._installation, self._example, self._instructions = installation, example, example.instructions
        self._directory = Path(tempfile.mkdtemp(dir=installation.terminal.directory.parent))

    def check(self) -> None:
        example, instructions = self._example, self._instructions
        earlier = [other for other in EXAMPLES if other.page == example.page and other.line < example.line]
        for one in (*earlier, example):
            for name, text in {**one.instructions.files, one.file_name: one.text}.items():
                self._write(name, text)
        self._run_script(f"umask 077\n{instructions.setup}")
        if instructions.run or example.language == "python":
            output = self._run_script(instructions.run or self._get_python_command())
        else:
            output = self._run_workflow()
        assert [text for text in instructions.prints if text not in output] == [], output
        assert {name: (self._directory / name).read_text() for name in instructions.creates} == instructions.creates

    def _localize(self, text: str) -> str:
        return text.replace("https://example.org", f"{self._installation.web_url}/{self._directory.name}/www")

    def _write(self, name: str, text: str) -> None:
        path = self._directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(self._localize(text))
        if text.startswith("#!"):
            path.chmod(0o755)

    def _get_python_command(self) -> str:
        name, text = self._example.file_name, self._example.text
        if self._instructions.app:  # The server runs it, and other examples call its functions.
            return f"python -c 'import {Path(name).stem}'"
        # Executing a file that only defines a workflow would run nothing.
        return f"warrener run {name}" if "@workflow" in text and "__main__" not in text else f"python {name}"

    def _run_script(self, script: str, **variables: str) -> str:
        done = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", script], cwd=self._directory, stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=_TIMEOUT_S, check=False,
            env=self._installation.terminal.environment | variables,
        )  # fmt: skip
        assert done.returncode == 0, done.stdout
        return done.stdout

    def _run_workflow(self) -> str:
        """Run a YAML workflow from this process, which is much cheaper than the CLI, and return its tasks' logs."""
        client, instructions = self._installation.client, self._instructions
        params = {
            name: self._localize(value).replace("$PWD", str(self._directory)) if isinstance(value, str) else value
            for name, value in instructions.params.items()
        }
        loaded = load_workflow_file(self._directory / self._example.file_name, read_params=lambda _: params)
        run = client.submit(loaded.definition.definition, loaded.definition.resolve_params(loaded.params))
        if instructions.meanwhile:
            script = partial(self._run_script, instructions.meanwhile, RUN=run.id)
            wait_until_sync(script, lambda _: True, ignore=AssertionError, timeout_s=_TIMEOUT_S)
        state = run.wait(_TIMEOUT_S).state
        tasks = client.list_tasks(run.id).tasks
        jobs = [task for task in tasks if task.kind == "job" and task.worker]
        logs = "".join(run.logs(task.name, stream=stream) for task in jobs for stream in ("stdout", "stderr"))
        assert state == instructions.state, (logs, [task for task in tasks if task.state == "failed"])
        assert {task.name: task.state for task in tasks if task.name in instructions.tasks} == instructions.tasks
        return logs


@pytest.mark.parametrize("example", RUNNABLE, ids=str)
def test_example_runs(installation: Installation, example: Example) -> None:
    ExampleRunner(installation, example).check()


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("./missing", {}),
        ("echo a", {"prints": ["b"]}),
        ("echo a", {"tasks": {"one": "skipped"}}),
        ("echo a", {"creates": {"a.txt": "b"}, "files": {"a.txt": "a"}}),
        ("echo a", {"run": "false | true"}),
    ],
)
def test_wrong_example_is_detected(installation: Installation, command: str, expected: dict) -> None:
    text = f"workflow: wrong\ntasks: {{one: {{shell: {command}}}}}\n"
    example = replace(EXAMPLES[0], line=0, language="yaml", text=text, instructions=Instructions(**expected))
    with pytest.raises(AssertionError):
        ExampleRunner(installation, example).check()
