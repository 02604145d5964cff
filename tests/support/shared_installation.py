"""Two projects on a scheduler harness, whose pages, API and commands each user reads without a server or a wait."""

from __future__ import annotations

import asyncio
from contextlib import AbstractContextManager, nullcontext
from typing import Any
from unittest.mock import patch

import httpx
from bs4 import BeautifulSoup, Tag
from typer.testing import CliRunner

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import FakeWorker, call
from tests.support.users import bearer, create_user
from warrener_services.cli.__main__ import app

_ROLES = {
    "vic": {"north": "viewer"},
    "sam": {"north": "submitter"},
    "sue": {"north": "submitter"},
    "ada": {"north": "maintainer"},
    "zoe": {"hidden-lab": "maintainer"},
}
VIEWERS = ("vic", "sue", "ada", "root")
"""A user of each role who can read the project `north`. `root` is the built-in administrator."""


def get_texts(page: Tag, selector: str) -> list[str]:
    """Return the text of each matching element, with single spaces between its words."""
    blocks = "stat" in selector.split(".")
    return [" ".join(item.get_text(" " if blocks else "").split()) for item in page.select(selector)]


class SharedInstallation(EventsHarness):
    """The projects `north` and `hidden-lab`, which share the workers `w1` and `w2` on the host `node`.

    Attributes:
        hidden_texts: What no member of `north` may read.
    """

    def __init__(self) -> None:
        super().__init__()
        self.deliver(self.workers.pop("hand").heartbeat(state="leaving"))
        workers = [FakeWorker(name, slots=1) for name in ("w1", "w2")]
        for worker in workers:
            worker.host = "node"
        self.add_workers(*workers)
        self.hidden_texts = ["hidden-lab", "zoe"]
        self._headers = {name: bearer(asyncio.run(create_user(self.store, name, _ROLES[name]))) for name in _ROLES}
        self.catch_up()

    def catch_up(self, seconds: float = 3) -> None:
        """Let the scheduler report why tasks wait, and store its workers as its loop would."""
        self.advance_and_settle(seconds=seconds)
        self._claim_attempts()
        rows = [row for row in self.engine.state.fleet.list_rows() if row.name != "hand"]
        self.transact(lambda tx: tx.workers.save(rows))

    def _claim_attempts(self) -> None:
        """Give each attempt that has no worker yet to the first worker that has none."""
        for dispatch in self.list_in_flight():
            rows = self.engine.state.attempts.in_flight.values()
            idle = [worker for name, worker in self.workers.items() if all(row.worker != name for row in rows)]
            if idle and self.get_task(dispatch.run, dispatch.ref.n).worker is None:
                self.deliver(idle[0].claim(dispatch))

    def request(self, user: str, method: str, path: str, **options: Any) -> httpx.Response:
        return self.send_http(method, path, headers=self._headers.get(user, {}), **options)

    def send(self, method: str, path: str, /, **body: Any) -> Any:
        """Send a request to the API as the administrator, and return the body of its successful response."""
        response = self.request("root", method, f"/api/v1{path}", json=body if method in ("PUT", "POST") else None)
        assert response.is_success, response.text
        return response.json() if response.content else None

    def fetch(self, user: str, path: str) -> BeautifulSoup:
        response = self.request(user, "GET", path)
        assert response.status_code == 200, response.text
        return BeautifulSoup(response.text, "html.parser")

    def act_as(self, user: str) -> AbstractContextManager[object]:
        """Make `client` send a user's token within the context."""
        return patch.object(self, "client_headers", self._headers.get(user, {}))

    def run_command(self, user: str, *arguments: str) -> str:
        """Run a command of the CLI as a user, and return its output."""
        with (
            self.act_as(user),
            patch("warrener_services.cli.commands.runs.open_client", lambda: nullcontext(self.client)),
            patch("warrener_services.cli.commands.objects.open_client", lambda **_: nullcontext(self.client)),
            patch("warrener_services.cli.commands.workflows.open_client", lambda: nullcontext(self.client)),
        ):
            result = CliRunner().invoke(app, [*arguments], catch_exceptions=False)
        assert result.exit_code == 0, result.output
        return result.stdout

    def deploy_as(self, owner: str, project: str, name: str, produces: Any = (), **top: Any) -> None:
        tasks = {"a": call(produces=[*produces])}
        self.client.deploy({"workflow": name, "tasks": tasks, **top}, project=project, owner=owner)
        self.settle()

    def submit_calls(self, project: str, count: int, **fields: Any) -> str:
        """Start a run of the workflow `train` with some equal calls, and return its ID."""
        tasks = {f"{project}-{n}": call(**fields) for n in range(count)}
        is_hidden = project == "hidden-lab"
        run = self.client.submit(
            {"workflow": "train", "tasks": tasks}, project=project, owner="zoe" if is_hidden else "ada"
        )
        self.hidden_texts += [run.id] * is_hidden
        self.catch_up()
        return run.id
