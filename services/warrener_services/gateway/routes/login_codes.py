"""The route that lets a browser log in to the web UI."""

from __future__ import annotations

from http import HTTPStatus

from fastapi import HTTPException, Request

from warrener.api.login import LoginCodeRequest, LoginUrlView
from warrener.core.errors import ConflictError
from warrener_services.gateway.middleware.auth import TOKEN_SCOPE_KEY
from warrener_services.gateway.middleware.browsers import BROWSER_ACCESS_SCOPE_KEY, BrowserAccess, build_login_path
from warrener_services.gateway.routes.dependencies import CallerDep, create_router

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
