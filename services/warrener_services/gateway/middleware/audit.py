"""The middleware that records every request which may change something. It wraps the guard, to see its rejections.

Headers, queries and responses are never recorded, because they may hold secrets. Of a body, only the fields in
`_RECORDED_FIELDS` are.
"""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Iterator
from http import HTTPStatus

from warrener.api.links import API_PREFIX
from warrener.formats.control_characters import strip_control_characters
from warrener.formats.field_types import sanitize_for_storage
from warrener.formats.json_utils import dump_json_unicode
from warrener.formats.redaction import REDACTED, redact_for_sharing
from warrener_services.control_plane.db.rows.audit import AuditEventRow
from warrener_services.gateway.callers import ApiCaller
from warrener_services.gateway.middleware.auth import CALLER_SCOPE_KEY
from warrener_services.gateway.middleware.browsers import LOGIN_PATH, get_route_path
from warrener_services.gateway.middleware.request_guard import (
    MAX_BODY_BYTES,
    AsgiApp,
    AsgiMessage,
    Receive,
    Scope,
    Send,
    is_submission,
)
from warrener_services.gateway.state.audit import AuditedRequest, AuditWriter, audited_request

_SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
_UNRECORDED_PATH = re.compile(
    rf"{API_PREFIX}/(runs/results|dry-runs|uploads/state-key"
    r"|uploads/(manifests/\w+/)?(missing|chunks|(contents|pieces)/\w+))"
)
"""These are not recorded. An upload has no effect before the request that completes it, which is."""
_OIDC_CALLBACK_PATH = f"{LOGIN_PATH}/oidc/callback"
"""The only path at which a GET request changes something: it logs a browser in."""
_CALLBACK_TOKEN = re.compile(rf"(?:^|(?<={API_PREFIX}))/callbacks/.+", re.DOTALL)
_PAYLOAD_PATHS = (f"{API_PREFIX}/hooks/", f"{API_PREFIX}/callbacks/")
"""The paths whose bodies are data of other systems, in which any field may be a secret."""
_RECORDED_FIELDS = (
    "name", "user", "owner", "role", "project", "projects", "dataset", "task", "tasks", "dry_run", "finish",
    "admin", "service_account", "impersonate", "is_disabled", "oidc_subject", "require_containers",
    "default_project",
)  # fmt: skip
_LIST_FIELDS = ("projects", "tasks")
_MAX_TEXT_CHARS = 200
_MAX_VALUES = 20


class AuditMiddleware:
    """ASGI middleware that records a request when its response begins, or when it ends without a response."""

    def __init__(self, app: AsgiApp, writer: AuditWriter) -> None:
        self._app = app
        self._writer = writer

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        is_safe = scope["method"] in _SAFE_METHODS and not scope["path"].endswith(_OIDC_CALLBACK_PATH)
        request = None if is_safe else AuditedRequest()
        # The next request of a connection can inherit this context, so every request sets the variable.
        audited_request.set(request)
        if request is None:
            await self._app(scope, receive, send)
            return
        body = bytearray()
        is_recorded = False

        def record(status: int) -> None:
            nonlocal is_recorded
            if not is_recorded and not _UNRECORDED_PATH.fullmatch(get_route_path(scope)):
                is_recorded = True
                self._record(scope, request, body, status)

        async def receive_and_copy() -> AsgiMessage:
            message = await receive()
            if len(body) <= MAX_BODY_BYTES:
                body.extend(message.get("body", b""))
            return message

        def record_and_send(message: AsgiMessage) -> Awaitable[None]:
            if message["type"] == "http.response.start":
                record(int(message["status"]))
            return send(message)

        try:
            await self._app(scope, receive_and_copy, record_and_send)
        finally:
            record(HTTPStatus.INTERNAL_SERVER_ERROR.value)

    def _record(self, scope: Scope, request: AuditedRequest, body: bytearray, status: int) -> None:
        caller: ApiCaller | None = None if request.user else scope.get(CALLER_SCOPE_KEY)
        user, token_id = (request.user, "") if caller is None else (caller.user, caller.token_id or "")
        address = scope["client"][0] if scope.get("client") else ""

        def build_events() -> Iterator[AuditEventRow]:
            path = get_route_path(scope)
            fields = {} if caller is None or not _has_request_fields(scope) else _read_fields(body)
            if request.workflow:
                fields["workflow"] = [_clean_text(request.workflow)]
            path = _clean_text(_CALLBACK_TOKEN.sub(f"/callbacks/{REDACTED}", path))
            method = _clean_text(scope["method"])
            # Outsiders must not be able to write into a project's log.
            parts = [(name, runs, status) for name, runs in request.runs.items() if not caller or caller.get_role(name)]
            parts += [(name, runs, HTTPStatus.FORBIDDEN.value) for name, runs in request.forbidden_runs.items()]
            # Each project gets its own event, so that its maintainers do not see the runs of the others.
            for project, runs, outcome in parts or [("", [], status)]:
                unnamed = [run for run in dict.fromkeys(runs) if run not in path]
                named = {"runs": unnamed, "objects": request.objects.get(project)}
                detail = dump_json_unicode(fields | {key: names for key, names in named.items() if names})
                yield AuditEventRow(
                    self._writer.now(), user, token_id, address, _clean_text(project), method, path, outcome, detail
                )

        self._writer.record(user, address, status, build_events)


def _has_request_fields(scope: Scope) -> bool:
    """Return whether a body describes its request. One that the route ignores could claim to be a dry run."""
    if is_submission(scope):  # It bypasses the router.
        return True
    has_model = getattr(scope.get("route"), "body_field", None) is not None
    return has_model and not get_route_path(scope).startswith(_PAYLOAD_PATHS)


def _read_fields(body: bytearray) -> dict[str, list[str]]:
    """Return the names and flags in the recorded fields of a JSON body, as text."""
    try:
        content = json.loads(body) if 0 < len(body) <= MAX_BODY_BYTES else None
    except (ValueError, RecursionError):
        return {}
    if not isinstance(content, dict):
        return {}
    fields = {}
    for name in _RECORDED_FIELDS:
        given = content.get(name)
        values = given[:_MAX_VALUES] if name in _LIST_FIELDS and isinstance(given, list) else [given]
        # pydantic also accepts 0 and 1 as flags.
        texts = [value if isinstance(value, str) else json.dumps(value) for value in values if _is_scalar(value)]
        if texts:
            fields[name] = [*map(_clean_text, texts)]
    return fields


def _is_scalar(value: object) -> bool:
    return isinstance(value, str | int | float) and value != ""


def _clean_text(text: str) -> str:
    """Return a client's text as one short line that can be stored and printed, without what looks like a secret."""
    printable = strip_control_characters(sanitize_for_storage(text[: 10 * _MAX_TEXT_CHARS]))
    return " ".join(redact_for_sharing(printable).split())[:_MAX_TEXT_CHARS]
