"""A page with any markup, in the real frame of the web UI, for tests of the scripts that all pages share."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from fastapi import Depends, Request, Response

from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.routes.dependencies import GatewayDep, get_caller
from warrener_services.gateway.web.app import get_web_app
from warrener_services.gateway.web.rendering import get_environment, render

_FRAME = """
{%% extends "base.html" %%}
{%% block title %%}{{ title | default("Test") }}{%% endblock %%}
{%% block content %%}<h1>Test</h1>%s{%% endblock %%}
"""


@dataclass
class CustomPage:
    """The page at `/custom`.

    Attributes:
        content: A template for the page's content.
        variables: The template's variables.
        load: Returns further variables for each request.
        renders: How often the page has been rendered.
    """

    content: str = ""
    variables: dict[str, Any] = field(default_factory=dict)
    load: Callable[[Request, GatewayContext], Awaitable[dict[str, Any]]] | None = None
    renders: int = 0


@contextmanager
def serve_custom_page() -> Iterator[CustomPage]:
    """Add the page to the gateways of this process until the context exits."""
    page, app = CustomPage(), get_web_app()

    async def show(request: Request, gateway: GatewayDep) -> Response:
        page.renders += 1
        loaded = {} if page.load is None else await page.load(request, gateway)
        template: Any = get_environment().from_string(_FRAME % page.content)
        return render(request, template, **page.variables, **loaded)

    app.add_api_route("/custom", show, dependencies=[Depends(get_caller)])
    route = app.router.routes[-1]
    try:
        yield page
    finally:
        app.router.routes.remove(route)
