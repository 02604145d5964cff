"""The REST app: routers, and errors as answers.

Every refusal has the body `{"problems": ["sentence", …]}`.

Submissions come by the hundred a second. They take a short way, because FastAPI costs too much for each request.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from importlib.metadata import version
from typing import Any, cast

import structlog
from fastapi import Depends, FastAPI, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse, Response
from pydantic import BaseModel
from starlette.exceptions import HTTPException
from starlette.routing import Match

from warrener.api.alerts import AckAsked
from warrener.api.runs import Submission
from warrener.core.errors import (
    Conflict,
    Forged,
    InvalidWorkflow,
    NotFound,
    Overloaded,
    Refused,
    Unavailable,
    WarrenerError,
)
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.middleware.admission_control import Refusals
from warrener_services.gateway.middleware.auth import Tokens
from warrener_services.gateway.middleware.request_guard import App, Guard, Receive, Scope, Send
from warrener_services.gateway.request_errors import UnreadableRequest, unreadable
from warrener_services.gateway.routes import (
    alerts,
    cache,
    circuits,
    code_packages,
    config,
    datasets,
    dead_letters,
    drains,
    events,
    limits,
    mailboxes,
    provenance,
    revisions,
    run_commands,
    runs,
    schedules,
    scheduling_policy,
    subscriptions,
    system,
    targets,
    task_lists,
    tasks,
)
from warrener_services.gateway.routes.alerts import AlertsAsked
from warrener_services.gateway.routes.dependencies import caller_of
from warrener_services.gateway.routes.runs import RunsAsked
from warrener_services.gateway.routes.task_lists import TasksAsked
from warrener_services.gateway.submissions.admission import accept

log = structlog.get_logger(__name__)

_DESCRIPTION = """\
Submit workflows, look at their runs, and steer them.

Accepted means committed: the answer 202 comes after the transaction, and repeating a submission with the same owner
and key gives the same run. An answer 429 means that nothing was done: repeat it after `Retry-After`. On TCP
every request carries `Authorization: Bearer <token>`; only `GET /health` and routes with a proof of their own
do not.

An intervention, and the retry of one run, is answered once the run's scheduler has carried it out: 202, or 409 with
the reason for a refusal. After five seconds, and at once without a scheduler, the answer is 202 with `pending`: the
intent is stored, so do not repeat it. Its `ticket` will stand among the `interventions` of the run.
"""
_RETRY_AFTER_S = "2"


class Problems(BaseModel):
    """The reasons of a refusal: a sentence for each problem."""

    problems: list[str]


_REFUSALS: dict[int | str, dict[str, Any]] = {
    400: {"model": Problems, "description": "The body is no JSON, or the request is no HTTP."},
    401: {"model": Problems, "description": "On TCP: the token is missing or wrong."},
    404: {"model": Problems, "description": "There is no such thing."},
    408: {"model": Problems, "description": "The body did not arrive in time; nothing was done."},
    409: {"model": Problems, "description": "Its state does not allow this."},
    413: {"model": Problems, "description": "The body is too large."},
    415: {"model": Problems, "description": "The body is not sent as `application/json`."},
    429: {"model": Problems, "description": "More than is taken now; nothing was done. Repeat after `Retry-After`."},
    422: {"model": Problems, "description": "The input is wrong; every problem is named."},
    503: {"model": Problems, "description": "The store or the broker is away; repeat after `Retry-After`."},
}


_BODY_FIELDS = [*Submission.model_fields, *AckAsked.model_fields]
_QUERY_FIELDS = [*RunsAsked.model_fields, *AlertsAsked.model_fields, *TasksAsked.model_fields]

_STATUS: Mapping[type[Exception], int] = {Forged: 401, NotFound: 404, Conflict: 409}


class _App(FastAPI):
    """FastAPI's description, and the facts that the guard before the routes needs."""

    def openapi(self) -> dict[str, Any]:
        if self.openapi_schema is None:
            described = super().openapi()
            token = {"type": "http", "scheme": "bearer", "description": "WARRENER_TOKEN; not on a Unix socket."}
            described.setdefault("components", {})["securitySchemes"] = {"token": token}
            described["security"] = [{"token": []}]
            described["paths"]["/health"]["get"]["security"] = []
        return cast("dict[str, Any]", self.openapi_schema)


def make_app(gateway: Gateway, *, tokens: Tokens, refusals: Refusals) -> App:
    """Make the app, with its guard before it."""
    app = _App(
        title="Warrener",
        version=version("warrener"),
        description=_DESCRIPTION,
        docs_url=None,  # its pages load scripts from other servers
        redoc_url=None,
        redirect_slashes=False,
        responses=_REFUSALS,
        generate_unique_id_function=lambda route: route.name,
    )
    app.state.gateway = gateway
    parts = (
        runs, run_commands, revisions, task_lists, tasks, dead_letters, alerts, system, drains, limits, config,
        scheduling_policy, targets, schedules, code_packages, mailboxes, datasets, events, cache, circuits, subscriptions, provenance,
    )  # fmt: skip
    for part in parts:
        app.include_router(part.router, dependencies=[Depends(caller_of)])
    app.include_router(events.open_router)
    app.include_router(code_packages.open_router)
    app.add_exception_handler(WarrenerError, _refused)
    app.add_exception_handler(RequestValidationError, _unreadable)
    app.add_exception_handler(HTTPException, _no_route)
    app.add_exception_handler(Exception, _broken)
    open_routes = [*events.open_router.routes, *code_packages.open_router.routes]
    return Guard(_Submissions(cast("App", app), gateway), tokens=tokens, refusals=refusals, open_routes=open_routes)


class _Submissions:
    """Answers `POST /runs`, and leaves everything else to the app."""

    def __init__(self, app: App, gateway: Gateway) -> None:
        self._app, self._gateway = app, gateway

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["path"] != "/runs" or scope["method"] != "POST":
            await self._app(scope, receive, send)
            return
        body = (await receive()).get("body", b"")
        answer: Response
        try:
            submitted = await accept(self._gateway, await caller_of(Request(scope)), body)
        except Exception as error:  # noqa: BLE001 - as the app does
            answer = refusal(error, scope["path"])
        else:
            answer = Response(submitted.__pydantic_serializer__.to_json(submitted), 202, media_type="application/json")
        await answer(scope, cast("Any", receive), cast("Any", send))


def _answer(status: int, problems: Sequence[str], headers: Mapping[str, str] | None = None) -> JSONResponse:
    return JSONResponse({"problems": list(problems)}, status, headers=headers)


def refusal(error: Exception, path: str) -> JSONResponse:
    """Return the answer for an error."""
    match error:
        case InvalidWorkflow():
            return _answer(422, error.problems)
        case UnreadableRequest():
            return _answer(error.status, error.problems)
        case Refused():
            return _answer(_STATUS.get(type(error), 422), [str(error)])
        case Overloaded():
            return _answer(429, [str(error)], {"Retry-After": str(math.ceil(error.retry_after_s))})
        case Unavailable():
            return _answer(503, [str(error)], {"Retry-After": _RETRY_AFTER_S})
        case _:
            log.error("a request broke the gateway", path=path, exc_info=error)
            return _answer(500, ["the gateway failed at this; its log says why"])


async def _refused(request: Request, error: Exception) -> JSONResponse:
    return refusal(error, request.url.path)


async def _unreadable(request: Request, error: Exception) -> JSONResponse:
    assert isinstance(error, RequestValidationError)
    source = error.errors()[0]["loc"][0]
    found = [{**one, "loc": () if one["type"] == "json_invalid" else one["loc"][1:]} for one in error.errors()]
    known = _BODY_FIELDS if source == "body" else _QUERY_FIELDS
    return refusal(unreadable(found, str(source), known), request.url.path)


def _allowed_methods(request: Request) -> list[str]:
    """Return every method that some route accepts at the request's path."""
    accepted = [
        method
        for method in ("GET", "POST", "PUT", "PATCH", "DELETE")
        if any(route.matches({**request.scope, "method": method})[0] is Match.FULL for route in request.app.routes)
    ]
    return [*accepted, "HEAD"] if "GET" in accepted else accepted


async def _no_route(request: Request, error: Exception) -> JSONResponse:
    assert isinstance(error, HTTPException)
    match error.status_code:
        case HTTPStatus.NOT_FOUND:
            says = "there is nothing at this path; GET /openapi.json describes what there is"
        case HTTPStatus.BAD_REQUEST:
            says = "the body is no JSON: it is not written in UTF-8, or it is nested too deeply"
        case HTTPStatus.METHOD_NOT_ALLOWED:
            allowed = ", ".join(_allowed_methods(request))
            return _answer(error.status_code, [f"this path accepts only these methods: {allowed}"], {"Allow": allowed})
        case _:
            says = str(error.detail)
    return _answer(error.status_code, [says], error.headers)


async def _broken(request: Request, error: Exception) -> JSONResponse:
    return refusal(error, request.url.path)
