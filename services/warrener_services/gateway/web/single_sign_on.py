"""The routes that send a browser to the OpenID Connect provider, and receive it back."""

from __future__ import annotations

from datetime import timedelta
from http import HTTPStatus
from typing import Annotated
from urllib.parse import urlencode

from fastapi import APIRouter, Query, Request, Response
from fastapi.responses import RedirectResponse

from warrener.api.login import is_login_challenge, is_page_path
from warrener.core.errors import UnavailableError, WarrenerError
from warrener_services.gateway.middleware.browsers import (
    BROWSER_ACCESS_SCOPE_KEY,
    LOGIN_PATH,
    SESSION_SCOPE_KEY,
    BrowserAccess,
)
from warrener_services.gateway.oidc.logins import SingleSignOn
from warrener_services.gateway.oidc.models import (
    CALLBACK_PATH,
    LOGIN_TIMEOUT,
    START_PATH,
    LoginRejectedError,
    PendingLogin,
    ProviderUnavailableError,
    format_provider_error,
)
from warrener_services.gateway.web.live import is_live_render
from warrener_services.gateway.web.rendering import render

_UNKNOWN_LOGIN = "This login has expired, is already complete, or was started in another browser."
_INCOMPLETE_LINK = "This link is incomplete. Copy the whole link from your terminal."

public_router = APIRouter()


@public_router.get(START_PATH)
async def start_single_sign_on(
    request: Request, next_path: Annotated[str, Query(alias="next")] = "/", challenge: str = ""
) -> Response:
    """Redirect to the provider. With a `challenge`, the login is for `warrener auth login` instead of this browser."""
    if challenge and not is_login_challenge(challenge):
        return _render_failure(request, LoginRejectedError(_INCOMPLETE_LINK), None)
    login = PendingLogin(next_path if is_page_path(next_path) else "/", challenge)
    try:
        url = await _get_single_sign_on(request).provider.build_authorization_url(login)
    except (LoginRejectedError, UnavailableError) as error:
        return _render_failure(request, error, login)
    response = RedirectResponse(url, HTTPStatus.SEE_OTHER)
    _set_login_cookie(request, response, login, LOGIN_TIMEOUT)
    return response


@public_router.get(CALLBACK_PATH)
async def complete_single_sign_on(request: Request, state: str = "") -> Response:
    """Complete a login that this browser has started."""
    login = PendingLogin.decode(request.cookies.get(_get_cookie_name(state), ""), state)
    if login is None or is_live_render(request):  # A live render would bypass the audit log.
        return _render_failure(request, LoginRejectedError(_UNKNOWN_LOGIN), None)
    try:
        response = await _complete(request, login)
    except (LoginRejectedError, UnavailableError) as error:
        response = _render_failure(request, error, login)
    _set_login_cookie(request, response, login, timedelta(0))
    return response


async def _complete(request: Request, login: PendingLogin) -> Response:
    browsers: BrowserAccess = request.scope[BROWSER_ACCESS_SCOPE_KEY]
    single_sign_on = _get_single_sign_on(request)
    address = browsers.address
    query = request.query_params
    if not query.get("code"):
        raise LoginRejectedError(f"The identity provider has refused the login ({format_provider_error(query)[:300]}).")
    user = await single_sign_on.log_in(login, query["code"])
    if login.cli_challenge:
        code = await single_sign_on.create_cli_code(user, login.cli_challenge)
        return render(request, "login_result.html", user_name=user, code=code, public_url=address.public_url)
    assert browsers.sessions is not None
    binding = address.find_binding(request.scope)
    current = request.scope[SESSION_SCOPE_KEY]
    session = await browsers.sessions.start(user, binding, current, single_sign_on.lifetime)
    if session is None:
        raise LoginRejectedError(f"The user {user} has just been disabled.")
    cookie = address.format_cookie(request.scope, session.credentials)
    return RedirectResponse(address.public_url + login.next_path, HTTPStatus.SEE_OTHER, {"Set-Cookie": cookie})


def _get_single_sign_on(request: Request) -> SingleSignOn:
    browsers: BrowserAccess = request.scope[BROWSER_ACCESS_SCOPE_KEY]
    if browsers.single_sign_on is None:
        raise LoginRejectedError("This server has no single sign-on.")
    return browsers.single_sign_on


def _get_cookie_name(state: str) -> str:
    """Return a separate name for each login, because several tabs may log in at the same time."""
    return f"warrener_login_{state[:12]}"


def _set_login_cookie(request: Request, response: Response, login: PendingLogin, lifetime: timedelta) -> None:
    browsers: BrowserAccess = request.scope[BROWSER_ACCESS_SCOPE_KEY]
    response.set_cookie(
        _get_cookie_name(login.state),
        login.encode() if lifetime else "",
        max_age=int(lifetime.total_seconds()),
        path=browsers.address.base_path + CALLBACK_PATH,
        secure=browsers.address.public_url.startswith("https:"),
        httponly=True,
        samesite="lax",
    )


def _render_failure(request: Request, error: WarrenerError, login: PendingLogin | None) -> Response:
    browsers: BrowserAccess = request.scope[BROWSER_ACCESS_SCOPE_KEY]
    # The messages of other errors may name the database, and this client is anonymous.
    is_public = isinstance(error, (LoginRejectedError, ProviderUnavailableError))
    problem = str(error) if is_public else "The server is overloaded, or cannot use its database at the moment."
    retry_path = LOGIN_PATH
    if login is not None and browsers.single_sign_on is not None:
        browsers.single_sign_on.log_failure(error)
        retry_path = f"{START_PATH}?{urlencode({'next': login.next_path, 'challenge': login.cli_challenge})}"
    status = HTTPStatus.SERVICE_UNAVAILABLE if isinstance(error, UnavailableError) else HTTPStatus.FORBIDDEN
    return render(
        request,
        "login_result.html",
        status_code=status,
        problem=problem,
        public_url=browsers.address.public_url,
        retry_path=retry_path,
    )
