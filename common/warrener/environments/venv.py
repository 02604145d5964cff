"""Virtual environments, built by uv, or by `python -m venv` and pip where uv is missing.

One step of a build: a command in a process group of its own, read line by line, and gone at the end.

The environment variables of a builder: the sources of packages, and no secret of the worker.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import signal
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Literal, NamedTuple

from warrener.core.errors import Cause, TaskFailed
from warrener.core.ids import RunId
from warrener.environments.base import Built, Log
from warrener.environments.interpreter import Interpreter, find_python
from warrener.environments.lifecycle import (
    Inspector,
    clear,
    is_complete,
    is_spoilt,
    mark_use,
    only_builder,
    publish,
    spoil,
    uses_of,
)
from warrener.environments.pip_config import pip_in_words_of_uv
from warrener.fs.safe_io import entered, replace_regular
from warrener.fs.threads import in_thread
from warrener.workflow.spec.kinds import EnvSection

_LINE_BYTES = 8192
_DRAIN_S = 5.0


async def run_step(argv: Sequence[str], *, environ: Mapping[str, str], folder: Path, hold: int, log: Log) -> int:
    """Run a command to its end and return its exit code; in any case its whole group is killed.

    `hold` is a descriptor that the command inherits: its lock lasts as long as any process of the command, also when
    this process is killed.
    """
    process = await asyncio.create_subprocess_exec(
        *argv,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        env=dict(environ),
        cwd=folder,
        pass_fds=(hold,),
        start_new_session=True,
    )
    assert process.stdout is not None
    assert process.stderr is not None
    try:
        async with asyncio.TaskGroup() as group:
            readers = [
                group.create_task(_hear(process.stdout, "stdout", log)),
                group.create_task(_hear(process.stderr, "stderr", log)),
            ]
            code = await process.wait()
            _kill(process.pid)  # leftovers of the builder would keep the pipes open
            _, deaf = await asyncio.wait(readers, timeout=_DRAIN_S)
            for reader in deaf:
                reader.cancel()
        return code
    finally:
        _kill(process.pid)
        await asyncio.shield(process.wait())


def _kill(group: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(group, signal.SIGKILL)


async def _hear(stream: asyncio.StreamReader, name: Literal["stdout", "stderr"], log: Log) -> None:
    rest = b""
    while piece := await stream.read(_LINE_BYTES):
        *lines, rest = (rest + piece).split(b"\n")
        if len(rest) > _LINE_BYTES:
            lines, rest = [*lines, rest], b""
        for line in lines:
            log(name, line.decode("utf-8", "replace") + "\n")
    if rest:
        log(name, rest.decode("utf-8", "replace") + "\n")


_NOT_FOR_BUILDERS = ("WARRENER_", "PYTHON", "VIRTUAL_ENV", "CONDA", "__PYVENV")
"""Prefixes of variables that builders do not get. A source distribution runs foreign code: it must not see the broker's
password."""

_PLACES_OF_OTHERS = frozenset(
    {
        "PIP_PREFIX",
        "PIP_REQUIRE_VIRTUALENV",
        "PIP_ROOT",
        "PIP_TARGET",
        "PIP_USER",
        "UV_PROJECT_ENVIRONMENT",
        "UV_PYTHON",
        "UV_SYSTEM_PYTHON",
    }
)


def for_builders(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the environment variables for building: clean, with pip's configuration said in uv's words too.

    Variables of uv itself win over those of pip.
    """
    clean = {
        name: value
        for name, value in environ.items()
        if not name.startswith(_NOT_FOR_BUILDERS) and name not in _PLACES_OF_OTHERS
    }
    defaults = {
        "UV_SYSTEM_CERTS": "1",  # networks with an authority of their own; pip does it by itself
        "UV_LINK_MODE": "copy",  # a job that edits its packages must not reach the cache of all others
        "UV_NO_PROGRESS": "1",
        "PIP_DISABLE_PIP_VERSION_CHECK": "1",
        "PIP_PROGRESS_BAR": "off",
    }
    forced = {
        "UV_PYTHON_DOWNLOADS": "never",
        "PIP_NO_INPUT": "1",
        "PYTHONUNBUFFERED": "1",
        "PYTHONNOUSERSITE": "1",
    }
    return defaults | pip_in_words_of_uv(clean) | clean | forced


Builder = Literal["auto", "uv", "pip"]

_REQUIREMENTS = "requirements.txt"
_TAIL_LINES = 20
_TAIL_CHARACTERS = 3000


class _Wanted(NamedTuple):
    section: EnvSection
    python: Interpreter
    digest: str


class VenvEnvironment:
    """Builds below `<site>/envs`; the recipe is the section of an env task.

    `environ` is the environment of the worker. `python` is the interpreter for recipes that name none; default: that of
    the worker.
    """

    manager = "venv"

    def __init__(
        self, envs: Path, *, environ: Mapping[str, str], builder: Builder = "auto", python: str | None = None
    ) -> None:
        self._envs = envs
        self._environ = for_builders(environ)
        self._builder = builder
        self._python = python
        self._inspector = Inspector()

    async def build(self, section: EnvSection, *, log: Log, run: RunId | None = None) -> Built:
        began_s = asyncio.get_running_loop().time()
        python = await find_python(section.python, self._environ, self._python)
        digest = digest_of(section, python)
        for folder in _places(self._envs, digest):
            try:
                reused = await self._provided(_Wanted(section, python, digest), folder, log, run)
            except OSError as error:
                raise TaskFailed(Cause.ENV, f"cannot build the environment {folder}: {error}") from error
            if reused is not None:
                break
        return Built(
            path=folder,
            digest=digest,
            python=folder / "bin" / "python",
            site_packages=folder / "lib" / f"python{python.minor}" / "site-packages",
            reused=bool(reused),
            seconds=asyncio.get_running_loop().time() - began_s,
        )

    async def _provided(self, wanted: _Wanted, folder: Path, log: Log, run: RunId | None) -> bool | None:
        """Reuse or build one; return which. None: a damaged one stays there for its runs."""
        if await in_thread(is_spoilt, folder):
            return None
        before = await in_thread(uses_of, folder)
        if run is not None:
            await in_thread(mark_use, folder, run)
        if await self._is_whole(folder, wanted.digest):
            return True
        reused = await self._built_once(wanted, folder, log, new=set() if run in before else {run})
        if run is not None:  # once more: the first mark may have been removed with an earlier environment
            await in_thread(mark_use, folder, run)
        return reused

    async def _is_whole(self, folder: Path, digest: str, log: Log | None = None) -> bool:
        """Tell whether the folder is the environment of this digest with all its files; `log` gets the damage."""
        if not is_complete(folder, digest):
            return False
        wrong = await in_thread(self._inspector.damage, folder)
        if wrong and log is not None:
            log("stdout", f"the environment {folder.name} is damaged ({wrong}): building it anew\n")
        return not wrong

    async def _built_once(self, wanted: _Wanted, folder: Path, log: Log, new: set[RunId | None]) -> bool | None:
        """Build, unless another builder did so while we waited for the lock; return whether another did.

        None: the environment is damaged, and other runs than the `new` one use it.
        """
        self._envs.mkdir(parents=True, exist_ok=True)

        def say_why() -> None:
            log("stdout", f"another task is building the environment {folder.name}: waiting for it\n")

        async with only_builder(folder, on_wait=say_why) as lock:
            if await self._is_whole(folder, wanted.digest, log):
                return True
            if is_complete(folder, wanted.digest) and uses_of(folder).keys() - new:
                spoil(folder)
                return None
            await in_thread(clear, folder)
            try:
                await self._build(wanted.section, wanted.python, folder, lock, log)
                await in_thread(publish, folder, wanted.digest)
            except BaseException:
                await in_thread(clear, folder)
                raise
            return False

    async def _build(self, section: EnvSection, python: Interpreter, folder: Path, lock: int, log: Log) -> None:
        uv = self._uv()
        if uv is None and not python.has_ensurepip:
            raise TaskFailed(
                Cause.ENV,
                f"{python.executable} cannot make environments: install python3-venv (on Debian and Ubuntu:"
                f" apt install python{python.minor}-venv), or the package uv beside warrener",
            )
        log("stdout", f"building {folder.name} for Python {python.version} with {'uv' if uv else 'pip'}\n")
        create, install = _uv_steps(uv, python, folder) if uv else _pip_steps(python, folder)
        await self._step(create, folder.parent, lock, log)
        wanted, options = _wanted(section)
        if not wanted:
            return
        await in_thread(_write_requirements, folder, wanted)
        await self._step([*install, *options, "--requirement", str(folder / _REQUIREMENTS)], folder, lock, log)

    async def _step(self, argv: Sequence[str], folder: Path, lock: int, log: Log) -> None:
        tail: deque[str] = deque(maxlen=_TAIL_LINES)

        def hear(stream: Literal["stdout", "stderr"], line: str) -> None:
            tail.append(line)
            log(stream, line)

        code = await run_step(argv, environ=self._environ, folder=folder, hold=lock, log=hear)
        if code != 0:
            ended = f"was killed by signal {-code}" if code < 0 else f"ended with exit code {code}"
            said = "".join(tail)[-_TAIL_CHARACTERS:].rstrip() or "it printed nothing"
            step = " ".join([Path(argv[0]).name, *argv[1:4]])
            raise TaskFailed(Cause.ENV, f"cannot build the environment: `{step} …` {ended}:\n{said}")

    def _uv(self) -> str | None:
        if self._builder == "pip":
            return None
        try:
            from uv import find_uv_bin

            return str(find_uv_bin())
        except (ImportError, FileNotFoundError) as error:
            if self._builder == "uv":
                raise TaskFailed(
                    Cause.ENV, "the worker is told to build with uv, which is missing: install the package uv"
                ) from error
            return None


def _places(envs: Path, digest: str) -> Iterator[Path]:
    """Return the places of an environment: further ones are for when a damaged one is still in use."""
    yield envs / digest[:32]
    for number in count(1):
        yield envs / hashlib.sha256(f"{digest} {number}".encode()).hexdigest()[:32]


def digest_of(section: EnvSection, python: Interpreter) -> str:
    """Name an environment by all that decides its content: packages, Python, platform.

    The name depends on the chosen interpreter, and not on `python` of the recipe or the order of requirements. A
    requirement without a version keeps the version of its first build here.
    """
    recipe = {
        "manager": section.manager,
        "lock": section.lock,
        "requirements": None if section.lock else sorted(set(section.requirements)),
        "platform": python.platform,
    }
    return hashlib.sha256(json.dumps(recipe, sort_keys=True).encode()).hexdigest()


def _write_requirements(folder: Path, text: str) -> None:
    with entered(folder) as inside:
        replace_regular(inside, _REQUIREMENTS, text.encode())


def _wanted(section: EnvSection) -> tuple[str, list[str]]:
    """Return the text of the requirements file, and the options it needs."""
    if section.lock:
        return section.lock, ["--require-hashes"] if "--hash=" in section.lock else []
    return "".join(f"{line}\n" for line in section.requirements), []


def _uv_steps(uv: str, python: Interpreter, folder: Path) -> tuple[list[str], list[str]]:
    create = [uv, "venv", "--quiet", "--no-project", "--python", python.executable, str(folder)]
    # Byte code is written now: jobs may not write here, and several start at once.
    return create, [uv, "pip", "install", "--python", str(folder / "bin" / "python"), "--compile-bytecode"]


def _pip_steps(python: Interpreter, folder: Path) -> tuple[list[str], list[str]]:
    create = [python.executable, "-m", "venv", str(folder)]
    return create, [str(folder / "bin" / "python"), "-m", "pip", "install"]
