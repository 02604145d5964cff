"""A running installation with two projects, and a caller of every kind, for the tests of permissions.

Both projects have the same kinds of objects, mostly under the same names. All of their content has the project's
marker, so a response that contains the other marker has leaked something.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path
from typing import Any

import httpx
from sqlalchemy import insert

from tests.support.users import bearer, create_user
from tests.support.waiting import wait_until
from tests.support.web_ui import UiServer, post_login_code, start_ui_server
from warrener.api.login import LoginUrlView
from warrener.model.alerts import Alert, AlertKind
from warrener.model.pools import qualify_worker
from warrener.model.users import PROJECT_HEADER, USER_HEADER
from warrener.packaging.uploads import Upload
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import BrokerMessageChanges, ChangeSet, WorkerFailureChanges
from warrener_services.control_plane.db.rows.alerts import AlertFilter, EmailAddressRow
from warrener_services.control_plane.db.rows.logs_and_messages import DeadLetterRow
from warrener_services.control_plane.db.store import open_store
from warrener_services.control_plane.db.tables import run_outcomes
from warrener_services.control_plane.rules.quarantine import HostQuarantine
from warrener_services.gateway.web.static_files import get_static_version

PROJECT, MARKER = "lab", "plugh"
OTHER_PROJECT = OTHER_MARKER = "xyzzy"
ADMIN_MARKER = "frobozz"
"""Marks what only administrators may see."""
DELETED_RUN = "0123456789abcdef"
GATE = {"workflow": "gate", "tasks": {"gate": {"approve": True, "argv": ["true"]}}}
APPLICATION = {
    "workflow": "offered",
    "application": {"title": "Offered", "params": ["wait"]},
    "params": {"wait": False, "hidden": MARKER},
    "publish": "out.gif",
    "tasks": {
        "gate": {"approve": True, "when": "params.wait", "argv": ["true"]},
        "work": {
            "shell": "echo {{ params.hidden }} | tee out.txt; echo GIF89a > out.gif",
            "outputs": ["out.txt", "out.gif"],
        },
    },
}
SOURCE = {"map": {"signal": "paid"}}


def build_scheduled(name: str, description: str = "") -> dict[str, Any]:
    """Return a workflow whose schedule fires only on leap days, and whose runs wait."""
    return {**GATE, "workflow": name, "description": description, "schedule": {"cron": "0 0 29 2 *", "label": "rare"}}


@dataclass
class TwoProjects:
    """The installation. Each method `new_…` creates an object in `PROJECT`, and returns its name.

    Attributes:
        tokens: The headers of each caller with an API token.
        sessions: The headers of each caller with a browser's session.
        names: The IDs of the objects of `PROJECT` that no test changes.
        run_ids: The IDs of each project's initial runs.
    """

    server: UiServer
    store: Store
    http: httpx.AsyncClient
    tokens: dict[str, dict[str, str]] = field(default_factory=dict)
    sessions: dict[str, dict[str, str]] = field(default_factory=dict)
    names: dict[str, Any] = field(default_factory=dict)
    run_ids: dict[str, list[str]] = field(default_factory=dict)
    _numbers: count[int] = field(default_factory=count)

    async def send(self, caller: str, request: str, body: Any = None, project: str = PROJECT) -> httpx.Response:
        """Send a request such as `GET /runs` to the REST API."""
        method, path = request.split()
        headers = self.tokens[caller] | ({PROJECT_HEADER: project} if project else {})
        return await self.http.request(method, f"/api/v1{path}", json=body, headers=headers)

    async def call(self, caller: str, request: str, body: Any = None, project: str = PROJECT) -> Any:
        """Send a request that must succeed, and return the response's JSON."""
        response = await self.send(caller, request, body, project)
        assert response.is_success, f"{request}: {response.text}"
        return response.json()

    async def submit(
        self, workflow: Any, until: str, caller: str = "owner", project: str = PROJECT, **fields: Any
    ) -> str:
        """Submit a run, and return its ID once one of its tasks is in the state `until`."""
        run: str = (await self.call(caller, "POST /runs", {"workflow": workflow, **fields}, project))["runs"][0]["id"]
        await wait_until(lambda: self.call("admin", f"GET /runs/{run}"), lambda view: view["counts"].get(until))
        return run

    async def new_name(self) -> str:
        return f"name-{next(self._numbers)}"

    async def new_run(self) -> str:
        return await self.submit(GATE, "deferred", max_parallel=5)

    async def launch(self, caller: str, *, wait: bool) -> str:
        """Start the application, and return the run's ID. Unless it is to `wait`, the run has then succeeded."""
        run: str = (await self.call(caller, "POST /applications/offered/runs", {"params": {"wait": wait}}))["id"]
        if not wait:
            assert await self.call("admin", "POST /runs/results", {"runs": [run], "wait": 60})
        return run

    async def new_launched_run(self) -> str:
        return await self.launch("launcher", wait=True)

    async def new_paused_run(self) -> str:
        await self.call("admin", f"POST /runs/{(run := await self.new_run())}/pause", {})
        return run

    async def cancel(self, run: str, caller: str = "admin") -> None:
        """Cancel a run unless it has finished, and wait for its end."""
        await self.send(caller, f"POST /runs/{run}/cancel")
        assert await self.call(caller, "POST /runs/results", {"runs": [run], "wait": 60})

    async def new_cancelled_run(self) -> str:
        await self.cancel(run := await self.new_run())
        return run

    async def new_driven_run(self) -> str:
        return await self.submit({"workflow": "driven", "tasks": {"driver": {"driver": {}}}}, "deferred")

    async def new_schedule(self) -> str:
        await self.call("maintainer", "POST /deployments", {"workflow": build_scheduled(name := await self.new_name())})
        return name

    async def new_trigger(self) -> str:
        workflow = GATE | {"workflow": (name := await self.new_name()), "on": {"datasets": ["never"]}}
        await self.call("maintainer", "POST /deployments", {"workflow": workflow})
        return name

    async def new_host(self) -> str:
        return str((await self.call("admin", f"GET /workers/{self.names['worker']}"))["host"])

    async def new_source(self) -> str:
        await self.call("maintainer", "POST /apply", {"file": {"sources": {(name := await self.new_name()): SOURCE}}})
        return name

    async def new_subscription(self) -> str:
        await self.call("maintainer", f"PUT /subscriptions/{(name := await self.new_name())}", {"topics": ["data"]})
        return name

    async def new_secret(self) -> str:
        await self.call("maintainer", f"PUT /secrets/{(name := await self.new_name())}", {"value": "hunter2"})
        return name

    async def new_limit(self) -> str:
        await self.call("admin", f"PUT /limits/{(name := await self.new_name())}", {"maximum": 5})
        return name

    async def new_member(self) -> str:
        await create_user(self.store, name := await self.new_name(), {PROJECT: "viewer"})
        return name

    async def new_token(self) -> str:
        return str((await self.call("admin", "POST /tokens", {"name": "spare", "user": "owner"}))["id"])

    async def new_email_owner(self) -> str:
        row = EmailAddressRow("owner", f"{MARKER}@example.org")
        await self.store.transact(lambda tx: tx.email_addresses.put(row))
        return "owner"

    async def new_pool(self) -> str:
        name = await self.new_name()
        await self.call("admin", f"PUT /pools/{name}", {"projects": ["idle"]})
        return name

    async def new_target(self) -> str:
        await self.call("admin", f"PUT /targets/{(name := await self.new_name())}", {})
        return name

    async def new_program(self) -> str:
        await self.call("admin", f"PUT /programs/{(name := await self.new_name())}", PROGRAM)
        return name

    async def new_setting(self) -> str:
        await self.call("admin", "PUT /settings/backlog", {"value": "100000"})
        return "backlog"

    async def new_alert(self, text: str = MARKER, project: str = PROJECT) -> int:
        alert = Alert(AlertKind.SCHEDULE_LAGGING, f"{project}/{await self.new_name()}", text, project=project)
        await self.store.transact(lambda tx: tx.write(ChangeSet(alerts=[(alert, datetime.now(UTC))])))
        return (await self.store.read(lambda tx: tx.alerts.list(AlertFilter(subject=alert.subject))))[0].id

    async def new_dead_letter(self) -> int:
        row = DeadLetterRow(0, await self.new_name(), ADMIN_MARKER, "", "wake", "wake/1", b"{}", {}, datetime.now(UTC))

        def write(tx: Transaction) -> int:
            tx.write(ChangeSet(messages=BrokerMessageChanges(dead_letters=[row])))
            return tx.diagnostics.list_dead_letters(1)[0].id

        return await self.store.transact(write)


PROGRAM = {"local": {"argv": ["true"]}}
TARGETS = {
    "targets": {
        "cluster": {
            "account": "per owner",
            "accounts": {"outsider": OTHER_MARKER, "ada": "ada42"},
        }
    }
}
POLICY = {"shares": {"by": "project", "weights": {OTHER_PROJECT: 2}}, "quotas": {OTHER_MARKER: {"max_running": 5}}}


@asynccontextmanager
async def start_two_projects(state: Path, **settings: Any) -> AsyncIterator[TwoProjects]:
    """Run the installation in this process. Its callers connect over TCP."""
    async with (
        start_ui_server(state, **settings) as server,
        open_store(server.settings.store_url) as store,
        httpx.AsyncClient(base_url=server.url, timeout=120, trust_env=False) as http,
    ):
        site = TwoProjects(server, store, http)
        await _add_callers(site)
        await site.call("admin", "POST /apply", {"file": TARGETS})
        await site.call("admin", "PUT /policy", POLICY)
        for limit in ("shared", "table:*"):
            await site.call("admin", f"PUT /limits/{limit}", {"maximum": 100})
        try:
            # The other project comes first, so that its tasks are ahead in the queues.
            await _fill_project(site, OTHER_PROJECT, OTHER_MARKER, "outsider")
            await _fill_project(site, PROJECT, MARKER, "owner")
            await _add_shared_objects(site)
            yield site
        finally:
            for _, _, running, _ in site.run_ids.values():
                await site.cancel(running)


async def _add_callers(site: TwoProjects) -> None:
    store, both = site.store, dict.fromkeys((PROJECT, OTHER_PROJECT, "idle"), "maintainer")
    tokens = {
        "no-role": await create_user(store, "no-role"),
        "outsider": await create_user(store, "outsider", {OTHER_PROJECT: "maintainer"}),
        "limited": await create_user(store, "limited", both, is_admin=True, limited_to=OTHER_PROJECT),
        "launcher": await create_user(store, "launcher", {PROJECT: "launcher"}),
        "viewer": await create_user(store, "viewer", {PROJECT: "viewer"}),
        "mixed": await create_user(store, "mixed", {PROJECT: "viewer", "idle": "maintainer"}),
        "submitter": await create_user(store, "submitter", {PROJECT: "submitter"}),
        "owner": await create_user(store, "owner", {PROJECT: "submitter"}),
        "maintainer": await create_user(store, "maintainer", {PROJECT: "maintainer"}),
        "admin": await create_user(store, "root", is_admin=True),
    }
    for caller, token in tokens.items():
        site.tokens[caller] = bearer(token)
        login = LoginUrlView(**await site.call(caller, "POST /login-codes", {}))
        site.sessions[caller] = {"Cookie": await asyncio.to_thread(post_login_code, login)}
    # The portal itself may do much more than its users, one of whom has the name of a member.
    portal = await create_user(store, "portal", {PROJECT: "maintainer"}, is_service_account=True, can_impersonate=True)
    for credentials in (site.tokens, site.sessions):
        credentials["portal"] = bearer(portal) | {USER_HEADER: "launcher"}
        credentials["none"] = {}
        credentials["wrong"] = {name: value[:-8] + "0" * 8 for name, value in credentials["admin"].items()}


async def _fill_project(site: TwoProjects, project: str, marker: str, user: str) -> None:
    async def submit(name: str, tasks: dict[str, Any], until: str) -> str:
        workflow = {"workflow": name, "params": {"text": ""}, "tasks": tasks}
        return await site.submit(workflow, until, user, project, params={"text": marker}, tags=["common", marker])

    work = {
        "argv": ["sh", "-c", f"echo {marker} | tee out.txt; echo GIF89a > out.gif"],
        "outputs": ["out.txt", "out.gif"],
        "cache": True,
    }
    sleep = {"argv": ["sleep", "3600"], "limits": ["shared", f"table:{marker}"]}
    site.run_ids[project] = [
        await submit("nightly", {"work": work}, "succeeded"),
        await submit(f"{marker}-failing", {marker: {"argv": ["sh", "-c", f"echo {marker} >&2; exit 1"]}}, "failed"),
        await submit("nightly", {marker: sleep}, "running"),
        await submit("nightly", {marker: {**sleep, "resources": {"gpus": 64}}}, "ready"),
    ]
    for name in ("nightly", f"{marker}-nightly"):
        await site.call("admin", "POST /deployments", {"workflow": build_scheduled(name, marker)}, project)
        await site.call("admin", "POST /apply", {"file": {"sources": {name: SOURCE}}}, project)
        await site.call("admin", f"PUT /subscriptions/{name}", {"topics": ["data"]}, project)
        await site.call(user, f"POST /sources/{name}/events", {"text": marker}, project)
        await site.call(user, "POST /announcements", {"announcements": [{"dataset": name, "uri": marker}]}, project)
    await site.call("admin", f"POST /workflows/{marker}-failing/pause", {})
    await site.call("admin", "POST /email-addresses", {"owner": user, "address": f"{marker}@example.org"})
    site.names["alert"] = await site.new_alert(marker, project)


async def _add_shared_objects(site: TwoProjects) -> None:
    workers = await wait_until(
        lambda: site.store.read(lambda tx: tx.workers.list_recent(datetime.now(UTC))),
        lambda rows: any(row.kind == "job" for row in rows),
    )
    worker, now = next(row for row in workers if row.kind == "job"), datetime.now(UTC)

    def write(tx: Transaction) -> None:
        later = now + timedelta(hours=1)
        spare: Any = worker._replace(host="spare")
        tx.workers.save(
            [
                spare._replace(name="dedicated", dedicated=[f"project={OTHER_PROJECT}"]),
                spare._replace(name=qualify_worker("unused", ADMIN_MARKER)),
            ]
        )
        quarantine = HostQuarantine("spare", 5, 1, later, ADMIN_MARKER, now)
        tx.write(ChangeSet(workers=WorkerFailureChanges(quarantines=[quarantine])))
        tx.write(ChangeSet(alerts=[(Alert(AlertKind.BACKLOG, "all", ADMIN_MARKER), now)]))
        outcome = {"run": DELETED_RUN, "workflow": f"{PROJECT}/{MARKER}", "state": "succeeded"}
        tx._connection.execute(insert(run_outcomes), {**outcome, "time": now, "finished_at": now})

    await site.store.transact(write)
    await site.call("admin", "POST /circuits/external:lims/pause", {"reason": ADMIN_MARKER})
    succeeded, failed, _, waiting = site.run_ids[PROJECT]
    digest = hashlib.sha256(b"[]").hexdigest()  # This is an empty manifest.
    await site.call(
        "owner", "POST /uploads/chunks", {"chunks": [{"digest": digest, "size_bytes": 2, "content": "W10="}]}
    )
    verbose = {"workflow": "verbose", "tasks": {"work": {"argv": ["seq", "300000"]}}}
    code = Upload.from_contents({"README": MARKER.encode()})
    await site.server.client.upload(code, project=PROJECT)
    await site.call("maintainer", "POST /deployments", {"workflow": APPLICATION | {"code": code.code}})
    site.names |= {
        "launched_run": await site.launch("launcher", wait=False),
        "verbose_run": await site.submit(verbose, "succeeded"),
        "run": succeeded,
        "failed_run": failed,
        "waiting_run": waiting,
        "deleted_run": DELETED_RUN,
        "worker": worker.name,
        "dead_letter": await site.new_dead_letter(),
        "digest": digest,
        "static": get_static_version(),
    }
