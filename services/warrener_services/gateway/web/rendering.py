"""Render the templates of the web UI, and define the functions and filters that they can use.

Templates are autoescaped, and an undefined name is an error. All links go through `url`, which adds the base path.

Deployments and datasets belong to a project. `url` therefore adds the page's project to their pages and REST routes, so
that a link or a button never reaches something of the same name in another project. The overview and the lists of
runs, workflows and audit events cover all of the viewer's projects, unless one is selected.

`can` looks up a route in the permission table, so that a page offers only what its viewer may do. It protects nothing.

Every text that a template prints has the passwords and queries of its URLs redacted. A value that the browser submits
or copies must therefore be marked with the filter `exact`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache
from http import HTTPStatus
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from fastapi import Request
from fastapi.responses import HTMLResponse
from jinja2 import Environment, FileSystemLoader, StrictUndefined
from markupsafe import Markup, escape

from warrener.api.admin import count_used_slots
from warrener.api.descriptions.audit_log import format_audit_action
from warrener.api.links import API_PREFIX, build_application_run_path, build_run_path, build_task_path, quote_segment
from warrener.api.status import format_other_tasks
from warrener.api.tasks import ReferenceView
from warrener.formats.durations import format_duration
from warrener.formats.json_utils import parse_json_object
from warrener.formats.redaction import redact_urls
from warrener.formats.sizes import format_binary_size, format_size
from warrener.model.ids import DEFAULT_PROJECT
from warrener.model.task_kinds import PUBLISH_TASK_NAME
from warrener_services.gateway.callers import BUILT_IN_ADMIN, ApiCaller
from warrener_services.gateway.middleware.auth import CALLER_SCOPE_KEY
from warrener_services.gateway.middleware.browsers import CSRF_TOKEN_SCOPE_KEY
from warrener_services.gateway.permissions import current_access, is_allowed
from warrener_services.gateway.queries.runs import is_date_text
from warrener_services.gateway.request_errors import adapt_problems
from warrener_services.gateway.routes.dependencies import GATEWAY_SCOPE_KEY
from warrener_services.gateway.web import formatting
from warrener_services.gateway.web.documents import get_document_type, render_markdown
from warrener_services.gateway.web.internal_tasks import is_hidden_task
from warrener_services.gateway.web.previews import simplify_value
from warrener_services.gateway.web.static_files import get_static_version
from warrener_services.gateway.web.template_cache import TemplateCache


@dataclass(frozen=True)
class NavigationItem:
    """A link in the sidebar. Pressing `g` and then `key` follows it."""

    label: str
    path: str
    icon: str
    key: str


NAVIGATION = (
    NavigationItem("Overview", "/", "overview", "o"),
    NavigationItem("Runs", "/runs", "runs", "r"),
    NavigationItem("Workflows", "/workflows", "workflow", "w"),
    NavigationItem("Datasets", "/datasets", "dataset", "d"),
)
"""The links in the sidebar. A template selects its own with `{% set section = "Runs" %}`."""
OPERATOR_NAVIGATION = (
    NavigationItem("Workers", "/workers", "worker", "k"),
    NavigationItem("Queues", "/queues", "queue", "q"),
    NavigationItem("Alerts", "/alerts", "alert", "a"),
    NavigationItem("Dead letters", "/dead-letters", "letter", "l"),
)
"""The links that a personal server leaves out. Its overview and the reasons for waits still lead to these pages."""
APPLICATIONS_LINK = NavigationItem("Applications", "/applications", "play", "s")
"""The only link that a launcher gets."""
USER_NAVIGATION = (
    APPLICATIONS_LINK,
    NavigationItem("Projects", "/projects", "folder", "p"),
    NavigationItem("Members", "/members", "user", "m"),
    NavigationItem("Secrets", "/secrets", "key", "e"),
    NavigationItem("Audit log", "/audit", "history", "h"),
    NavigationItem("API tokens", "/tokens", "key", "t"),
)
"""The further links of an installation that several people share."""

_PROJECT_PATHS = (
    "/workflows",
    "/datasets",
    "/members",
    "/secrets",
    f"{API_PREFIX}/workflows",
    f"{API_PREFIX}/schedules",
    f"{API_PREFIX}/deployments",
)
"""The prefixes of the paths that concern the one project which the query parameter `project` names."""
_LIST_PATHS = frozenset({"/", "/applications", "/runs", "/runs/cancel", "/runs/rerun", "/workflows", "/audit"})
"""The paths that cover all of the viewer's projects unless they get that parameter."""
_INSTALLATION_PATHS = ("/workers", "/queues", "/limits", "/alerts", "/dead-letters", "/tokens")
"""The prefixes of the pages that ignore that parameter, but pass it on so that the project stays selected."""

# These are context variables because imported macros, which Jinja caches, cannot see the variables of a template.
_base_path: ContextVar[str] = ContextVar("base_path", default="")
_project: ContextVar[str] = ContextVar("project", default="")
_selection: ContextVar[str] = ContextVar("selection", default="")
_viewer: ContextVar[ApiCaller] = ContextVar("viewer", default=BUILT_IN_ADMIN)
_has_inline_icons: ContextVar[bool] = ContextVar("has_inline_icons", default=False)


def render(
    request: Request, template: str, /, *, status_code: int = 200, project: str = "", **context: Any
) -> HTMLResponse:
    """Render a page.

    Args:
        request: The request, which gives the base path and the CSRF token.
        template: The name of a file in `templates/`.
        status_code: The HTTP status of the response.
        project: The project that the page shows. It is empty if the page is not limited to one.
        **context: The template's variables. It also gets `request`, `csrf_token`, `viewer` and `is_shared`.
    """
    csrf_token = request.scope.get(CSRF_TOKEN_SCOPE_KEY) or ""
    viewer: ApiCaller = request.scope.get(CALLER_SCOPE_KEY) or ApiCaller("")
    is_shared = not (viewer.is_built_in and request.scope[GATEWAY_SCOPE_KEY].is_single_user)
    if project == DEFAULT_PROJECT and viewer.is_built_in and not request.query_params.get("project"):
        project = ""  # Somebody who does not use projects never sees one mentioned.
    variables = {"request": request, "csrf_token": csrf_token, "viewer": viewer, "is_shared": is_shared, **context}
    requested = project or request.query_params.get("project", "")
    selection_token = _selection.set(requested if is_shared and viewer.get_role(requested) else "")
    project_token = _project.set(project)
    viewer_token = _viewer.set(viewer)
    try:
        return HTMLResponse(render_template(template, variables, base_path=get_base_path(request)), status_code)
    finally:
        _selection.reset(selection_token)
        _project.reset(project_token)
        _viewer.reset(viewer_token)


def get_selected_project() -> str:
    """Return the project that the current request selects, or an empty string."""
    return current_access.get().selected_project or ""


def choose_project(viewer: ApiCaller) -> str:
    """Return the project to show if a page needs one and none is selected."""
    return viewer.project if viewer.get_role(viewer.project) else min(viewer.roles, default=viewer.project)


def render_template(
    template: str, context: Mapping[str, Any], *, base_path: str = "", inline_icons: bool = False
) -> str:
    """Render a template without a request.

    Args:
        template: The name of a file in `templates/`.
        context: The template's variables.
        base_path: The prefix of all links, without a trailing slash.
        inline_icons: Whether the document itself contains `icons.svg`, as a self-contained file must.
    """
    base_path_token = _base_path.set(base_path)
    icons_token = _has_inline_icons.set(inline_icons)
    try:
        return get_environment().get_template(template).render(context)
    finally:
        _base_path.reset(base_path_token)
        _has_inline_icons.reset(icons_token)


def render_error(request: Request, status_code: int, problems: Sequence[str]) -> HTMLResponse:
    """Render the page for a request that failed, with one message for each problem."""
    status = HTTPStatus(status_code)
    problems = adapt_problems(problems, request.scope.get(CALLER_SCOPE_KEY))
    return render(request, "error.html", status_code=status_code, status=status, problems=problems)


def get_base_path(request: Request) -> str:
    """Return the path under which a proxy serves the gateway, without a trailing slash."""
    return str(request.scope.get("root_path", "")).rstrip("/")


def build_url(path: str, /, **query: Any) -> str:
    """Return the URL of a path under the base path. Templates call this function as `url`.

    Args:
        path: An absolute path that is already percent-encoded.
        **query: Query parameters. A list repeats its parameter. `None` and empty strings are omitted. For a path
            that takes it, `project` defaults to the page's project.
    """
    if path in _LIST_PATHS:
        query.setdefault("project", _project.get())
    elif path.startswith(_PROJECT_PATHS):
        project = query.get("project") or _project.get() or choose_project(_viewer.get())
        # Users have different default projects, so their links always name one.
        query["project"] = None if project == DEFAULT_PROJECT and _viewer.get().is_built_in else project
    elif _selection.get() and path.startswith(_INSTALLATION_PATHS):
        query["project"] = query.get("project") or _selection.get()
    if not query:  # A table has several such links and icons in each row.
        return _base_path.get() + path
    given = {name: value for name, value in query.items() if value is not None and value != ""}
    encoded = urlencode(given, doseq=True)
    separator = "&" if "?" in path else "?"
    return _base_path.get() + path + (separator + encoded if encoded else "")


def _build_api_url(*segments: object, **query: Any) -> str:
    """Return the URL of a REST route. Each argument becomes exactly one segment of the path."""
    return build_url("/".join([API_PREFIX, *(quote_segment(str(segment)) for segment in segments)]), **query)


def _build_task_api_url(run: str, task: str, suffix: str = "", /, **query: Any) -> str:
    """Return the URL of a task in the REST API, followed by a constant such as `/output`."""
    return build_url(API_PREFIX + build_task_path(run, task) + suffix, **query)


def _build_static_url(name: str) -> str:
    return build_url(f"/static/{get_static_version()}/{name}")


def _build_icon_url(name: str) -> str:
    return f"{'' if _has_inline_icons.get() else _build_static_url('icons.svg')}#icon-{name}"


def _build_run_url(run: str, suffix: str = "", /, **query: Any) -> str:
    return build_url(build_run_path(run) + suffix, **query)


def _render_run_markdown(text: str, run: str, path: str) -> Markup:
    """Render one of a run's files, whose images and links name other files of the run."""
    return render_markdown(
        redact_urls(text),
        path,
        build_image_url=lambda image: _build_run_url(run, "/content", path=image),
        build_link_url=lambda target: _build_run_url(run, "/file", path=target),
    )


def _build_application_url(name: str, /, **query: Any) -> str:
    return build_url(f"/applications/{quote_segment(name)}", **query)


def _build_application_run_url(run: str) -> str:
    return build_url(build_application_run_path(run))


def _build_task_url(run: str, task: str, /, **query: Any) -> str:
    return build_url(build_task_path(run, task), **query)


def _build_page_url(kind: str, name: str, suffix: str = "", /, **query: Any) -> str:
    """Return the URL of a page such as a workflow's, followed by a constant such as `/start`."""
    return build_url(formatting.build_page_path(kind, name) + suffix, **query)


def _build_reference_url(reference: ReferenceView) -> str:
    return build_url(formatting.build_reference_path(reference), project=reference.project)


def _can(route: str, project: str | None = None, owner: str | None = None) -> bool:
    """Return whether the viewer may use a route of `ROUTE_PERMISSIONS`, by default in the page's project."""
    return is_allowed(_viewer.get(), route, (_project.get() or None) if project is None else project, owner)


def _list_navigation(project: str, *, is_shared: bool) -> dict[NavigationItem, str]:
    """Return the links of the sidebar that the viewer may follow, with URLs that keep a project selected."""
    viewer = _viewer.get()
    if viewer.roles and not is_allowed(viewer, "GET /runs", project or None):
        return {APPLICATIONS_LINK: build_url(APPLICATIONS_LINK.path, project=project)}
    links = {}
    for item in NAVIGATION + (OPERATOR_NAVIGATION + USER_NAVIGATION if is_shared else ()):
        needs_project = item.path in _PROJECT_PATHS and item.path not in _LIST_PATHS
        selected = project or (choose_project(viewer) if needs_project else None)
        if is_allowed(_viewer.get(), f"GET {item.path}", selected):
            links[item] = build_url(item.path, project=selected)
    return links


def _has_several_projects() -> bool:
    """Return whether the page can have runs of several projects."""
    return not _project.get() and (_viewer.get().is_admin or len(_viewer.get().roles) > 1)


def _redact_output(value: Any) -> Any:
    """Redact the result of a template's expression. Markup has been through a template already, or is `exact`."""
    is_redactable = isinstance(value, str) and not isinstance(value, Markup) and "://" in value
    return redact_urls(value) if is_redactable else value


@cache
def get_environment() -> Environment:
    """Return the Jinja environment, which loads each template when it is first used."""
    environment = Environment(
        loader=FileSystemLoader(Path(__file__).with_name("templates")),
        bytecode_cache=TemplateCache(),
        autoescape=True,
        undefined=StrictUndefined,
        finalize=_redact_output,
        auto_reload=False,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.globals.update(
        url=build_url,
        api_url=_build_api_url,
        task_api_url=_build_task_api_url,
        static_url=_build_static_url,
        icon_url=_build_icon_url,
        run_url=_build_run_url,
        application_url=_build_application_url,
        application_run_url=_build_application_run_url,
        task_url=_build_task_url,
        page_url=_build_page_url,
        reference_url=_build_reference_url,
        named_project=_project.get,
        selected_project=_selection.get,
        has_several_projects=_has_several_projects,
        can=_can,
        is_hidden_task=is_hidden_task,
        list_navigation=_list_navigation,
        publish_task_name=PUBLISH_TASK_NAME,
        split_bar=formatting.split_bar,
        state_order=formatting.STATE_ORDER,
    )
    environment.filters.update(
        number="{:,}".format,
        count=formatting.format_count,
        duration=format_duration,
        size=format_size,
        binary_size=format_binary_size,
        json=formatting.format_json,
        value=formatting.format_value,
        param=formatting.format_param,
        shorten=formatting.shorten,
        redact=redact_urls,
        exact=escape,
        label=formatting.format_label,
        sentence=formatting.capitalize,
        iso_time=formatting.format_iso_time,
        utc_time=formatting.format_utc_time,
        segment=quote_segment,
        shell_quote=lambda value: escape(formatting.quote_argument(value)),
        parse_object=parse_json_object,
        markdown=_render_run_markdown,
        document_type=get_document_type,
        file_label=simplify_value,
        prose=formatting.format_prose,
        reruns=formatting.list_reruns,
        run_state=formatting.get_run_state,
        group_state=formatting.get_group_state,
        task_state=formatting.get_task_state,
        task_note=formatting.format_task_note,
        audit_action=format_audit_action,
        zone_time=formatting.format_zone_time,
        run_duration=formatting.get_run_duration_s,
        used_slots=count_used_slots,
        other_tasks=format_other_tasks,
        alert_title=formatting.format_alert_title,
    )
    environment.tests.update(
        tolerated=formatting.is_tolerated,
        redacted_param=formatting.is_redacted_param,
        unbounded=formatting.is_unbounded,
        date_text=is_date_text,
        for_another_time=formatting.is_for_another_time,
    )
    return environment
