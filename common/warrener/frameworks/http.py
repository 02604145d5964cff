"""The adapter `http`: a POST starts a job, which calls back or is polled."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from urllib.parse import quote

from pydantic import Field
from pydantic_core import from_json

from warrener.errors import Cause, TaskFailed
from warrener.files.secrets import fetch
from warrener.framework import Adapter, JobRequest, LaunchedJob, Sighting
from warrener.frameworks.states import StateWords
from warrener.settings import Settings
from warrener.transfers.http import read_url
from warrener.transfers.requests import GuardedHttp, HttpAnswer
from warrener.values.json_text import Json, compact
from warrener.values.secrets import is_reference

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
