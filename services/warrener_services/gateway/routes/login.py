"""The routes with which `warrener auth login` obtains an API token. They need no token themselves."""

from __future__ import annotations

from http import HTTPStatus

from fastapi import APIRouter, Request

from warrener.api.links import API_PREFIX
from warrener.api.login import LoginOptionsView, LoginTokenRequest, LoginTokenView
from warrener.core.errors import ConflictError, UnavailableError
from warrener_services.gateway.middleware.browsers import BROWSER_ACCESS_SCOPE_KEY, BrowserAccess
from warrener_services.gateway.oidc.models import START_PATH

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
