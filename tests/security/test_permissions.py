"""Send every route, page, download and event stream a request from every kind of caller.

The expected statuses in `MATRIX` are written by hand, and must never be derived from the gateway's table. Each request
selects the project `lab`, and names real objects of that project. The columns are:

    none        has no credentials
    wrong       has a token or a cookie that does not exist
    no-role     is a user without any project
    outsider    is a maintainer of another project
    limited     is an administrator and a maintainer of `lab`, whose token is limited to another project
    viewer      is a viewer
    mixed       is a viewer, and also a maintainer of a third project
    submitter   is a submitter who does not own the run
    owner       is the submitter who owns the run
    maintainer  is a maintainer
    admin       is an administrator, and a member of no project

Two further callers are rejected, or find no object, unless a row has their statuses in `launchers`:

    launcher    is a launcher
    portal      is a service account and a maintainer, which acts for its own user `launcher`

In a request, `~` stands for the API prefix, and `$name` for an object of `TwoProjects`.
"""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator
from contextlib import ExitStack
from datetime import UTC, datetime
from typing import Any, NamedTuple

import pytest
import pytest_asyncio

from tests.support.two_projects import (
    ADMIN_MARKER,
    GATE,
    MARKER,
    OTHER_MARKER,
    OTHER_PROJECT,
    POLICY,
    PROGRAM,
    PROJECT,
    SOURCE,
    TARGETS,
    TwoProjects,
    build_scheduled,
    start_two_projects,
)
from tests.support.users import bearer, create_user
from warrener.model.users import PROJECT_HEADER, Role
from warrener_services.gateway.app import list_route_permissions
from warrener_services.gateway.permissions import PUBLIC, ROUTE_PERMISSIONS, Permission, RoleScope

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

CALLERS = (
    "none", "wrong", "no-role", "outsider", "limited", "viewer", "mixed", "submitter", "owner", "maintainer", "admin",
)  # fmt: skip
STRANGERS = (*CALLERS[:5], "launcher", "portal")


class Case(NamedTuple):
    """A request, the role and scope that its route must require, and the status for each caller."""

    request: str
    body: Any
    permission: str
    statuses: dict[str, int]

    def __str__(self) -> str:
        return self.request


def expect(permission: str, statuses: str, *requests: str | tuple[str, Any], launchers: str = "") -> list[Case]:
    by_caller = dict(zip(CALLERS, map(int, statuses.split()), strict=True))
    defaults = {
        "any installation": f"{by_caller['viewer']} 403",
        "any public": f"{by_caller['viewer']} {by_caller['viewer']}",
    }
    is_hidden = permission.endswith("object")
    launchers = launchers or defaults.get(permission, "404 403" if is_hidden else "403 403")
    by_caller = dict(zip(("portal", "launcher"), map(int, launchers.split()[::-1]), strict=True)) | by_caller
    pairs = ((request, {}) if isinstance(request, str) else request for request in requests)
    return [Case(request, body, permission, by_caller) for request, body in pairs]


RUN_VIEWS = ("graph", "timeline", "tasks", "results", "grid", "log", "source", "files", "resources", "details")
PAUSED_BY_ADMINS = (
    "workers/$worker", "hosts/$new_host", "sites/local", "targets/cluster", "circuits/target:cluster", "limits/shared",
    "workflows/idle", "classes/batch", "task-kinds/stage", "owners/idle", "projects/idle",
)  # fmt: skip
SIGNED = "until_s=9999999999&signature=" + "0" * 32

MATRIX = [
    *expect("viewer object", "401 401 404 404 404 200 200 200 200 200 200",
        "GET ~/runs/$run", "GET ~/runs/$run/params", "GET ~/runs/$run/outputs", "GET ~/runs/$run/dependencies",
        "GET ~/runs/$waiting_run/explanation", "GET ~/runs/$run/graph", "GET ~/runs/$run/timeline",
        "GET ~/runs/$run/resources", "GET ~/runs/$run/provenance",
        "GET ~/runs/$run/file-pages?path=out.txt", "GET ~/runs/$run/directory",
        "GET ~/runs/$run/file-origin?path=out.txt", "GET ~/runs/$run/task-inputs?task=work",
        "GET ~/runs/$waiting_run/tasks?wait_reason=true", "GET ~/runs/$run/tasks/work",
        "GET ~/runs/$run/tasks/work/dependencies", "GET ~/runs/$run/tasks/work/output",
        "GET ~/runs/$run/tasks/work/explanation", "GET ~/runs/$run/tasks/work/logs",
        "GET ~/runs/$verbose_run/tasks/work/logs/full",
        "GET ~/runs/$run/tasks/work/logs/text", "GET ~/deleted-runs/$deleted_run",
        "GET ~/alerts/$alert", "GET /runs/$failed_run", "GET /runs/$waiting_run", "GET /runs/$deleted_run",
        *(f"GET /runs/$run?view={view}" for view in RUN_VIEWS), "GET /runs/$run/tasks/work", "GET /alerts/$alert"),
    # These routes leave out the runs that they do not find.
    *expect("viewer object", "401 401 200 200 200 200 200 200 200 200 200",
        ("POST ~/runs/results", {"runs": ["$failed_run", "$launched_run"]}), launchers="200 403"),
    *expect("viewer object", "401 401 404 404 404 200 200 200 200 200 200",
        "GET ~/runs/$launched_run", "GET ~/runs/$launched_run/tasks/work/logs", "GET /runs/$launched_run"),
    *expect("launcher object", "401 401 404 404 404 200 200 200 200 200 200",
        "GET ~/runs/$run/files/out.txt", "GET ~/runs/$launched_run/files/out.txt",
        "GET /runs/$run/content?path=out.gif", "GET /runs/$run/file?path=out.txt",
        "GET /runs/$launched_run/file?path=out.txt", launchers="404 404"),
    *expect("launcher object", "401 401 404 404 404 200 200 200 200 200 200",
        "GET ~/application-runs/$launched_run", "GET /application-runs/$launched_run",
        "GET ~/runs/$launched_run/files/out.gif", "GET /runs/$launched_run/file?path=out.gif",
        "GET /runs/$launched_run/content?path=out.gif", "GET ~/runs/$launched_run/archive", launchers="200 404"),
    *expect("launcher object", "401 401 404 404 404 403 403 403 403 202 202",
        "POST ~/application-runs/$new_launched_run/cancel", launchers="202 404"),
    *expect("launcher list", "401 401 404 404 404 200 200 200 200 200 200",
        "GET ~/applications", "GET ~/application-runs", "GET /applications", "GET /", launchers="200 200"),
    *expect("launcher project", "401 401 404 404 404 200 200 200 200 200 200",
        "GET ~/applications/offered", "GET /applications/offered", ("POST ~/uploads/missing", {"digests": ["0" * 64]}),
        ("POST ~/uploads/chunks", {"chunks": [{"digest": "0" * 64, "size_bytes": 5, "content": "Y29kZQ=="}]}),
        ("PUT ~/uploads/contents/$digest", {}), launchers="200 200"),
    *expect("launcher project", "401 401 404 404 404 202 202 202 202 202 202",
        ("POST ~/applications/offered/runs", {"params": {"wait": True}}), launchers="202 202"),
    *expect("submitter object", "401 401 404 404 404 403 403 403 200 200 200",
        ("POST ~/runs/$new_run/check-inputs", {})),
    *expect("submitter object", "401 401 404 404 404 403 403 403 202 202 202",
        "POST ~/runs/$new_run/cancel", "POST ~/runs/$new_cancelled_run/rerun",
        "POST ~/runs/$new_run/pause",
        "POST ~/runs/$new_paused_run/resume", "POST ~/runs/$new_driven_run/drive",
        ("POST ~/runs/$new_run/skip", {"task": "gate"}), ("POST ~/runs/$new_run/approve", {"task": "gate"}),
        ("POST ~/runs/$new_run/throttle", {"max_parallel": 1}), ("POST ~/runs/$new_run/change", {"priority": 2})),
    *expect("maintainer object", "401 401 404 404 404 403 403 403 403 200 200",
        ("POST ~/alerts/$new_alert/ack", {"by": "me"})),

    *expect("submitter body", "401 401 403 404 404 403 403 202 202 202 202", ("POST ~/runs", {"workflow": GATE})),
    *expect("submitter body", "401 401 403 404 404 403 403 200 200 200 200",
        ("POST ~/dry-runs", {"workflow": GATE})),
    # These routes report a problem for each run. See `test_bulk_commands_check_each_run`.
    *expect("submitter body", "401 401 403 202 202 403 202 202 202 202 202",
        ("POST ~/runs/cancel", {"runs": ["$waiting_run"], "dry_run": True}),
        ("POST ~/runs/rerun", {"runs": ["$failed_run"], "dry_run": True})),

    *expect("viewer list", "401 401 404 404 404 200 200 200 200 200 200",
        "GET ~/runs?wait_reason=true&progress=true", "GET ~/runs?tag=common", "GET ~/runs?workflow=nightly",
        "GET ~/runs?state=failed", "GET ~/runs?owner=outsider", "GET ~/runs?since=2000-01-01T00:00:00Z",
        "GET ~/tasks?state=running&state=ready&state=failed", "GET ~/stats", "GET ~/stats?workflow=nightly",
        "GET ~/overview", "GET /runs", "GET /workflows"),
    *expect("submitter list", "401 401 404 404 404 403 403 200 200 200 200", "GET /runs/cancel", "GET /runs/rerun"),
    *expect("maintainer list", "401 401 404 404 404 403 403 403 403 200 200",
        "GET ~/audit-events?limit=1000", "GET ~/usage?since=2020-01-01T00:00:00Z", "GET /audit"),

    *expect("viewer project", "401 401 404 404 404 200 200 200 200 200 200",
        "GET ~/workflows?wait_reason=true", "GET ~/workflows/nightly", "GET ~/deployments", "GET ~/deployments/nightly",
        "GET ~/workflows/nightly/state",
        "GET ~/deployments/nightly/occurrences", "GET ~/datasets", "GET ~/datasets/nightly",
        "GET ~/cache/entries", "GET ~/sources", "GET ~/sources/nightly/history",
        "GET ~/sources/nightly", "GET ~/triggers", "GET ~/triggers/$new_trigger", "GET ~/triggers/$new_trigger/history",
        "GET ~/subscriptions/nightly",
        "GET ~/subscriptions", "GET ~/subscriptions/nightly/events", "STREAM ~/subscriptions/nightly/stream",
        "GET ~/projects/lab/members", "GET ~/secrets", "GET /secrets",
        "GET /workflows/nightly", "GET /workflows/nightly?view=versions", "GET /datasets",
        "GET /datasets/nightly", "GET /members"),
    *expect("submitter project", "401 401 404 404 404 403 403 200 200 200 200",
        "GET ~/uploads/directory?path=/data", ("POST ~/uploads/state-key", {"key": "0" * 64}),
        ("PUT ~/uploads/manifests/$digest", {}), "GET ~/uploads/manifests/$digest",
        ("POST ~/announcements", {"announcements": [{"dataset": "$new_name"}]}),
        "GET /workflows/nightly/start"),
    *expect("submitter project", "401 401 404 404 404 403 403 202 202 202 202",
        "POST ~/workflows/nightly/runs", "POST ~/deployments/nightly/trigger", ("POST ~/signals", {"name": "paid"}),
        "POST ~/sources/nightly/events", ("POST ~/sources/nightly/batches", {"events": [{"body": "{}"}]})),
    *expect("maintainer project", "401 401 404 404 404 403 403 403 403 200 200",
        ("POST ~/deployments", {"workflow": build_scheduled("$new_name")}), "POST ~/schedules/nightly/pause",
        "POST ~/schedules/nightly/resume", "DELETE ~/deployments/$new_schedule", "DELETE ~/workflows/nightly/state",
        "POST ~/schedule-labels/rare/pause", "POST ~/schedule-labels/rare/resume",
        ("POST ~/cache/invalidations", {"workflow": "gate"}),
        ("POST ~/cleanups", {"dry_run": True, "older_than_s": 0}),
        ("PUT ~/sources/$new_name", SOURCE), "DELETE ~/sources/$new_source",
        "POST ~/sources/nightly/pause", "POST ~/sources/nightly/resume",
        "POST ~/sources/nightly/replay", "POST ~/sources/nightly/discard",
        *(f"POST ~/triggers/$new_trigger/{verb}" for verb in ("pause", "resume", "replay", "discard")),
        ("PUT ~/secrets/$new_name", {"value": "hunter2"}), "DELETE ~/secrets/$new_secret",
        ("PUT ~/subscriptions/$new_name", {"topics": ["data"]}), "DELETE ~/subscriptions/$new_subscription",
        ("PUT ~/projects/lab/members/user/$new_member", {"role": "submitter"}),
        "DELETE ~/projects/lab/members/user/$new_member"),
    *expect("maintainer project", "401 401 404 404 404 403 403 403 403 202 202",
        ("POST ~/deployments/$new_schedule/backfills", {"from": "2020-01-01", "to": "2021-01-01"})),

    *expect("maintainer sections", "401 401 403 404 404 403 403 403 403 200 200",
        ("POST ~/apply", {"file": {"secrets": {"$new_name": "hunter2"}}}),
        ("POST ~/apply", {"file": {"sources": {"$new_name": SOURCE}}}),
        ("POST ~/apply", {"file": {"subscriptions": {"$new_name": {}}}, "dry_run": True})),
    *expect("maintainer sections", "401 401 403 403 403 403 403 403 403 403 200",
        *(("POST ~/apply", {"file": file, "dry_run": True}) for file in (
            TARGETS, {"programs": {}}, {"allow_any_options": True}, {"limits": {}}, {"policy": POLICY},
            {"settings": {}}))),
    *expect("maintainer sections", "401 401 403 404 404 403 403 403 403 403 200",
        ("POST ~/apply", {"file": {"sources": {}, "limits": {"$new_name": 1}}})),
    *expect("maintainer sections", "401 401 403 200 200 403 200 403 403 200 200", ("POST ~/apply", {"file": {}})),

    *expect("viewer shared", "401 401 403 200 200 200 200 200 200 200 200",
        "GET ~/alerts", "GET ~/workers?tasks=true", "GET ~/workers/$worker", "GET ~/members", "GET ~/queues",
        "GET ~/host-failures?rates=true", "GET ~/limits", "GET ~/limits/shared", "GET ~/targets", "GET ~/suspensions",
        "GET ~/targets/cluster", "GET ~/programs", "GET ~/programs/$new_program",
        "GET /alerts", "GET /workers", "GET /workers?view=failures", "GET /workers/$worker", "GET /workers/dedicated",
        "GET /queues", "GET /queues/job", "GET /limits/shared"),

    *expect("admin installation", "401 401 403 403 403 403 403 403 403 403 200",
        "GET /metrics", "GET ~/scaling-groups", "GET ~/policy", "DELETE ~/policy", ("PUT ~/policy", POLICY),
        "GET ~/circuits", "GET ~/circuits/external:lims", "GET ~/settings", "GET ~/settings/$new_setting",
        ("PUT ~/settings/backlog", {"value": "100000"}), "DELETE ~/settings/$new_setting",
        "PUT ~/targets/$new_name", "DELETE ~/targets/$new_target",
        ("PUT ~/programs/$new_name", PROGRAM), "DELETE ~/programs/$new_program",
        ("PUT ~/limits/$new_name", {"maximum": 1}), "DELETE ~/limits/$new_limit",
        *(f"POST ~/{path}/{verb}" for path in PAUSED_BY_ADMINS for verb in ("pause", "resume")),
        "GET ~/dead-letters", "GET ~/dead-letters/reasons", "GET ~/dead-letters/$dead_letter",
        "POST ~/dead-letters/$new_dead_letter/replay", "DELETE ~/dead-letters/$new_dead_letter",
        "GET ~/users", ("PATCH ~/users/$new_member", {"is_disabled": True}),
        "GET ~/pools", "PUT ~/users/$new_name", "PUT ~/projects/$new_name",
        ("PUT ~/pools/$new_name", {"projects": ["idle"]}),
        "POST ~/pools/$new_pool/rotate", "POST ~/pools/$new_pool/revoke",
        "GET /dead-letters", "GET /dead-letters/$dead_letter"),
    *expect("admin installation", "401 401 403 403 403 403 403 403 403 403 409", "POST ~/runs/$new_run/delete"),
    *expect("admin installation", "401 401 403 403 403 403 403 403 403 403 202", "POST ~/alerts/test"),
    *expect("maintainer list", "401 401 404 404 404 403 403 403 403 404 404", "POST ~/workers/absent/restart"),

    # A stream of a page that the caller may not see starts too, but sends only the page's status.
    *expect("any installation", "401 401 200 200 200 200 200 200 200 200 200",
        "GET ~/schema", "GET ~/me", "GET ~/tokens", "GET ~/projects", "GET ~/email-addresses",
        "GET /tokens", "GET /live?page=/runs", "STREAM /live?page=/runs/$failed_run",
        "GET /projects", "STREAM /live?page=/workers", "STREAM /live?page=/dead-letters"),
    *expect("any installation", "401 401 200 200 200 200 200 200 200 200 200",
        "GET ~/openapi.json", "GET /static/$static/live.js", launchers="200 200"),
    *expect("any installation", "401 401 201 201 201 201 201 201 201 201 201", "POST ~/login-codes"),
    *expect("any installation", "401 401 201 201 403 201 201 201 201 201 201", ("POST ~/tokens", {"name": "laptop"})),
    *expect("any installation", "401 401 404 404 404 404 404 404 200 404 200", "DELETE ~/tokens/$new_token"),
    *expect("admin installation", "401 401 403 403 403 403 403 403 403 403 200",
        ("POST ~/email-addresses", {"owner": "$new_email_owner", "address": "owner@example.org"}),
        "DELETE ~/email-addresses/$new_email_owner"),
    *expect("any installation", "401 401 404 404 403 404 404 404 404 404 200",
        ("PUT ~/me/default-project", {"project": "default"})),
    *expect("any installation", "401 401 404 404 403 404 404 404 404 404 404", "DELETE ~/me/projects/default"),
    *expect("any installation", "401 401 204 204 204 204 204 204 204 204 204", "POST /logout"),

    # No role replaces the signature, the token or the code that a public route verifies itself.
    *expect("any public", "200 200 200 200 200 200 200 200 200 200 200", "GET /health", "GET ~/login"),
    *expect("any public", "404 404 404 404 404 404 404 404 404 404 404",
        f"GET ~/uploads/manifests/$digest/chunks?content=$digest&{SIGNED}",
        f"GET ~/uploads/manifests/$digest/run-values?run=$run&parameter=p&{SIGNED}",
        f"GET ~/uploads/manifests/$digest/contents/$digest?{SIGNED}",
        (f"PUT ~/uploads/manifests/$digest/contents/$digest?{SIGNED}", {}),
        (f"POST ~/uploads/manifests/$digest/missing?{SIGNED}", {"digests": ["0" * 64]}),
        (f"PUT ~/uploads/pieces/{'0' * 32}", {}),
        "POST ~/callbacks/wrong"),
    *expect("any public", "401 401 401 401 401 401 401 401 401 401 401", "POST ~/hooks/nightly?project=lab"),
    *expect("any public", "200 401 200 200 200 200 200 200 200 200 200", "GET /login"),
    *expect("any public", "403 401 403 403 403 403 403 403 403 403 403", ("POST /login", {"code": "wrong"})),
    *expect("any public", "404 401 404 404 404 404 404 404 404 404 404", f"GET /reports/$run/0/{'0' * 32}/out.txt"),
    # This installation has no single sign-on.
    *expect("any public", "403 401 403 403 403 403 403 403 403 403 403", "GET /login/oidc", "GET /login/oidc/callback"),
    *expect("any public", "409 409 409 409 409 409 409 409 409 409 409",
        ("POST ~/login", {"code": "0" * 32, "verifier": "v" * 43})),
]  # fmt: skip
READS = [case for case in MATRIX if case.request.startswith(("GET", "STREAM")) and case.permission != "any public"]


class PreparedRequest(NamedTuple):
    method: str
    path: str
    body: Any


@pytest_asyncio.fixture(
    scope="module",
    loop_scope="module",
    params=["sqlite", pytest.param("postgresql", marks=[pytest.mark.postgresql, pytest.mark.slow])],
)
async def site(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[TwoProjects]:
    with ExitStack() as stack:
        patch, url = stack.enter_context(pytest.MonkeyPatch.context()), ""
        patch.setattr("warrener_services.gateway.kinds.base.PROPAGATION_DELAY_S", 0)
        if request.param == "postgresql":
            server = request.getfixturevalue("postgresql")
            stack.callback(server.drop_database, url := server.create_database())
        async with start_two_projects(tmp_path_factory.mktemp("projects"), store=url) as started:
            yield started


async def prepare(site: TwoProjects, case: Case) -> PreparedRequest:
    """Replace the placeholders of a request, which creates the objects that it will change."""
    text = json.dumps([*case.request.replace("~", "/api/v1").split(), case.body])
    for name in re.findall(r"\$(\w+)", text):
        value = await getattr(site, name)() if name.startswith("new_") else site.names[name]
        text = text.replace(f'"${name}"', json.dumps(value)).replace(f"${name}", str(value))
    request = PreparedRequest(*json.loads(text))
    if case.request in (f"POST ~/{path}/resume" for path in PAUSED_BY_ADMINS):
        await send(site, request._replace(path=request.path.replace("/resume", "/pause")), site.tokens["admin"])
    return request


async def send(
    site: TwoProjects, request: PreparedRequest, headers: dict[str, str], project: str = PROJECT
) -> tuple[int, str]:
    """Return the status of the response, and its headers and its body. A stream is read up to its first event."""
    method, path, body = request
    headers = headers | ({PROJECT_HEADER: project} if project else {})
    if method != "STREAM":
        response = await site.http.request(method, path, headers=headers, json=None if method == "GET" else body)
        return response.status_code, f"{response.text}\n{response.headers}"
    async with site.http.stream("GET", path, headers=headers | {"Accept": "text/event-stream"}) as response:
        text = ""
        async for line in response.aiter_lines():
            text += line
            if line.startswith("data:"):
                break
        return response.status_code, text


def find_leaks(site: TwoProjects, caller: str, request: PreparedRequest, text: str) -> list[str]:
    """Return the passages of a response with a marker or a run ID that the caller neither may see nor has sent."""
    hidden = [ADMIN_MARKER]
    hidden += [MARKER, *site.run_ids[PROJECT]] if caller in STRANGERS else []
    hidden += [] if caller in ("outsider", "limited") else [OTHER_MARKER, *site.run_ids[OTHER_PROJECT]]
    positions = (text.find(word) for word in hidden if caller != "admin" and word not in str(request))
    return [f"{caller}: {text[max(0, at - 150) : at + 50]}" for at in positions if at >= 0]


def find_route(case: Case, routes: dict[str, Permission]) -> str:
    """Return the most specific route that matches a request."""
    request = case.request.replace("STREAM", "GET").replace("~", "/api/v1").partition("?")[0]
    matching = (route for route in routes if re.fullmatch(re.sub(r"\{\w+\}", "[^/]+", route), request))
    return min(matching, key=lambda route: route.count("{"), default=request)


async def test_matrix_has_every_route_with_its_permission() -> None:
    """Any change to the table fails here, including one that the request guard or the query filters would mask."""
    routes = list_route_permissions()
    assert ROUTE_PERMISSIONS.items() <= routes.items()
    actual = {(route, f"{role or 'any'} {scope.name.lower()}") for route, (role, scope) in routes.items()}
    assert {(find_route(case, routes), case.permission) for case in MATRIX} == actual


@pytest.mark.sampled
@pytest.mark.parametrize("case", READS, ids=str)
async def test_no_response_shows_another_project(site: TwoProjects, case: Case) -> None:
    """Without a selected project, lists cover all projects of the caller, and names resolve in the caller's own."""
    request = await prepare(site, case)
    for caller in ("no-role", "outsider", "limited", "launcher", "portal", "viewer", "maintainer"):
        status, text = await send(site, request, site.tokens[caller], project="")
        assert status in (200, 403, 404), text
        assert not find_leaks(site, caller, request, text)


@pytest.mark.parametrize(
    ("path", "markers"),
    [
        *(
            (path, [MARKER, OTHER_MARKER])
            for path in ("runs?tag=common", "tasks", "stats", "overview", "host-failures")
        ),
        *((path, [MARKER, OTHER_MARKER]) for path in ("limits", "limits/shared", "suspensions")),
        (f"workflows?limit=1000&project={OTHER_PROJECT}", [OTHER_MARKER]),
        *((path, [MARKER, OTHER_MARKER, ADMIN_MARKER]) for path in ("alerts", "workers?tasks=true")),
        *((path, [OTHER_MARKER]) for path in ("targets", "queues", "runs/$waiting_run/explanation")),
    ],
)
async def test_markers_are_there_to_leak(site: TwoProjects, path: str, markers: list[str]) -> None:
    request = await prepare(site, Case(f"GET ~/{path}", None, "", {}))
    _, text = await send(site, request, site.tokens["admin"], project="")
    assert [marker for marker in markers if marker in text] == markers
    if MARKER in markers:
        assert MARKER in (await send(site, request, site.tokens["viewer"], project=""))[1]


@pytest.mark.sampled
@pytest.mark.parametrize(
    "case", [case for case in READS if "~" not in case.request or "/files/" in case.request], ids=str
)
async def test_status_for_each_session(site: TwoProjects, case: Case) -> None:
    await check_case(site, case, site.sessions)


@pytest.mark.sampled
@pytest.mark.parametrize("case", READS, ids=str)
async def test_status_of_a_read_for_each_token(site: TwoProjects, case: Case) -> None:
    await check_case(site, case, site.tokens)


@pytest.mark.parametrize("case", [case for case in MATRIX if case not in READS], ids=str)  # Some need the one before.
async def test_status_for_each_token(site: TwoProjects, case: Case) -> None:
    await check_case(site, case, site.tokens)


async def check_case(site: TwoProjects, case: Case, credentials: dict[str, dict[str, str]]) -> None:
    request = None
    for caller, expected in case.statuses.items():
        request = request or await prepare(site, case)
        status, text = await send(site, request, credentials[caller])
        assert status == expected, f"{caller}: {text[:500]}"
        assert not find_leaks(site, caller, request, text)
        if status == 403 and not case.permission.startswith("any"):
            assert "needs the role" in text or "can only use applications" in text
        if status < 400:  # A rejected request must leave its object as it was, for the next caller.
            request = None


@pytest.mark.slow
async def test_lowering_any_role_changes_a_status(site: TwoProjects) -> None:
    """This shows that the table decides, and that the statuses of the matrix are precise enough to notice."""
    lower = {Role.SUBMITTER: Role.VIEWER, Role.MAINTAINER: Role.SUBMITTER}
    cases, unnoticed = {find_route(case, ROUTE_PERMISSIONS): case for case in MATRIX}, []
    for route, (role, scope) in ROUTE_PERMISSIONS.items():
        case = cases[route]
        if role is Role.ADMIN:
            wider, caller = Permission(Role.MAINTAINER, RoleScope.SHARED), "maintainer"
        elif role in lower:
            wider, caller = Permission(lower[role], scope), lower[role].value
        elif role is Role.VIEWER and case.statuses["no-role"] != 200:
            wider, caller = PUBLIC, "no-role"
        else:
            continue
        request = await prepare(site, case)
        with pytest.MonkeyPatch.context() as patch:
            patch.setitem(ROUTE_PERMISSIONS, route, wider)
            if scope is RoleScope.PROJECT:
                request = request._replace(path=f"{request.path}{'&' if '?' in request.path else '?'}project={PROJECT}")
            refusals = {403, 404, case.statuses[caller]} - {case.statuses["admin"]}
            if (await send(site, request, site.tokens[caller]))[0] in refusals:
                unnoticed.append(route)
    await site.call("admin", "PUT /policy", POLICY)  # One of the requests has deleted it.
    assert not unnoticed


@pytest.mark.parametrize("template", ["GET /runs/{}", "POST /runs/{}/cancel", "GET /runs/{}/files/out.txt"])
@pytest.mark.parametrize("length", [8, 16])
async def test_foreign_run_looks_like_a_missing_run(site: TwoProjects, template: str, length: int) -> None:
    names = site.names["run"][:length], "z" * length
    foreign, missing = [(await site.send("outsider", template.format(name))).text.replace(name, "") for name in names]
    assert foreign == missing


async def test_foreign_project_looks_like_a_missing_project(site: TwoProjects) -> None:
    foreign, missing = [
        (await site.send("viewer", f"GET /datasets?project={name}")).text.replace(name, "")
        for name in (OTHER_PROJECT, "missing")
    ]
    assert foreign == missing


async def test_prefixes_and_suggestions_ignore_other_projects(site: TwoProjects) -> None:
    paths = [f"/runs/{run[0]}" for run in site.run_ids[OTHER_PROJECT]]
    for path in (*paths, "/workflows/xyzz-failing", "/deployments/xyzz-nightly", "/limits/table:xyzz"):
        response = await site.send("viewer", f"GET {path}")
        assert not find_leaks(site, "viewer", PreparedRequest("GET", path, None), response.text)


async def test_last_is_the_callers_own_run(site: TwoProjects) -> None:
    own = await site.submit(GATE, "deferred", "maintainer")
    await site.new_run()
    assert (await site.call("maintainer", "POST /runs/last/cancel"))["id"] == own
    assert (await site.send("outsider", "GET /runs/last")).status_code == 404


@pytest.mark.parametrize("path", ["/runs", "/dry-runs"])
@pytest.mark.parametrize("fields", [{"project": PROJECT}, {"runs": [{"key": "a"}, {"key": "b", "project": PROJECT}]}])
async def test_submission_cannot_name_another_project(site: TwoProjects, path: str, fields: dict[str, Any]) -> None:
    body = {"workflow": GATE, **fields}
    assert (await site.send("outsider", f"POST {path}", body, OTHER_PROJECT)).status_code == 404
    assert (await site.send("mixed", f"POST {path}", body, "idle")).status_code == 403
    assert (await site.send("mixed", f"POST {path}?project={PROJECT}", {"workflow": GATE}, "idle")).status_code == 403


async def test_source_run_must_be_in_the_selected_project(site: TwoProjects) -> None:
    body = {"source_run": site.run_ids[OTHER_PROJECT][0]}
    assert (await site.send("maintainer", "POST /workflows/nightly/runs", body)).status_code == 404


@pytest.mark.parametrize("action", ["cancel", "rerun"])
async def test_bulk_commands_check_each_run(site: TwoProjects, action: str) -> None:
    run = await (site.new_run() if action == "cancel" else site.new_cancelled_run())
    for caller, problem in {
        "outsider": "there is no run",
        "mixed": "needs the role",
        "submitter": "role maintainer",
    }.items():
        assert problem in (await site.call(caller, f"POST /runs/{action}", {"runs": [run]}))[0]["problem"]
    assert not (await site.call("owner", f"POST /runs/{action}", {"runs": [run]}))[0]["problem"]


@pytest.mark.parametrize("query", ["", "&tag=common", "&workflow=nightly", "&since=2000-01-01T00:00:00Z"])
async def test_pages_of_runs_are_complete_and_have_no_foreign_cursor(
    site: TwoProjects, monkeypatch: pytest.MonkeyPatch, query: str
) -> None:
    everything = (await site.call("admin", f"GET /runs?limit=1000{query}", project=""))["runs"]
    expected = [run["id"] for run in everything if run["id"] in site.run_ids[OTHER_PROJECT]]
    site.tokens["two"] = bearer(await create_user(site.store, "two", {OTHER_PROJECT: "viewer", "empty": "viewer"}))
    monkeypatch.setattr("warrener_services.control_plane.db.queries.runs.MAX_SEARCHED_RUNS", 2)
    found, before = [], ""
    while True:
        page = await site.call("two", f"GET /runs?limit=3{query}{before}", project="")
        found += [run["id"] for run in page["runs"]]
        if page["next"] is None:
            break
        assert any(run in page["next"] for run in site.run_ids[OTHER_PROJECT])
        before = f"&before={page['next']}"
    assert found == expected


async def test_only_administrators_see_the_error_that_quarantined_a_host(site: TwoProjects) -> None:
    async def get_note(caller: str) -> str:
        now = datetime.now(UTC)
        (worker,) = await site.store.read(lambda tx: tx.workers.list_recent(now, ["dedicated"]))
        await site.store.transact(lambda tx: tx.workers.save([worker._replace(last_heartbeat_at=now)]))
        return str((await site.call(caller, "GET /workers/dedicated"))["note"])

    assert (await get_note("admin")).endswith(ADMIN_MARKER)
    assert (await get_note("maintainer")).endswith("administrators can see the error")


async def test_counts_cover_only_the_callers_projects(site: TwoProjects) -> None:
    overview = await site.call("outsider", "GET /overview", project="")
    assert (overview["unfinished"], overview["dead_letters"]) == ({"running": 2}, 0)
    assert sum(hour["succeeded"] + hour["failed"] + hour["cancelled"] for hour in overview["hourly"]) == 2
    assert (await site.call("outsider", "GET /stats?workflow=nightly", project=""))["runs"] == 1


async def test_maintainer_cannot_run_commands_under_the_owners_cluster_account(site: TwoProjects) -> None:
    site.tokens["ada"] = bearer(await create_user(site.store, "ada", {PROJECT: "submitter"}))
    run, body = await site.submit(GATE, "deferred", "ada"), {"workflow": GATE}
    await site.call("maintainer", f"POST /runs/{run}/change", {"priority": 2})
    await site.cancel(run, "ada")
    assert (await site.send("maintainer", f"POST /runs/{run}/rerun", body)).status_code == 403
    await site.call("ada", f"POST /runs/{run}/rerun", body)
