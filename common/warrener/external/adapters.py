"""The adapter `http`: a POST starts a job, which calls back or is polled.

The adapter `command`: three scripts of an admin launch, look at and end the jobs of a framework.

The words of a framework for the ends of its jobs.
"""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Mapping
from contextlib import suppress
from http import HTTPStatus
from tempfile import TemporaryFile
from urllib.parse import quote

from pydantic import Field
from pydantic_core import from_json

from warrener.config.settings import Settings
from warrener.core.credentials import is_reference
from warrener.core.errors import Cause, TargetDown, TaskFailed
from warrener.core.json_utils import Json, compact
from warrener.core.kinds import MAX_OUTPUT_BYTES
from warrener.core.posix import script_command, with_shell_fallback
from warrener.external.base import Adapter, JobRequest, LaunchedJob
from warrener.fs.secrets import fetch
from warrener.messages.sensors import Sighting
from warrener.transfers.http import GuardedHttp, HttpAnswer, read_url
from warrener.workflow.spec.base import Written


class StateWords(Written):
    """Any other word means that a job goes on. Upper and lower case are alike."""

    succeeded: tuple[str, ...] = ("succeeded",)
    failed: tuple[str, ...] = ("failed", "cancelled")
    absent: tuple[str, ...] = ("absent",)

    def sighting(self, word: str, output: Json, error: str) -> Sighting:
        """Return the meaning of a word."""
        if word.lower() in map(str.lower, self.succeeded):
            return Sighting(state="succeeded", output=output)
        if word.lower() in map(str.lower, self.failed):
            return Sighting(state="failed", says=error or word)
        if word.lower() in map(str.lower, self.absent):
            return Sighting(state="absent")
        return Sighting(state="running", says="" if word == "running" else word)


_MOST_BYTES, _SHOWN = 1024 * 1024, 300
_ID = "{id}"


class HttpOptions(StateWords):
    """The addresses of a service, and the fields of its answers; a dot leads into a mapping."""

    launch: str = Field(min_length=1)
    look: str = ""
    end: str = ""
    headers: dict[str, str] = Field(default={})
    id_field: str = "id"
    state_field: str = "state"
    output_field: str = "output"
    error_field: str = "error"


class HttpAdapter(Adapter):
    """Only admins write its addresses, so the secrets in its headers go to no host of a user's choice."""

    def __init__(self, options: Mapping[str, Json], settings: Settings) -> None:
        super().__init__(options, settings)
        self._options = own = HttpOptions.model_validate(options)
        self._http = GuardedHttp(settings.stage_hosts)
        if any(place and _ID not in place for place in (own.look, own.end)):
            raise ValueError(f"look and end are addresses of one job; write {_ID} into them")
        if own.end and not own.look:
            raise ValueError("end needs look, which sees that the job is gone")
        for place in filter(None, (own.launch, own.look, own.end)):
            read_url(place)

    async def launch(self, request: JobRequest) -> LaunchedJob | None:
        headers = {"Content-Type": "application/json", "Idempotency-Key": request.key}
        if request.callback:
            headers["X-Warrener-Callback"] = request.callback
        answer = await self._send("POST", self._options.launch, headers, compact(request.args).encode())
        if not self._options.look:
            return None
        if (found := _field(answer, self._options.id_field)) is None:
            says = f"its answer is no JSON with '{self._options.id_field}', and a job may run; see the option id_field"
            raise TaskFailed(Cause.REFUSED, says)
        return LaunchedJob(id=found)

    async def look(self, job: LaunchedJob) -> Sighting:
        own = self._options
        answer = await self._send("GET", _address(own.look, job), {})
        if not answer.is_success:
            return Sighting(state="absent")
        if (word := _field(answer, own.state_field)) is None:
            raise TaskFailed(Cause.ERROR, f"its answer is no JSON with '{own.state_field}'; see the option state_field")
        return own.sighting(str(word), _field(answer, own.output_field), str(_field(answer, own.error_field) or ""))

    async def end(self, job: LaunchedJob) -> None:
        own = self._options
        await self._send("POST" if own.end else "DELETE", _address(own.end or own.look, job), {})

    async def _send(self, method: str, place: str, headers: Mapping[str, str], body: bytes | None = None) -> HttpAnswer:
        """Return a good answer, or that of a GET for a job that is gone; raises TaskFailed for any other."""
        own, folder = self._options.headers, self.settings.secrets_folder
        secrets = {name: fetch(value, folder) for name, value in own.items() if is_reference(value)}
        if not all(one.isascii() and one.isprintable() and one == one.strip() for one in secrets.values()):
            raise TaskFailed(Cause.REFUSED, "a secret among its headers must be one line of ASCII, without margins")
        sent = {"Accept": "application/json", **own, **secrets, **headers}
        answer = await self._http.request(method, place, body=body, headers=sent, most_bytes=_MOST_BYTES)
        if answer.is_success or (method == "GET" and answer.status in (HTTPStatus.NOT_FOUND, HTTPStatus.GONE)):
            return answer
        text = answer.body.decode(errors="replace")
        for secret in secrets.values():
            text = text.replace(secret.split()[-1], "***")  # also without its scheme, such as Bearer
        says = f"{read_url(place).host} has answered HTTP {answer.status}{': ' * bool(text)}{text[:_SHOWN]}"
        raise TaskFailed(Cause.ERROR, says)


def _address(pattern: str, job: LaunchedJob) -> str:
    return pattern.replace(_ID, quote(job.id, safe=""))


def _field(answer: HttpAnswer, path: str) -> Json:
    """Return a field of an answer, or all of it for an empty path; None if it is missing."""
    try:
        value = from_json(answer.body, allow_inf_nan=False)
    except ValueError:
        return None
    for name in filter(None, path.split(".")):
        value = value.get(name) if isinstance(value, dict) else None
    return value


_INHERITED = ("PATH", "HOME", "USER", "LANG", "TZ", "TMPDIR")
_MOST_BYTES_COMMAND, _SHOWN_COMMAND = 2 * MAX_OUTPUT_BYTES, 500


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
        says = f"the script {script} has ended with exit code {code}{': ' * bool(printed)}{printed[-_SHOWN_COMMAND:]}"
        raise TargetDown(says) if code == os.EX_TEMPFAIL else TaskFailed(Cause.EXIT, says, exit_code=code)


def _read(descriptor: int, *, from_end: bool) -> str:
    start = max(0, os.fstat(descriptor).st_size - _MOST_BYTES_COMMAND) if from_end else 0
    return os.pread(descriptor, _MOST_BYTES_COMMAND, start).decode(errors="replace").strip()
