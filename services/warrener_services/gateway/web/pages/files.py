"""Show one file of a run in the browser: an image, a PDF file, or an HTML report with the files that it refers to.

An HTML report runs its own scripts, and anyone who can submit a job can make it hostile. Three things confine it:

* It is served with a `sandbox` policy, so it has an origin of its own and gets no cookies.
* That policy lets it load only its own files. It is shown in a frame, whose page forbids it to navigate to other sites.
* Without cookies, its requests are authorized by a report code in their path, which relative URLs inherit. The report
  can read that code, and browsers have channels that no policy closes, such as WebRTC. So a code opens only the
  report's own files: the run's published files if it is one of them, and otherwise those in its directory.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Mapping
from http import HTTPStatus
from typing import Annotated
from urllib.parse import quote, urlencode

from fastapi import APIRouter, Path, Query, Request, Response
from fastapi.responses import PlainTextResponse, RedirectResponse
from starlette.types import Message, Receive, Scope, Send

from warrener.api.links import build_run_path
from warrener.core.errors import NotFoundError, WarrenerError
from warrener.formats.field_types import SanitizeForStorage
from warrener.messages.run_files import MAX_PATH_LENGTH
from warrener.model.users import Role
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.middleware.browsers import BROWSER_ACCESS_SCOPE_KEY, SESSION_SCOPE_KEY, BrowserAccess
from warrener_services.gateway.permissions import ROUTE_PERMISSIONS, RequestAccess, current_access
from warrener_services.gateway.queries.runs import find_run
from warrener_services.gateway.request_errors import adapt_problems, describe_error
from warrener_services.gateway.routes.dependencies import GatewayDep
from warrener_services.gateway.storage.run_reader import RunReader, open_run
from warrener_services.gateway.web.documents import STORAGE_SCRIPT, get_document_type, get_media_type, insert_at_start
from warrener_services.gateway.web.previews import Preview, load_preview
from warrener_services.gateway.web.rendering import get_base_path, render
from warrener_services.gateway.web.run_results import list_published_files

router = APIRouter()
public_router = APIRouter()

_PathQuery = Annotated[str, Query(max_length=MAX_PATH_LENGTH), SanitizeForStorage]
_PUBLISHED = "published"
_CONTENT_ROUTE = "GET /runs/{run}/content"
_IMAGE_HEADERS = {
    # An `img` element runs no scripts. These headers protect those who open the address of an SVG file directly.
    "Content-Security-Policy": "sandbox; default-src 'none'; style-src 'unsafe-inline'; img-src data:",
    "Content-Disposition": "attachment",
}
# Browsers do not start their PDF viewer in a sandbox. The viewer has an origin of its own.
_FRAME_HEADERS = {"Content-Security-Policy": "default-src 'none'; object-src 'self'; frame-ancestors 'self'"}
_STORED_FILE_HEADERS = (b"content-length", b"etag", b"accept-ranges")
_POLICY_HOST = re.compile(r"[a-zA-Z0-9.-]+(:[0-9]+)?")
_EXPIRED = "this file does not belong to the report, or the report has been open for too long; reload the page"


@router.get("/runs/{run}/file")
async def show_file(request: Request, run: str, path: _PathQuery, gateway: GatewayDep) -> Response:
    """Show a file in the whole window."""
    row = await _find_run_with_file(gateway, run, path)
    reader = await open_run(gateway, row.id)
    try:
        file, preview = await load_preview(reader, path)
    except WarrenerError as error:
        file = None
        (problem,) = adapt_problems([str(error)], current_access.get().caller)
        preview = Preview(problem=problem)
    return render(request, "file.html", project=row.project, run=row, path=path, file=file, preview=preview)


@router.get("/runs/{run}/content")
async def get_content(request: Request, run: str, path: _PathQuery, gateway: GatewayDep) -> Response:
    """Return the content of an `img` element or of a frame. An HTML report is redirected to its sandbox."""
    row = await _find_run_with_file(gateway, run, path)
    document_type = get_document_type(path)
    if document_type == "html":
        return RedirectResponse(await _create_report_url(request, gateway, row.id, path))
    reader = await open_run(gateway, row.id)
    try:
        if document_type == "pdf":
            name = {"Content-Disposition": f"inline; filename*=UTF-8''{quote(posixpath.basename(path), safe='')}"}
            return await reader.respond(request, path, "application/pdf", _FRAME_HEADERS | name)
        if image_type := (await load_preview(reader, path))[1].image_type:
            return await reader.respond(request, path, image_type, _IMAGE_HEADERS)
        raise NotFoundError(f"{path[:200]} cannot be shown; download it instead")
    except WarrenerError as error:
        return _build_error_response(request, error, _FRAME_HEADERS)


@public_router.get("/reports/{run}/{scope}/{code}/{path:path}")
async def get_report_file(
    request: Request,
    run: Annotated[str, Path(pattern=r"^[0-9a-z]{1,64}$")],
    scope: Annotated[str, Path(pattern=rf"^({_PUBLISHED}|[0-9]{{1,4}})$")],
    code: Annotated[str, Path(pattern=r"^[0-9a-f]{32}([0-9a-f]{64})?$")],
    path: Annotated[str, Path(max_length=MAX_PATH_LENGTH), SanitizeForStorage],
    *,
    gateway: GatewayDep,
) -> Response:
    """Return an HTML report or one of its files. `scope` is `published`, or the depth of the report's directory."""
    if not posixpath.basename(path):
        path += "index.html"
    if _is_opened_in_tab(request):
        # Outside a frame, nothing would keep the report from navigating to another site.
        return RedirectResponse(f"{get_base_path(request)}{build_run_path(run)}/file?{urlencode({'path': path})}")
    headers = _build_sandbox_headers(request, _build_report_prefix(request, run, scope, code))
    if get_document_type(path) == "pdf":
        headers["Content-Disposition"] = "attachment"
    try:
        await _authorize_report_file(request, gateway, run, scope, code, path=path)
        reader = await open_run(gateway, run)
        if get_document_type(path) == "html":
            return await _respond_with_html(request, reader, path, headers)
        return await reader.respond(request, path, get_media_type(path), headers)
    except WarrenerError as error:
        return _build_error_response(request, error, headers)


async def _respond_with_html(request: Request, reader: RunReader, path: str, headers: Mapping[str, str]) -> Response:
    """Stream a whole HTML file with `STORAGE_SCRIPT`. Ranges and validators of the stored file do not apply to that."""
    unconditional = [header for header in request.scope["headers"] if not header[0].startswith((b"range", b"if-"))]
    request = Request({**request.scope, "headers": unconditional}, request.receive)
    return _ResponseWithStorage(request, await reader.respond(request, path, "text/html", headers))


class _ResponseWithStorage(Response):
    """Adds `STORAGE_SCRIPT` to the HTML of another response."""

    def __init__(self, request: Request, response: Response) -> None:
        super().__init__()
        self._scope = request.scope
        self._response = response

    async def __call__(self, _scope: Scope, receive: Receive, send: Send) -> None:
        has_script = False

        async def send_with_script(event: Message) -> None:
            nonlocal has_script
            if event["type"] == "http.response.start":
                event["headers"] = [header for header in event["headers"] if header[0] not in _STORED_FILE_HEADERS]
            elif event.get("body") and not has_script:
                event["body"] = insert_at_start(event["body"], STORAGE_SCRIPT)
                has_script = True
            await send(event)

        await self._response(self._scope, receive, send_with_script)


def _is_opened_in_tab(request: Request) -> bool:
    """Return whether a browser is opening a file outside a frame. It says so only to HTTPS and loopback addresses."""
    return request.headers.get("sec-fetch-dest") == "document"


async def _find_run_with_file(gateway: GatewayContext, run: str, path: str) -> RunRow:
    """Return a run. Raise `NotFoundError` unless the caller may see it, and may read this path among its files."""
    row = await gateway.read(lambda tx: find_run(tx, run))
    can_read_all = current_access.get().caller.has_role(row.project, Role.VIEWER)
    if not can_read_all and not await _is_published(gateway, row.id, path):
        raise NotFoundError(f"{path[:200]} is not a result of run {row.id}")
    return row


async def _is_published(gateway: GatewayContext, run: str, path: str) -> bool:
    return any(file.path == path for file in await list_published_files(gateway, run))


async def _create_report_url(request: Request, gateway: GatewayContext, run: str, path: str) -> str:
    browsers: BrowserAccess = request.scope[BROWSER_ACCESS_SCOPE_KEY]
    if browsers.sessions is None or ".." in path.split("/"):
        raise NotFoundError(f"{path[:200]} cannot be shown; download it instead")
    scope = _PUBLISHED if await _is_published(gateway, run, path) else str(path.count("/"))
    binding = browsers.address.find_binding(request.scope)
    subject = _build_subject(run, scope, path)
    session = request.scope[SESSION_SCOPE_KEY]
    code = await browsers.sessions.create_report_code(current_access.get().caller, subject, binding, session)
    return _build_report_prefix(request, run, scope, code) + quote(path)


async def _authorize_report_file(
    request: Request, gateway: GatewayContext, run: str, scope: str, code: str, *, path: str
) -> None:
    """Give a request the current rights of the report's viewer. Raise `NotFoundError` unless its code covers `path`."""
    browsers: BrowserAccess = request.scope[BROWSER_ACCESS_SCOPE_KEY]
    if browsers.sessions is None or ".." in path.split("/"):
        raise NotFoundError(_EXPIRED)
    binding = browsers.address.find_binding(request.scope)
    viewer = await browsers.sessions.find_report_viewer(code, _build_subject(run, scope, path), binding)
    if viewer is None:
        raise NotFoundError(_EXPIRED)
    current_access.set(RequestAccess(viewer, ROUTE_PERMISSIONS[_CONTENT_ROUTE]))
    await _find_run_with_file(gateway, run, path)
    if scope == _PUBLISHED and not await _is_published(gateway, run, path):
        raise NotFoundError(f"{path[:200]} is not published; a published report can use only published files")


def _build_subject(run: str, scope: str, path: str) -> str:
    """Return what a report code is valid for. All files in its directory have the same subject as the report."""
    directory = [] if scope == _PUBLISHED else path.split("/")[: int(scope)]
    return "/".join([run, scope, *directory])


def _build_report_prefix(request: Request, run: str, scope: str, code: str) -> str:
    return f"{get_base_path(request)}/reports/{run}/{scope}/{code}/"


def _build_sandbox_headers(request: Request, prefix: str) -> dict[str, str]:
    host = request.headers.get("host", "")
    # A policy cannot name an IPv6 address. The gateway's other routes reject a request without a cookie.
    own_files = host + prefix if _POLICY_HOST.fullmatch(host) else "'self'"
    policy = (
        "sandbox allow-scripts allow-downloads",
        f"default-src {own_files} data: blob: 'unsafe-inline' 'unsafe-eval'",
        "form-action 'none'",
    )
    return {
        "Content-Security-Policy": "; ".join(policy),
        # To the report, its own files have another origin.
        "Access-Control-Allow-Origin": "*",
        "Cross-Origin-Resource-Policy": "cross-origin",
        "Cross-Origin-Opener-Policy": "unsafe-none",  # Browsers refuse to load a sandboxed page with any other value.
        "Referrer-Policy": "no-referrer",
        "X-DNS-Prefetch-Control": "off",
    }


def _build_error_response(request: Request, error: WarrenerError, headers: Mapping[str, str]) -> Response:
    """Return an error as plain text, because a frame may not show one of our pages."""
    described = describe_error(error, request.url.path)
    problem = "; ".join(described.problems)
    if described.status >= HTTPStatus.INTERNAL_SERVER_ERROR:  # It may name the database, to an anonymous client.
        problem = "the server cannot read it at the moment; reload the page"
    return PlainTextResponse(f"The file cannot be shown: {problem}.", described.status, headers)
