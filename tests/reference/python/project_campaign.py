"""Runs generated projects with `python flow.py`, disturbs some of them, and compares them with plain Python.

The oracle is the same script in a process and a directory of its own, with decorators that only call the function.
"""

from __future__ import annotations

import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import sysconfig
import threading
import time
import venv
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

from tests.reference.python.low_limits import copy_with_low_limits
from tests.reference.python.package_generator import generate_package
from tests.reference.python.probe import Fault, Probe
from tests.reference.python.project_comparison import (
    Observation,
    Outcome,
    Tolerance,
    Verdict,
    compare,
    get_parallel_group,
    get_step,
    observe,
)
from tests.reference.python.project_generator import Project, generate_project
from tests.support.waiting import wait_until_sync
from warrener import Client, TaskFailedError, UnavailableError, WarrenerError
from warrener.config.state_directory import read_record
from warrener.local.results import load_run_result

_TIMEOUT_S = 120.0
_ERROR_PATTERN = re.compile(r"^(?=[\w.]+Error: )", re.MULTILINE)
_WARRENER = str(Path(sys.executable).with_name("warrener"))
_PLAIN_DECORATORS = """\
from datetime import UTC, datetime
from time import sleep
from types import SimpleNamespace

def now():
    return datetime.now(UTC)

def task(function=None, **options):
    if function is None:
        return task

    def submit(*args, **kwargs):
        value = function(*[arg.result() if isinstance(arg, SimpleNamespace) else arg for arg in args], **kwargs)
        return SimpleNamespace(result=lambda: value)

    def call(*args, **kwargs):
        return submit(*args, **kwargs).result()

    call.run = call
    call.submit = submit
    call.map = lambda items, **kwargs: [call(item, **kwargs) for item in items]
    call.submit_map = lambda items, **kwargs: [submit(item, **kwargs) for item in items]
    call.options = lambda **options: call
    return call

def workflow(name):
    return task
"""


class Mode(StrEnum):
    """What happens to a project."""

    ONCE = "once"
    TWICE = "twice"
    """It runs twice, with the cache, and with new files, an edit or another command line in between."""
    RERUN = "rerun"
    """A call fails once, and `warrener rerun` continues."""
    UPGRADE = "upgrade"
    """Likewise, but a package is upgraded first. The rerun must ask, unless it has no uncached work to keep."""
    CTRL_C = "ctrl-c"
    """The command gets SIGINT during a call, and is repeated."""
    KILL_FUNCTION = "kill-function"
    """The process of the workflow function gets SIGKILL during a call."""
    KILL_SERVER = "kill-server"
    """The command and its embedded server get SIGKILL during a call, and the command is repeated."""


_MIX = [
    *[Mode.ONCE, Mode.TWICE, Mode.RERUN, Mode.CTRL_C, Mode.KILL_FUNCTION, Mode.KILL_SERVER],
    *[Mode.ONCE, Mode.TWICE, Mode.ONCE, Mode.RERUN, Mode.ONCE, Mode.TWICE, Mode.CTRL_C],
    *[Mode.UPGRADE, Mode.TWICE, Mode.ONCE, Mode.RERUN, Mode.UPGRADE, Mode.TWICE, Mode.ONCE],
]


@dataclass(frozen=True)
class Case:
    """A project, what happens to it, and whether it runs on the copy of Warrener with low limits."""

    seed: int
    mode: Mode
    has_low_limits: bool
    is_package: bool = False

    @classmethod
    def from_seed(cls, seed: int) -> Case:
        """Return a seed's case in the usual mix, where a tenth are killed and a third have low limits."""
        return cls(seed, _MIX[seed % len(_MIX)], has_low_limits=seed % 3 == 2)

    @classmethod
    def for_package(cls, seed: int) -> Case:
        """Return a seed's case for `generate_package`. A third of them run again after an edit."""
        return cls(seed, Mode.TWICE if seed % 3 == 0 else Mode.ONCE, has_low_limits=False, is_package=True)

    def generate(self) -> Project:
        """Return the case's project."""
        if self.is_package:
            return generate_package(self.seed, has_edit=self.mode is Mode.TWICE)
        return generate_project(self.seed)

    @property
    def name(self) -> str:
        """The name of the case's directory."""
        return f"{self.seed}-{self.mode}-{'low' if self.has_low_limits else 'normal'}{'-package' * self.is_package}"


class ProjectCampaign:
    """Checks projects in a directory. Those whose server is not killed share one for each kind of limits.

    Attributes:
        counts: How many calls, requests and cache hits there have been.
        missing_limits: The constants that could not be lowered, because they no longer exist.
    """

    def __init__(self, directory: Path) -> None:
        self.counts = Counter[str]()
        self.missing_limits: list[str] = []
        self._directory = directory.resolve()
        self._lock = threading.Lock()

    def check(self, cases: Sequence[Case], *, jobs: int = 3) -> Iterator[tuple[Case, Outcome]]:
        """Run some cases, `jobs` at a time, and yield their outcomes in order."""
        if any(case.has_low_limits for case in cases):
            self.missing_limits = copy_with_low_limits(self._directory / "packages")
        with ExitStack() as stack:
            for has_low_limits in {case.has_low_limits for case in cases if case.mode is not Mode.KILL_SERVER}:
                stack.enter_context(self._serve(has_low_limits=has_low_limits))
            executor = ThreadPoolExecutor(jobs)
            stack.callback(executor.shutdown, cancel_futures=True)
            yield from zip(cases, executor.map(self._check_case, cases), strict=True)

    def _get_shared_state(self, *, has_low_limits: bool) -> Path:
        return self._directory / ("low" if has_low_limits else "normal")

    def _build_environment(self, state: Path, *, has_low_limits: bool) -> dict[str, str]:
        env = {name: value for name, value in os.environ.items() if not name.startswith("WARRENER_")}
        env.pop("REGION", None)
        for variable in ("HOME", "TMPDIR"):
            path = self._directory / variable.lower()
            path.mkdir(exist_ok=True)
            env[variable] = str(path)
        if has_low_limits:
            env["PYTHONPATH"] = str(self._directory / "packages")
        return env | {"WARRENER_STATE": str(state), "WARRENER_LOAD_THROTTLE": "false", "no_proxy": "127.0.0.1"}

    @contextmanager
    def _serve(self, *, has_low_limits: bool) -> Iterator[None]:
        state = self._get_shared_state(has_low_limits=has_low_limits)
        env = self._build_environment(state, has_low_limits=has_low_limits)
        with state.with_suffix(".log").open("ab") as log:
            server = subprocess.Popen(
                [_WARRENER, "up", "--slots", "8"], cwd=env["HOME"], env=env, stdout=log, stderr=log
            )
        try:
            with _connect(state) as client:
                wait_until_sync(client.list_runs, lambda _: True, ignore=UnavailableError, timeout_s=_TIMEOUT_S)
            yield
        finally:
            server.terminate()
            server.wait()

    def _check_case(self, case: Case) -> Outcome:
        project = case.generate()
        directory = self._directory / case.name
        state = self._get_shared_state(has_low_limits=case.has_low_limits)
        if case.mode is Mode.KILL_SERVER:
            state = directory / "state"
        env = self._build_environment(state, has_low_limits=case.has_low_limits)
        with _install(project, directory / "plain", env, Probe(), is_plain=True) as script:
            expected = [script.run(index) for index in range(2 if case.mode is Mode.TWICE else 1)]
        fault = _choose_fault(case, expected[0])
        with _install(project, directory / "project", env, Probe(fault), is_plain=False) as script:
            try:
                if fault is None:
                    return self._check_undisturbed(project, script, expected)
                found = script.run_with_fault(case.mode)
            except (subprocess.TimeoutExpired, TimeoutError):
                script.cancel()
                return Outcome(Verdict.WRONG, "timeout")
            finally:
                if case.mode is Mode.KILL_SERVER:
                    script.kill_server()
        self._count(calls=found.started.total(), questions=script.has_asked)
        interrupted = {fault.tag}
        if not fault.raises or get_step(fault.tag) in project.submitting_steps:
            interrupted = {tag for tag in found.started if get_parallel_group(tag) == get_parallel_group(fault.tag)}
        if case.mode is Mode.UPGRADE:  # A cached call has promised that it can be repeated.
            interrupted |= {tag for tag in found.started if get_step(tag) in project.cached_steps}
        tolerance = Tolerance(interrupted | {fault.tag}, is_linked=case.mode in (Mode.RERUN, Mode.UPGRADE, Mode.CTRL_C))
        outcome = compare(project, expected[0], found, tolerance)
        return Outcome(
            outcome.verdict, outcome.reason, f"disturbed at the {fault.event} of {fault.tag}\n{outcome.details}"
        )

    def _check_undisturbed(self, project: Project, script: _Script, expected: list[Observation]) -> Outcome:
        for index, plain in enumerate(expected):
            found = script.run(index)
            outcome = compare(project, plain, found, Tolerance(may_be_cached=index > 0))
            self._count(calls=found.started.total(), requests=found.requests.total())
            if outcome.verdict is not Verdict.EQUAL:
                return Outcome(outcome.verdict, outcome.reason, f"in run {index + 1}\n{outcome.details}")
            self._count(cache_hits=(plain.started - found.started).total())
        return Outcome(Verdict.EQUAL)

    def _count(self, **amounts: int) -> None:
        with self._lock:
            self.counts.update(amounts)


def _choose_fault(case: Case, plain: Observation) -> Fault | None:
    if case.mode in (Mode.ONCE, Mode.TWICE):
        return None
    choices = random.Random(f"fault {case.seed}")
    tag = choices.choice(list(plain.started))
    event = "end" if tag in plain.ended and choices.random() < 0.4 else "start"
    return Fault(event, tag, raises=case.mode in (Mode.RERUN, Mode.UPGRADE))


def _connect(state: Path) -> Client:
    return Client(f"unix:{state / 'gateway.sock'}")


def _write_files(directory: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


@contextmanager
def _install(
    project: Project, directory: Path, env: dict[str, str], probe: Probe, *, is_plain: bool
) -> Iterator[_Script]:
    with probe.listen(directory.parent.name) as probe_source:
        sources = project.sources | {"probe.py": probe_source}
        if is_plain:
            sources["warrener.py"] = _PLAIN_DECORATORS
            env = env | {"PYTHONDONTWRITEBYTECODE": "1"}  # Bytecode would hide an edit within the same second.
        _write_files(directory, sources)
        yield _Script(project, directory, env, probe)


class _Script:
    """A project in its directory. The output of its commands is in numbered files beside that directory."""

    def __init__(self, project: Project, directory: Path, env: dict[str, str], probe: Probe) -> None:
        self._project = project
        self._directory = directory
        self._env = env
        self._probe = probe
        self._state = Path(env["WARRENER_STATE"])
        self._commands = 0
        self.has_asked = False
        """Whether a rerun has asked about an upgrade."""

    @property
    def _log(self) -> Path:
        return self._directory.with_suffix(f".{self._commands}.log")

    def run(self, index: int) -> Observation:
        """Deliver the inputs of the first or second run, and run the script to its end."""
        self._probe.clear()
        _write_files(self._directory, self._project.inputs[index])
        return self._run_to_end(index)

    def run_with_fault(self, mode: Mode) -> Observation:
        """Run the script until the probe's fault, disturb it, and continue as a user would."""
        _write_files(self._directory, self._project.inputs[0])
        python = self._install_package("1.0") if mode is Mode.UPGRADE else sys.executable
        with self._start(python, "flow.py", *self._project.arguments[0]) as process:
            if not self._wait_for_fault(process):
                return self._observe_script()
            if mode is Mode.CTRL_C:
                process.send_signal(signal.SIGINT)
            elif mode is Mode.KILL_SERVER:
                process.send_signal(signal.SIGSTOP)  # Neither of the two may react to the other's end.
                self.kill_server()
                process.kill()
            elif mode is Mode.KILL_FUNCTION:
                with suppress(ProcessLookupError):
                    os.kill(self._probe.function_pids[-1], signal.SIGKILL)
                self._probe.released.set()
            process.wait(_TIMEOUT_S)
        self._probe.released.set()
        if mode is Mode.KILL_FUNCTION:
            return self._observe_script()
        if mode is Mode.UPGRADE:
            self._install_package("1.1")
            return self._rerun()
        return self._rerun("--choose", "keep-work") if mode is Mode.RERUN else self._run_to_end(0)

    def _install_package(self, version: str) -> str:
        """Give the project an environment with a version of a package that nothing imports. Return its Python."""
        root = self._directory.with_name("environment")
        venv.create(root)
        (site,) = root.glob("lib/*/site-packages")
        (site / "warrener.pth").write_text(f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})")
        for old in site.glob("receipts-*"):
            shutil.rmtree(old)
        _write_files(site, {f"receipts-{version}.dist-info/METADATA": f"Name: receipts\nVersion: {version}\n"})
        return str(root / "bin/python")

    def cancel(self) -> None:
        """Stop a run that does not end, so that it does not slow down the others."""
        with _connect(self._state) as client, suppress(WarrenerError):
            client.cancel(self._probe.run_id)
            client.cancel(self._probe.run_id)

    def kill_server(self) -> None:
        """Send SIGKILL to the project's server."""
        record = read_record(self._state)
        if record is not None:
            with suppress(ProcessLookupError):
                os.kill(record.pid, signal.SIGKILL)

    def _wait_for_fault(self, process: subprocess.Popen[bytes]) -> bool:
        """Return whether the script has reached the fault, instead of ending before it."""
        deadline_s = time.monotonic() + _TIMEOUT_S
        while not self._probe.reached.wait(0.1) and process.poll() is None:
            if time.monotonic() > deadline_s:
                raise TimeoutError
        return self._probe.reached.is_set()

    @contextmanager
    def _start(self, *command: str) -> Iterator[subprocess.Popen[bytes]]:
        self._commands += 1
        with self._log.open("wb") as log:
            process = subprocess.Popen(
                command, cwd=self._directory, env=self._env, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        try:
            yield process
        finally:
            process.kill()
            process.wait()

    def _run_to_end(self, index: int) -> Observation:
        with self._start(sys.executable, "flow.py", *self._project.arguments[index]) as process:
            process.wait(_TIMEOUT_S)
        return self._observe_script()

    def _observe_script(self) -> Observation:
        output = self._log.read_text()
        _, marker, rest = output.partition("RESULT ")
        if marker:
            return observe(self._directory, self._probe, rest.partition("\n")[0], "")
        # A notice of a replay before the script's own exception does not explain the failure.
        return observe(self._directory, self._probe, None, _ERROR_PATTERN.split(output)[-1])

    def _rerun(self, *options: str) -> Observation:
        with self._start(_WARRENER, "rerun", self._probe.run_id, "--json", *options) as process:
            has_failed = process.wait(_TIMEOUT_S) != 0
        if has_failed and not options and "keep-work" in self._log.read_text():
            self.has_asked = "receipts changed" in self._log.read_text()
            return self._rerun("--choose", "keep-work")
        if has_failed:
            return observe(self._directory, self._probe, None, self._log.read_text())
        run_id = json.loads(self._log.read_text())[0]["id"]
        with _connect(self._state) as client:
            try:
                client.get_run(run_id).result(timeout=_TIMEOUT_S)
            except TaskFailedError:
                return observe(self._directory, self._probe, None, str(client.get_task(run_id, "workflow").message))
            result = load_run_result(client, run_id)
        return observe(self._directory, self._probe, json.dumps(result, default=repr), "")
