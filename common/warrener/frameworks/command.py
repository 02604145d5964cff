"""The adapter `command`: three scripts of an admin launch, look at and end the jobs of a framework."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Mapping
from contextlib import suppress
from tempfile import TemporaryFile

from pydantic import Field
from pydantic_core import from_json

from warrener.errors import Cause, TargetDown, TaskFailed
from warrener.files.secrets import fetch
from warrener.framework import Adapter, JobRequest, LaunchedJob, Sighting
from warrener.frameworks.states import StateWords
from warrener.kinds import MAX_OUTPUT_BYTES
from warrener.settings import Settings
from warrener.values.json_text import Json, compact
from warrener.values.secrets import is_reference
from warrener.values.shell import script_command, with_shell_fallback

_INHERITED = ("PATH", "HOME", "USER", "LANG", "TZ", "TMPDIR")
_MOST_BYTES, _SHOWN = 2 * MAX_OUTPUT_BYTES, 500


class CommandOptions(StateWords):
    """The scripts, which run like the `shell` of a job, and their environment variables."""

    launch: str = Field(min_length=1)
    look: str = Field(min_length=1)
    end: str = Field(min_length=1)
    env: dict[str, str] = Field(default={})


class CommandAdapter(Adapter):
    """The values of users reach the scripts as variables with a prefix, and never as their text."""

    def __init__(self, options: Mapping[str, Json], settings: Settings) -> None:
        super().__init__(options, settings)
        self._options = CommandOptions.model_validate(options)

    async def launch(self, request: JobRequest) -> LaunchedJob:
        variables = {
            **{f"ARG_{name}": one if isinstance(one, str) else compact(one) for name, one in request.args.items()},
            "JOB_KEY": request.key, "JOB_PROJECT": request.project, "JOB_TOKEN": request.token,
            "JOB_CALLBACK": request.callback,
        }  # fmt: skip
        if not (printed := await self._run("launch", variables, from_end=True)):
            raise TaskFailed(Cause.REFUSED, "the script launch has printed no id as its last line; a job may run")
        return LaunchedJob(id=printed.splitlines()[-1].strip())

    async def look(self, job: LaunchedJob) -> Sighting:
        word, _, rest = (await self._run("look", {"JOB_ID": job.id})).partition("\n")
        output: Json = rest or None
        with suppress(ValueError):
            output = from_json(rest, allow_inf_nan=False)
        return self._options.sighting(word.strip(), output, rest)

    async def end(self, job: LaunchedJob) -> None:
        await self._run("end", {"JOB_ID": job.id})

    async def _run(self, script: str, variables: Mapping[str, str], *, from_end: bool = False) -> str:
        """Run a script, and return the beginning of its output, or the end."""
        own, folder = self._options.env, self.settings.secrets_folder
        secrets = {name: fetch(value, folder) for name, value in own.items() if is_reference(value)}
        env = {**{name: os.environ[name] for name in _INHERITED if name in os.environ}, **variables, **own, **secrets}
        argv = with_shell_fallback(script_command(getattr(self._options, script)))
        with TemporaryFile() as out, TemporaryFile() as err:  # a job in the background would hold pipes open
            process = await asyncio.create_subprocess_exec(
                *argv, env=env, start_new_session=True,
                stdin=asyncio.subprocess.DEVNULL, stdout=out, stderr=err,
            )  # fmt: skip
            try:
                code = await process.wait()
            except asyncio.CancelledError:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                await process.wait()
                raise
            printed = _read(err.fileno(), from_end=True) if code else _read(out.fileno(), from_end=from_end)
        for secret in secrets.values():
            printed = printed.replace(secret, "***")
        if code == 0:
            return printed
        says = f"the script {script} has ended with exit code {code}{': ' * bool(printed)}{printed[-_SHOWN:]}"
        raise TargetDown(says) if code == os.EX_TEMPFAIL else TaskFailed(Cause.EXIT, says, exit_code=code)


def _read(descriptor: int, *, from_end: bool) -> str:
    start = max(0, os.fstat(descriptor).st_size - _MOST_BYTES) if from_end else 0
    return os.pread(descriptor, _MOST_BYTES, start).decode(errors="replace").strip()
