"""The login page, and the routes that start and end a browser's session."""

from __future__ import annotations

from collections.abc import MutableMapping
from http import HTTPStatus
from typing import Annotated, Any

from fastapi import APIRouter, Query, Request, Response
from fastapi.responses import JSONResponse
from pydantic import Field
from starlette.routing import Match

from warrener.api.base import RequestModel
from warrener.api.login import is_page_path
from warrener.core.errors import UnavailableError
from warrener_services.gateway.middleware.auth import TOKEN_SCOPE_KEY
from warrener_services.gateway.middleware.browsers import (
    BROWSER_ACCESS_SCOPE_KEY,
    LOGIN_PATH,
    SESSION_SCOPE_KEY,
    BrowserAccess,
)
from warrener_services.gateway.middleware.sessions import Session
from warrener_services.gateway.oidc.models import START_PATH
from warrener_services.gateway.routes.dependencies import GATEWAY_SCOPE_KEY
from warrener_services.gateway.web import single_sign_on, static_files
from warrener_services.gateway.web.pages import files
from warrener_services.gateway.web.rendering import render

PUBLIC_STATIC_FILES = frozenset({"app.css", "icons.svg", "login.js", "theme.js"})
"""The files that the login page needs. No other file is served without a login."""
_INVALID_CODE = "This login link has already been used, has expired, or belongs to another server."

public_router = APIRouter(routes=[*single_sign_on.public_router.routes, *files.public_router.routes])
router = APIRouter()


class LoginRequest(RequestModel):
    """A request to exchange a login code for a session."""

    code: str = Field(max_length=200, pattern=r"^[ -~]*$")


def is_login_request(scope: MutableMapping[str, Any]) -> bool:
    """Return whether a request needs no session: it is for the login page, its files, or a report with its code."""
    if any(route.matches(scope)[0] is Match.FULL for route in public_router.routes):
        return True
    return any(
        match is Match.FULL and found["path_params"]["name"] in PUBLIC_STATIC_FILES
        for match, found in (route.matches(scope) for route in static_files.router.routes)
    )


@public_router.get(LOGIN_PATH)
async def get_login_page(request: Request, next_path: Annotated[str, Query(alias="next")] = "/") -> Response:
    """Return the page that logs in with the code in the URL's fragment, and then opens the page `next`."""
    browsers: BrowserAccess = request.scope[BROWSER_ACCESS_SCOPE_KEY]
    return render(
        request,
        "login.html",
        next_path=next_path if is_page_path(next_path) else "/",
        # The provider returns to the public address, so the login's cookie must be set there too.
        single_sign_on_url=browsers.single_sign_on and browsers.address.public_url + START_PATH,
        is_personal=request.scope[GATEWAY_SCOPE_KEY].is_single_user and not browsers.single_sign_on,
        is_logged_in=request.scope[SESSION_SCOPE_KEY] is not None or request.scope[TOKEN_SCOPE_KEY] is not None,
    )


@public_router.post(LOGIN_PATH)
async def log_in(body: LoginRequest, request: Request) -> Response:
    """Exchange a login code for a session cookie. The request guard has checked that our own page has sent it."""
    browsers: BrowserAccess = request.scope[BROWSER_ACCESS_SCOPE_KEY]
    binding = browsers.address.find_binding(request.scope)
    session = None
    try:
        if browsers.sessions is not None:
            session = await browsers.sessions.log_in(body.code, binding, request.scope[SESSION_SCOPE_KEY])
    except UnavailableError:  # Its message may name the database, and this client is anonymous.
        problem = "The server cannot use its database at the moment. Try again."
        return JSONResponse({"problems": [problem]}, HTTPStatus.SERVICE_UNAVAILABLE)
    if session is None:
        return JSONResponse({"problems": [_INVALID_CODE]}, HTTPStatus.FORBIDDEN)
    cookie = browsers.address.format_cookie(request.scope, session.credentials)
    return Response(status_code=HTTPStatus.NO_CONTENT, headers={"Set-Cookie": cookie})


@router.post("/logout")
async def log_out(request: Request) -> Response:
    """End the browser's session, and delete its cookie."""
    browsers: BrowserAccess = request.scope[BROWSER_ACCESS_SCOPE_KEY]
    session: Session | None = request.scope[SESSION_SCOPE_KEY]
    if session is not None and browsers.sessions is not None:
        await browsers.sessions.log_out(session)
    cookie = browsers.address.format_cookie(request.scope, None)
    return Response(status_code=HTTPStatus.NO_CONTENT, headers={"Set-Cookie": cookie})
