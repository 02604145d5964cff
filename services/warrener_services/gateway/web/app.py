"""Assemble the web UI's application from its routers, and convert exceptions into error pages."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from http import HTTPStatus

from fastapi import APIRouter, Depends, FastAPI, Request, Response
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse, RedirectResponse
from starlette.exceptions import HTTPException

from warrener.core.errors import NotFoundError, WarrenerError
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.request_errors import (
    INTERNAL_ERROR,
    NO_SUCH_ENDPOINT,
    build_request_error,
    describe_error,
)
from warrener_services.gateway.routes.dependencies import authorize, list_permissions
from warrener_services.gateway.web import live, login, static_files
from warrener_services.gateway.web.pages import (
    alerts,
    applications,
    datasets,
    files,
    overview,
    queues,
    run,
    runs,
    task,
    users,
    workers,
    workflows,
)
from warrener_services.gateway.web.rendering import choose_project, render_error

_PAGE_ROUTERS: Sequence[APIRouter] = (
    overview.router,
    runs.router,  # Its paths such as `/runs/cancel` take precedence over `/runs/{run}`.
    run.router,
    files.router,
    task.router,
    workflows.router,
    applications.router,
    datasets.router,
    workers.router,
    queues.router,
    alerts.router,
    users.router,
)
# The public routes come first, so that no other route can receive a request that the guard has exempted.
WEB_ROUTERS = (login.public_router, static_files.router, login.router, live.router, *_PAGE_ROUTERS)


@cache
def get_web_app() -> FastAPI:
    """Return the application that serves the pages. It has no state, because each request carries its gateway."""
    app = FastAPI(openapi_url=None, redirect_slashes=False)
    list_permissions(WEB_ROUTERS)
    for router in WEB_ROUTERS:
        # The request guard decides which static files need a login.
        app.include_router(router, dependencies=[] if router is static_files.router else [Depends(authorize)])
    app.add_exception_handler(WarrenerError, show_error)
    app.add_exception_handler(RequestValidationError, _handle_validation_error)
    app.add_exception_handler(HTTPException, _handle_http_error)
    app.add_exception_handler(Exception, _handle_unexpected_error)
    return app


async def show_error(request: Request, error: Exception) -> Response:
    """Return the page for an error."""
    access = current_access.get()
    lacks_project = (
        access.is_for_one_project and not access.selected_project and not access.caller.get_role(access.project)
    )
    if isinstance(error, NotFoundError) and lacks_project and access.caller.roles:
        query = request.url.include_query_params(project=choose_project(access.caller)).query
        return RedirectResponse(f"?{query}")
    described = describe_error(error, request.url.path)
    response = render_error(request, described.status, described.problems)
    response.headers.update(described.headers)
    return response


async def _handle_unexpected_error(request: Request, error: Exception) -> Response:
    del error  # Starlette raises it again, and the REST application then logs it.
    return render_error(request, 500, [INTERNAL_ERROR])


async def _handle_validation_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, RequestValidationError)
    found = [{**problem, "loc": problem["loc"][1:]} for problem in error.errors()]
    return await show_error(request, build_request_error(found, "query", []))


async def _handle_http_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    if error.status_code in (HTTPStatus.NOT_FOUND, HTTPStatus.METHOD_NOT_ALLOWED):
        if "text/html" not in request.headers.get("accept", ""):
            # The client is a program, which has probably left out the API prefix.
            return JSONResponse({"problems": [NO_SUCH_ENDPOINT]}, HTTPStatus.NOT_FOUND)
        return render_error(request, HTTPStatus.NOT_FOUND, ["there is no page at this address"])
    return render_error(request, error.status_code, [str(error.detail)])
