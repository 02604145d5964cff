"""The built-in adapters for external jobs.

The `http` adapter starts a job with a POST request. The job then calls back or is polled.

The `command` adapter launches, polls and cancels jobs with three scripts that an administrator provides.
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

from pydantic import BaseModel, ConfigDict, Field
from pydantic_core import from_json

from warrener.config.settings import Settings
from warrener.core.errors import FailureCause, TargetDownError, TaskFailedError
from warrener.core.shell_and_paths import add_shell_fallback, build_script_command, hide_script
from warrener.external.base import ExternalJobAdapter, ExternalJobRequest, LaunchedExternalJob
from warrener.files.transfers.http import HttpResponse, RestrictedHttpClient, parse_url
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.redaction import is_secret_reference
from warrener.fs.secrets import EXTERNAL_SCOPE, read_secret
from warrener.messages.sensors import SensorResult
from warrener.model.task_kinds import MAX_OUTPUT_BYTES
from warrener.sdk.redaction import SECRET_IN_RESULT_MESSAGE, SecretRedactor


class ExternalJobStateMapping(BaseModel):
    """Maps an external system's state names to job outcomes, ignoring case. Any other state means "running"."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    succeeded: tuple[str, ...] = ("succeeded",)
    failed: tuple[str, ...] = ("failed", "cancelled")
    absent: tuple[str, ...] = ("absent",)

    def to_sensor_result(self, state: str, output: Json, error: str, redactor: SecretRedactor) -> SensorResult:
        """Convert a state name that the external system reported to "succeeded", "failed", "absent" or "running"."""
        if state.lower() in map(str.lower, self.succeeded):
            if redactor.is_in_result(output):
                return SensorResult(state="failed", message=SECRET_IN_RESULT_MESSAGE)
            return SensorResult(state="succeeded", output=output)
        if state.lower() in map(str.lower, self.failed):
            return SensorResult(state="failed", message=redactor.redact_text(error or state))
        if state.lower() in map(str.lower, self.absent):
            return SensorResult(state="absent")
        return SensorResult(state="running", message="" if state == "running" else redactor.redact_text(state))


_MAX_RESPONSE_BYTES = 1024 * 1024
_MAX_BODY_EXCERPT = 300
_ID_PLACEHOLDER = "{id}"


class HttpAdapterOptions(ExternalJobStateMapping):
    """The options of the `http` adapter: a service's URLs, and the names of the fields in its JSON responses.

    A dot in a field name selects a nested field.
    """

    launch: str = Field(min_length=1)
    poll: str = ""
    cancel: str = ""
    headers: dict[str, str] = Field(default={})
    id_field: str = "id"
    state_field: str = "state"
    output_field: str = "output"
    error_field: str = "error"


class HttpJobAdapter(ExternalJobAdapter):
    """Runs external jobs through an HTTP API.

    Only administrators configure the URLs, so the secrets in the headers are never sent to a host that a user chooses.
    """

    def __init__(self, options: Mapping[str, Json], settings: Settings) -> None:
        super().__init__(options, settings)
        self._options = parsed = HttpAdapterOptions.model_validate(options)
        self._http = RestrictedHttpClient(settings.stage_hosts, is_trusted=True, has_credentials=True)
        if any(url and _ID_PLACEHOLDER not in url for url in (parsed.poll, parsed.cancel)):
            raise ValueError(f"the poll and cancel URLs must contain {_ID_PLACEHOLDER}, the placeholder for the job ID")
        if parsed.cancel and not parsed.poll:
            raise ValueError("the option cancel requires the option poll, which confirms that the job has ended")
        for url in filter(None, (parsed.launch, parsed.poll, parsed.cancel)):
            parse_url(url)

    async def launch(self, request: ExternalJobRequest) -> LaunchedExternalJob | None:
        headers = {"Content-Type": "application/json", "Idempotency-Key": request.key}
        if request.callback:
            headers["X-Warrener-Callback"] = request.callback
        response = await self._send("POST", self._options.launch, headers, dump_json(request.args).encode())
        if not self._options.poll:
            return None
        if (found := _get_response_field(response, self._options.id_field)) is None:
            message = (
                f"the response is not JSON with the field '{self._options.id_field}', "
                "and a job may have started; see the option id_field"
            )
            raise TaskFailedError(FailureCause.REJECTED, message)
        return LaunchedExternalJob(id=found)

    async def poll(self, job: LaunchedExternalJob) -> SensorResult:
        options = self._options
        response = await self._send("GET", _format_job_url(options.poll, job), {})
        if not response.is_success:
            return SensorResult(state="absent")
        if (state := _get_response_field(response, options.state_field)) is None:
            raise TaskFailedError(
                FailureCause.ERROR,
                f"the response is not JSON with the field '{options.state_field}'; see the option state_field",
            )
        return options.to_sensor_result(
            str(state),
            _get_response_field(response, options.output_field),
            str(_get_response_field(response, options.error_field) or ""),
            self._create_redactor(),
        )

    async def cancel(self, job: LaunchedExternalJob) -> None:
        options = self._options
        await self._send(
            "POST" if options.cancel else "DELETE", _format_job_url(options.cancel or options.poll, job), {}
        )

    def _create_redactor(self) -> SecretRedactor:
        """Return a redactor that finds the tokens of the headers even without their scheme, such as Bearer."""
        secrets = _read_secrets(self._options.headers, self.settings)
        return SecretRedactor(secret.rpartition(" ")[2] for secret in secrets.values())

    async def _send(self, method: str, url: str, headers: Mapping[str, str], body: bytes | None = None) -> HttpResponse:
        """Send a request, and return the response if it succeeded or is a 404 or 410 for a GET.

        Raises:
            TaskFailedError: For any other response.
        """
        secrets = _read_secrets(self._options.headers, self.settings)
        if not all(token.isascii() and token.isprintable() and token == token.strip() for token in secrets.values()):
            raise TaskFailedError(
                FailureCause.REJECTED,
                "a secret in the headers must be one line of ASCII, without leading or trailing whitespace",
            )
        sent = {"Accept": "application/json", **self._options.headers, **secrets, **headers}
        response = await self._http.request(method, url, body=body, headers=sent, max_bytes=_MAX_RESPONSE_BYTES)
        if response.is_success or (method == "GET" and response.status in (HTTPStatus.NOT_FOUND, HTTPStatus.GONE)):
            return response
        text = self._create_redactor().redact_text(response.body.decode(errors="replace"))
        message = f"{parse_url(url).host} returned HTTP {response.status}{': ' * bool(text)}{text[:_MAX_BODY_EXCERPT]}"
        raise TaskFailedError(FailureCause.ERROR, message)


def _read_secrets(values: Mapping[str, str], settings: Settings) -> dict[str, str]:
    return {
        name: read_secret(value, settings.secrets_dir, EXTERNAL_SCOPE)
        for name, value in values.items()
        if is_secret_reference(value)
    }


def _format_job_url(pattern: str, job: LaunchedExternalJob) -> str:
    return pattern.replace(_ID_PLACEHOLDER, quote(job.id, safe=""))


def _get_response_field(response: HttpResponse, path: str) -> Json:
    """Return a field of a JSON response, or None if it is missing. An empty path returns the whole body."""
    try:
        value = from_json(response.body, allow_inf_nan=False)
    except ValueError:
        return None
    for name in filter(None, path.split(".")):
        value = value.get(name) if isinstance(value, dict) else None
    return value


_INHERITED_ENV_VARS = ("PATH", "HOME", "USER", "LANG", "TZ", "TMPDIR")
_MAX_SCRIPT_OUTPUT_BYTES = 2 * MAX_OUTPUT_BYTES
_MAX_STDERR_EXCERPT = 500


class ScriptAdapterOptions(ExternalJobStateMapping):
    """The options of the `command` adapter: shell scripts that launch, poll and cancel jobs, and their environment."""

    launch: str = Field(min_length=1)
    poll: str = Field(min_length=1)
    cancel: str = Field(min_length=1)
    env: dict[str, str] = Field(default={})


class ScriptJobAdapter(ExternalJobAdapter):
    """Runs external jobs through shell scripts.

    Values from users reach the scripts only as prefixed environment variables, and never become part of the script
    text.
    """

    def __init__(self, options: Mapping[str, Json], settings: Settings) -> None:
        super().__init__(options, settings)
        self._options = ScriptAdapterOptions.model_validate(options)

    async def launch(self, request: ExternalJobRequest) -> LaunchedExternalJob:
        variables = {
            **{
                f"ARG_{name}": value if isinstance(value, str) else dump_json(value)
                for name, value in request.args.items()
            },
            "JOB_KEY": request.key,
            "JOB_PROJECT": request.project,
            "JOB_TOKEN": request.token,
            "JOB_CALLBACK": request.callback,
        }
        if not (output := await self._run_script("launch", variables, from_end=True)):
            raise TaskFailedError(
                FailureCause.REJECTED,
                "the launch script did not print a job ID as its last line; a job may have started",
            )
        if self._create_redactor().is_in_result(job_id := output.splitlines()[-1].strip()):
            raise TaskFailedError(FailureCause.REJECTED, "the ID of the job that has started contains a secret")
        return LaunchedExternalJob(id=job_id)

    async def poll(self, job: LaunchedExternalJob) -> SensorResult:
        state, _, rest = (await self._run_script("poll", {"JOB_ID": job.id})).partition("\n")
        output: Json = rest or None
        with suppress(ValueError):
            output = from_json(rest, allow_inf_nan=False)
        return self._options.to_sensor_result(state.strip(), output, rest, self._create_redactor())

    async def cancel(self, job: LaunchedExternalJob) -> None:
        await self._run_script("cancel", {"JOB_ID": job.id})

    def _create_redactor(self) -> SecretRedactor:
        return SecretRedactor(_read_secrets(self._options.env, self.settings).values())

    async def _run_script(self, script: str, variables: Mapping[str, str], *, from_end: bool = False) -> str:
        """Run a script, and return the beginning of its output, or the end if `from_end` is true."""
        env = {
            **{name: os.environ[name] for name in _INHERITED_ENV_VARS if name in os.environ},
            **variables,
            **self._options.env,
            **_read_secrets(self._options.env, self.settings),
        }
        argv, script_env = hide_script(build_script_command(getattr(self._options, script)), "WARRENER_MAIN_SCRIPT")
        # Use files, because a background job would keep pipes open.
        with TemporaryFile() as out, TemporaryFile() as err:
            process = await asyncio.create_subprocess_exec(
                *add_shell_fallback(argv), env=env | script_env, start_new_session=True,
                stdin=asyncio.subprocess.DEVNULL, stdout=out, stderr=err,
            )  # fmt: skip
            try:
                code = await process.wait()
            except asyncio.CancelledError:
                with suppress(ProcessLookupError, PermissionError):
                    os.killpg(process.pid, signal.SIGKILL)
                await process.wait()
                raise
            output = (
                _read_output(err.fileno(), from_end=True) if code else _read_output(out.fileno(), from_end=from_end)
            )
        if code == 0:
            return output
        output = self._create_redactor().redact_text(output)
        message = f"the {script} script exited with code {code}{': ' * bool(output)}{output[-_MAX_STDERR_EXCERPT:]}"
        raise (
            TargetDownError(message)
            if code == os.EX_TEMPFAIL
            else TaskFailedError(FailureCause.EXIT, message, exit_code=code)
        )


def _read_output(descriptor: int, *, from_end: bool) -> str:
    start = max(0, os.fstat(descriptor).st_size - _MAX_SCRIPT_OUTPUT_BYTES) if from_end else 0
    return os.pread(descriptor, _MAX_SCRIPT_OUTPUT_BYTES, start).decode(errors="replace").strip()
