"""The routes with which `warrener auth login` obtains an API token, and `warrener ui` a link for a browser."""

from __future__ import annotations

from http import HTTPStatus

from fastapi import APIRouter, HTTPException, Request

from warrener.api.links import API_PREFIX
from warrener.api.login import LoginCodeRequest, LoginOptionsView, LoginTokenRequest, LoginTokenView, LoginUrlView
from warrener.core.errors import ConflictError, UnavailableError
from warrener_services.gateway.middleware.auth import TOKEN_SCOPE_KEY
from warrener_services.gateway.middleware.browsers import BROWSER_ACCESS_SCOPE_KEY, BrowserAccess, build_login_path
from warrener_services.gateway.oidc.models import START_PATH
from warrener_services.gateway.routes.dependencies import CallerDep, create_router

public_router = APIRouter(prefix=API_PREFIX, tags=["users and projects"])


@public_router.get("/login", summary="Get the address for single sign-on", openapi_extra={"security": []})
async def get_login_options(request: Request) -> LoginOptionsView:
    """Return the page at which a user logs in for a client.

    The client generates a random verifier, and adds its SHA-256 digest in hexadecimal to the address as the query
    parameter `challenge`. After the login, the page shows the code for `POST /login`.
    """
    browsers: BrowserAccess = request.scope[BROWSER_ACCESS_SCOPE_KEY]
    url = None if browsers.single_sign_on is None else browsers.address.public_url + START_PATH
    return LoginOptionsView(single_sign_on_url=url)


@public_router.post(
    "/login", summary="Complete a single sign-on", status_code=HTTPStatus.CREATED, openapi_extra={"security": []}
)
async def create_login_token(body: LoginTokenRequest, request: Request) -> LoginTokenView:
    """Exchange the code from a single sign-on for an API token.

    Status 403 means that the code is used, has expired, or does not belong to the verifier. Status 409 means that the
    gateway has no single sign-on.
    """
    browsers: BrowserAccess = request.scope[BROWSER_ACCESS_SCOPE_KEY]
    if browsers.single_sign_on is None:
        raise ConflictError("the gateway has no single sign-on; ask an administrator for an API token")
    try:
        return await browsers.single_sign_on.redeem_cli_code(body.code, body.verifier)
    except UnavailableError:  # Its message may name the database, and this client is anonymous.
        raise UnavailableError("the gateway cannot use its database; retry in a moment") from None


router = create_router(tags=["installation"])


@router.post("/login-codes", summary="Create a link that logs a browser in", status_code=HTTPStatus.CREATED)
async def create_login_url(body: LoginCodeRequest, request: Request, caller: CallerDep) -> LoginUrlView:
    """Create a one-time login code for the web UI, and return a link that contains it.

    The code is valid for 24 hours. Status 409 means that the gateway does not serve the UI. A browser's session cannot
    create codes (status 403), because it could then renew itself forever.
    """
    browsers: BrowserAccess = request.scope[BROWSER_ACCESS_SCOPE_KEY]
    if (token := request.scope[TOKEN_SCOPE_KEY]) is None:
        raise HTTPException(HTTPStatus.FORBIDDEN, "a browser session cannot create login codes; run `warrener ui`")
    if browsers.sessions is None:
        raise ConflictError(
            "the gateway does not serve the web UI, because WARRENER_UI_LISTEN is `off` or no port could be opened; "
            "see the gateway's settings and log"
        )
    if (base_url := browsers.address.get_base_url(request.scope)) is None:
        raise ConflictError(
            "the gateway does not know its address for browsers; set WARRENER_PUBLIC_URL on the gateway to that "
            "address, such as https://warrener.example.org"
        )
    code, expires_at = await browsers.sessions.create_login_code(caller, token)
    # Browsers do not send the fragment to servers, so the code appears in no proxy's log.
    url = f"{base_url}{build_login_path(body.path)}#code={code}"
    return LoginUrlView(url=url, base_url=base_url, expires_at=expires_at)
