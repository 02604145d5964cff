"""Assemble the REST application from its routers, and convert exceptions into HTTP responses.

Every error response has the body `{"problems": ["message", …]}`.

Submissions and requests for results can arrive at hundreds per second. Their two routes therefore bypass FastAPI, whose
overhead per request is too high.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from importlib.metadata import version
from typing import Any, cast

import structlog
from fastapi import APIRouter, Depends, FastAPI, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse, Response
from pydantic import BaseModel
from pydantic_core import PydanticSerializationError
from starlette.exceptions import HTTPException
from starlette.middleware.gzip import GZipMiddleware
from starlette.routing import Match

from warrener.api.links import API_PREFIX
from warrener.api.request_needs import list_affected_runs, needs_scheduler
from warrener.api.runs import ChoiceView, PollResultsRequest, RunResult
from warrener.core.errors import ChoiceRequiredError, InvalidSettingsError, WarrenerError
from warrener.formats.json_utils import parse_json_object
from warrener.plugins import PluginError, PluginGroup
from warrener_services.gateway.callers import ApiCaller
from warrener_services.gateway.context import GatewayContext, LocalServer
from warrener_services.gateway.middleware.auth import CALLER_SCOPE_KEY, TokenAuthenticator
from warrener_services.gateway.middleware.browsers import (
    SESSION_SCOPE_KEY,
    BrowserAccess,
    get_route_path,
    is_navigation,
    is_ui_request,
)
from warrener_services.gateway.middleware.request_guard import (
    AsgiApp,
    Receive,
    RequestGuardMiddleware,
    Scope,
    Send,
    is_event_stream_request,
    is_fast_path_request,
    is_submission,
    replay_body,
)
from warrener_services.gateway.middleware.request_limits import RejectedRequestLogger
from warrener_services.gateway.middleware.users import ApiTokenAuthenticator
from warrener_services.gateway.permissions import (
    ANY_USER,
    PUBLIC,
    ROUTE_PERMISSIONS,
    UNRESTRICTED,
    Permission,
    current_access,
)
from warrener_services.gateway.request_errors import (
    NO_SUCH_ENDPOINT,
    OPENAPI_PATH,
    adapt_problems,
    build_request_error,
    describe_error,
    parse_body,
)
from warrener_services.gateway.routes import ROUTE_MODULES, find_route_modules, load_routers
from warrener_services.gateway.routes.dependencies import GATEWAY_SCOPE_KEY, authorize, grant_access, list_permissions
from warrener_services.gateway.routes.runs import poll_results
from warrener_services.gateway.runs.submission_admission import accept_submission

log = structlog.get_logger(__name__)

_DESCRIPTION = """\
Submit workflows, and inspect and control their runs.

A submission gets status 202 only after its runs are committed. Repeating a submission with the same owner and key
returns the same run. Status 429 means that the request was not processed; retry it after `Retry-After`. Over TCP,
every request must have the header `Authorization: Bearer <token>`, except for `GET /health` and the routes that verify
their own signature or token.

A command for a single run, such as a pause or a skip, returns once the run's scheduler has processed it: with status
202, or with 409 and the reason if it was rejected. If that takes more than five seconds, or if no scheduler is running,
the response has status 202 and the field `pending`. The command is stored in that case, so do not repeat it. Its
`ticket` will appear in the run's `audit_log`.
"""

ROUTERS = PluginGroup("warrener.routes", "router", APIRouter)
"""The routers of plug-ins. They are served under the API prefix, and declare their permissions with `requires`."""


class ErrorResponse(BaseModel):
    """An error response, with one message for each problem."""

    problems: list[str]
    cause: str = ""
    """With `choices`, why the request has two readings."""
    choices: list[ChoiceView] = []
    """If the request has two readings, the ways to repeat it."""


_ERROR_DESCRIPTIONS = {
    400: "The body is not valid JSON, or the request is not valid HTTP.",
    401: "The bearer token is missing or invalid (TCP connections only).",
    403: "The caller's role does not allow this request, or a browser's request did not come from the web UI.",
    404: "The resource does not exist, or belongs to a project of which the caller is not a member.",
    408: "The body did not arrive in time. The request was not processed.",
    409: "The resource's current state does not allow this request.",
    413: "The body is too large.",
    415: "The content type is not `application/json`.",
    422: "The input is invalid. The response lists every problem.",
    429: "A rate limit or capacity limit was reached. The request was not processed; retry after `Retry-After`.",
    503: "The database or the broker is unavailable. Retry after `Retry-After`.",
}


class _GatewayApp(FastAPI):
    """A FastAPI application whose OpenAPI document also describes the authentication that the middleware enforces."""

    def setup(self) -> None:
        self.docs_url = self.redoc_url = None  # These pages would load scripts from third-party servers.
        super().setup()

    def openapi(self) -> dict[str, Any]:
        if self.openapi_schema is None:
            self.version = version("warrener")
            described = super().openapi()
            token = {
                "type": "http",
                "scheme": "bearer",
                "description": "A user's API token, or the gateway's own. It is not required on a Unix socket.",
            }
            described.setdefault("components", {})["securitySchemes"] = {"token": token}
            described["security"] = [{"token": []}]
            described["paths"]["/health"]["get"]["security"] = []
        return cast("dict[str, Any]", self.openapi_schema)


_apps: dict[tuple[object, ...], tuple[FastAPI, Sequence[APIRouter]]] = {}
"""The applications that this process has built, with their plug-ins' routers, by module names and router IDs.

Each has only the routes that some paths need. The pytest fixture starts a gateway for every run, and all share these
applications. An application has no state, because each request carries its gateway.
"""
_ALL_MODULES = tuple(ROUTE_MODULES)


def create_app(
    gateway: GatewayContext,
    *,
    tokens: TokenAuthenticator,
    rejections: RejectedRequestLogger,
    browsers: BrowserAccess | None = None,
) -> AsgiApp:
    """Create the ASGI application, wrapped in the request guard middleware.

    Raises:
        InvalidSettingsError: If a plug-in's route has no permission.
    """
    plugin_routers = [*_load_plugin_routers()]
    list_permissions(plugin_routers, are_plugins=True)
    app: AsgiApp = _FastPathMiddleware(partial(_route_request, plugin_routers), gateway)
    if gateway.local_server is not None:
        app = partial(_use_local_server, gateway.local_server, app)
    return RequestGuardMiddleware(
        app,
        tokens=tokens,
        api_tokens=ApiTokenAuthenticator(gateway),
        rejections=rejections,
        is_public_request=partial(is_public_request, has_public_metrics=gateway.metrics.access == "public"),
        browsers=browsers,
        is_login_request=_is_login_request,
    )


async def _send_with_warning(send: Send, warning: str, message: Any) -> None:
    if message["type"] == "http.response.start":
        message = {**message, "headers": [*message["headers"], (b"warrener-warning", warning.encode())]}
    await send(message)


async def _use_local_server(server: LocalServer, app: AsgiApp, scope: Scope, receive: Receive, send: Send) -> None:
    """Count a request as activity, and start the scheduler for it. Python clients do that over the control socket."""
    path = get_route_path(scope)
    runs = None
    if scope[CALLER_SCOPE_KEY] is not None:
        server.record_activity()
        is_action = scope["method"] != "GET" and path.startswith(API_PREFIX)
        if is_action and (scope[SESSION_SCOPE_KEY] is not None or not server.has_scheduler):
            path = path.removeprefix(API_PREFIX)
            if needs_scheduler(scope["method"], path):
                body = (await receive()).get("body", b"")  # The request guard has read all of it.
                runs = list_affected_runs(path, parse_json_object(body.decode(errors="replace")))
                receive = replay_body(body, receive)
    if runs is None:
        await app(scope, receive, send)
        return
    try:
        async with server.keep_running(runs):
            await app(scope, receive, send)
    except WarrenerError as error:  # The application handles its own.
        await build_error_response(error, path)(scope, receive, send)


def list_route_permissions() -> dict[str, Permission]:
    """Load all routes and pages, and return their permissions by method and path.

    Raises:
        InvalidSettingsError: If a route has no permission.
    """
    from warrener_services.gateway.web.app import WEB_ROUTERS

    return {
        **list_permissions(_load_plugin_routers(), are_plugins=True),
        **list_permissions([*_load_checked_routers(_ALL_MODULES), *WEB_ROUTERS]),
        f"GET {OPENAPI_PATH}": ANY_USER,  # FastAPI adds this route itself.
    }


def _load_checked_routers(modules: tuple[str, ...]) -> list[APIRouter]:
    """Return the routers of some modules. Raise `InvalidSettingsError` unless they enforce their permissions."""
    routers = load_routers(modules)
    for router in routers:
        is_enforced = any(item.dependency is authorize for item in router.dependencies)
        for name, permission in list_permissions([router]).items():
            if permission != PUBLIC and not is_enforced:
                raise InvalidSettingsError(f"the route {name} does not check its permission; use create_router()")
    return routers


def build_openapi_document() -> dict[str, Any]:
    """Return the OpenAPI document that a gateway serves."""
    return _build_app([*_load_plugin_routers()]).openapi()


def is_public_request(scope: Scope, *, has_public_metrics: bool = False) -> bool:
    """Return whether a request is for a route that needs neither a token nor a session."""
    routers = load_routers(find_route_modules(get_route_path(scope)), only_public=True)
    if has_public_metrics:
        routers += load_routers(("metrics",))
    return any(route.matches(scope)[0] is Match.FULL for router in routers for route in router.routes)


async def _route_request(plugin_routers: Sequence[APIRouter], scope: Scope, receive: Receive, send: Send) -> None:
    path = get_route_path(scope)
    modules = _ALL_MODULES if path.startswith(OPENAPI_PATH) else find_route_modules(path)
    if (key := (*modules, *map(id, plugin_routers))) not in _apps:
        _apps[key] = _build_app(plugin_routers, modules), plugin_routers
    await cast("AsgiApp", _apps[key][0])(scope, receive, send)


def _build_app(plugin_routers: Sequence[APIRouter], modules: tuple[str, ...] = _ALL_MODULES) -> FastAPI:
    errors: dict[int | str, dict[str, Any]] = {
        status: {"model": ErrorResponse, "description": text} for status, text in _ERROR_DESCRIPTIONS.items()
    }
    app = _GatewayApp(
        title="Warrener",
        description=_DESCRIPTION,
        openapi_url=OPENAPI_PATH,
        redirect_slashes=False,
        responses=errors if modules == _ALL_MODULES else None,
        generate_unique_id_function=lambda route: route.name,
    )
    for router in _load_checked_routers(modules):
        if modules == _ALL_MODULES:  # This prepares each route again, with the additions for the OpenAPI document.
            app.include_router(router)
        else:
            app.router.routes.extend(router.routes)
    # These must come last. Otherwise they could receive the requests for a public route, which have no token.
    for router in plugin_routers:
        app.include_router(router, prefix=API_PREFIX, dependencies=[Depends(authorize)])
    app.router.default = _serve_web_ui
    app.add_exception_handler(WarrenerError, _handle_error)
    app.add_exception_handler(RequestValidationError, _handle_validation_error)
    app.add_exception_handler(HTTPException, _handle_http_error)
    app.add_exception_handler(Exception, _handle_error)
    return app


async def _serve_web_ui(scope: Scope, receive: Receive, send: Send) -> None:
    """Pass a request that matches no REST route to the web UI."""
    if not is_ui_request(scope):
        raise HTTPException(HTTPStatus.NOT_FOUND)
    # Most embedded servers never serve a page, and should not take longer to start because of the UI.
    from warrener_services.gateway.web.app import get_web_app

    if is_event_stream_request(scope):  # Older versions of Starlette would hold events back to compress them.
        await get_web_app()(scope, receive, send)
    else:  # Higher levels take much longer, and make a page only slightly smaller.
        await GZipMiddleware(get_web_app(), compresslevel=6)(scope, receive, send)


def _is_login_request(scope: Scope) -> bool:
    from warrener_services.gateway.web.login import is_login_request

    return is_login_request(scope)


def _load_plugin_routers() -> Iterator[APIRouter]:
    for name in ROUTERS.list_names():
        try:
            yield ROUTERS.load_instance(name)
        except PluginError as error:
            log.error("the routes of a plug-in are not served", error=str(error))


class _FastPathMiddleware:
    """ASGI middleware that handles submissions and requests for results, and passes all others to the application."""

    def __init__(self, app: AsgiApp, gateway: GatewayContext) -> None:
        self._app = app
        self._gateway = gateway

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        # A request can inherit the context of an earlier one on the same connection.
        previous = current_access.set(UNRESTRICTED)
        if (caller := scope.get(CALLER_SCOPE_KEY)) is not None and caller.expiry_warning:
            send = partial(
                _send_with_warning, send, f"{caller.expiry_warning}; see `warrener auth tokens create --help`"
            )
        try:
            await self._dispatch(scope, receive, send)
        finally:
            current_access.reset(previous)

    async def _dispatch(self, scope: Scope, receive: Receive, send: Send) -> None:
        if not is_fast_path_request(scope):
            scope[GATEWAY_SCOPE_KEY] = self._gateway
            await self._app(scope, receive, send)
            return
        try:
            response = await self._handle(scope, (await receive()).get("body", b""))
        except Exception as error:  # noqa: BLE001 - like the application's exception handlers
            response = build_error_response(error, scope["path"])
        await response(scope, cast("Any", receive), cast("Any", send))

    async def _handle(self, scope: Scope, body: bytes) -> Response:
        access = grant_access(Request(scope), ROUTE_PERMISSIONS[f"POST {get_route_path(scope)}"])
        if is_submission(scope):
            submitted = await accept_submission(self._gateway, access.project, body)
            return Response(submitted.model_dump_json(), 202, media_type="application/json")
        results = await poll_results(parse_body(PollResultsRequest, body), self._gateway)
        return Response(f"[{','.join(map(_dump_result, results))}]", media_type="application/json")


def _dump_result(result: RunResult) -> str:
    """Return a result as JSON, without its outputs if they cannot be encoded.

    An error would also withhold the results of the other runs, and the client would repeat its request forever.
    """
    try:
        return result.model_dump_json()
    except PydanticSerializationError:
        return result.model_copy(update={"outputs": None}).model_dump_json()


def _build_problem_response(
    status: int, problems: Sequence[str], headers: Mapping[str, str] | None = None
) -> JSONResponse:
    return JSONResponse({"problems": list(problems)}, status, headers=headers)


def build_error_response(error: Exception, path: str, viewer: ApiCaller | None = None) -> JSONResponse:
    """Build the HTTP response for an exception. `viewer` is the caller if a page will show the response."""
    if isinstance(error, ChoiceRequiredError):
        choices = [choice._asdict() for choice in error.choices]
        return JSONResponse({"problems": [str(error)], "cause": error.cause, "choices": choices}, 409)
    status, problems, headers = describe_error(error, path)
    return _build_problem_response(status, adapt_problems(problems, viewer), headers)


async def _handle_error(request: Request, error: Exception) -> Response:
    if request.scope.get(SESSION_SCOPE_KEY) and is_navigation(request.scope):  # Somebody has followed a link.
        from warrener_services.gateway.web.app import show_error

        return await show_error(request, error)
    viewer = request.scope.get(CALLER_SCOPE_KEY) if request.scope.get(SESSION_SCOPE_KEY) else None
    return build_error_response(error, request.url.path, viewer)


async def _handle_validation_error(request: Request, error: Exception) -> JSONResponse:
    assert isinstance(error, RequestValidationError)
    source = error.errors()[0]["loc"][0]
    found = [
        {**problem, "loc": () if problem["type"] == "json_invalid" else problem["loc"][1:]}
        for problem in error.errors()
    ]
    dependant = request.scope["route"].dependant
    params = dependant.body_params if source == "body" else dependant.query_params
    known = [name for param in params for name in getattr(param.field_info.annotation, "model_fields", ())]
    return build_error_response(build_request_error(found, str(source), known), request.url.path)


def _list_allowed_methods(request: Request) -> list[str]:
    """Return every method that some route accepts at the request's path."""
    accepted = [
        method
        for method in ("GET", "POST", "PUT", "PATCH", "DELETE")
        if any(route.matches({**request.scope, "method": method})[0] is Match.FULL for route in request.app.routes)
    ]
    return [*accepted, "HEAD"] if "GET" in accepted else accepted


async def _handle_http_error(request: Request, error: Exception) -> JSONResponse:
    assert isinstance(error, HTTPException)
    match error.status_code:
        case HTTPStatus.NOT_FOUND:
            message = NO_SUCH_ENDPOINT
        case HTTPStatus.BAD_REQUEST:
            message = "the body is not valid JSON: it is not encoded in UTF-8, or it is nested too deeply"
        case HTTPStatus.METHOD_NOT_ALLOWED:
            allowed = ", ".join(_list_allowed_methods(request))
            return _build_problem_response(
                error.status_code, [f"this path accepts only these methods: {allowed}"], {"Allow": allowed}
            )
        case _:
            message = str(error.detail)
    return _build_problem_response(error.status_code, [message], error.headers)
