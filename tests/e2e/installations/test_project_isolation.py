"""Two projects share one server. Neither reaches the other's secrets, files or events, and no secret is ever shown."""

from __future__ import annotations

import asyncio
import hmac
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from secrets import token_hex
from typing import Any

import httpx
import pytest
from anyio.from_thread import start_blocking_portal

from tests.support.crawler import crawl
from tests.support.gateway import TOKEN, write_secret
from tests.support.mail_server import MailServer, run_mail_server
from tests.support.terminal import WARRENER, Terminal
from tests.support.users import bearer, create_user
from tests.support.waiting import wait_until_sync
from tests.support.web_server import FakeResponse, WebServer
from warrener import Client
from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError, NotFoundError
from warrener.packaging.uploads import read_directory
from warrener_services.control_plane.db.rows.alerts import EmailAddressRow
from warrener_services.control_plane.db.store import open_store

PROJECTS = ("ocean", "land")
CANARY = f"canary{token_hex(8)}"
"""Every secret contains this text."""
FUNCTIONS = """
import logging, os
from warrener import task, workflow

@task(secrets={"VALUE": "db"})
def leak():
    logging.warning("logged %s", os.environ["VALUE"])
    raise ValueError("raised " + os.environ["VALUE"])

@workflow
def functions():
    return leak()
"""


@dataclass
class SharedServer:
    """A running server, with a client for the maintainer of each project."""

    terminal: Terminal
    url: str
    tokens: dict[str, str]
    mail: MailServer
    web: WebServer
    admin: Client
    ocean: Client
    land: Client

    @property
    def directory(self) -> Path:
        return self.terminal.directory


async def create_maintainers(state: Path) -> dict[str, str]:
    async with open_store(Settings.read(state=state).store_url) as store:
        # A failed task is emailed to the owner of its run.
        address = EmailAddressRow("ocean-user", "ocean@example.org")
        await store.transact(lambda tx: tx.email_addresses.put(address))
        return {project: await create_user(store, f"{project}-user", {project: "maintainer"}) for project in PROJECTS}


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedServer]:
    directory = tmp_path_factory.mktemp("projects")
    with socket.create_server(("127.0.0.1", 0)) as free:
        url = f"http://127.0.0.1:{free.getsockname()[1]}"
    with ExitStack() as stack:
        mail = stack.enter_context(
            stack.enter_context(start_blocking_portal()).wrap_async_context_manager(run_mail_server())
        )
        web, secrets = stack.enter_context(WebServer().serve()), directory / "secrets"
        write_secret(secrets / "of-default", CANARY)
        for project in PROJECTS:
            write_secret(secrets / f"projects/{project}/webhooks/key", CANARY + project)
            write_secret(secrets / f"projects/{project}/webhooks/chat", web.url(f"/{CANARY}/{project}"))
            web.pages[f"/{CANARY}/{project}"] = FakeResponse()
            write_secret(directory / "data" / project / "a.txt", project)
        settings = {
            "LISTEN": url,
            "TOKEN": TOKEN,
            "LOG": "debug",
            "SECRETS": secrets,
            "STAGE_HOSTS": f"127.0.0.1:{web.port}",
            "STAGE_ROOTS": directory / "data/{project}",
            "TRUST_WORKFLOW_DIRECTORIES": "false",
            "MAIL_SERVERS": f"plain://127.0.0.1:{mail.port}",
            "MAIL_TO": "admin@example.org",
            "ALERT_WINDOW": "1s",
        }
        terminal = Terminal.create(directory, **{f"WARRENER_{name}": str(value) for name, value in settings.items()})
        log = stack.enter_context((directory / "server.log").open("w"))
        up = stack.enter_context(
            subprocess.Popen([WARRENER, "up"], cwd=directory, env=terminal.environment, stdout=log, stderr=log)
        )
        stack.callback(up.terminate)
        wait_until_sync(lambda: up.poll() is not None or "Ctrl-C to stop" in Path(log.name).read_text(), timeout_s=120)
        assert up.poll() is None, Path(log.name).read_text()
        tokens = asyncio.run(create_maintainers(directory / "state"))
        clients = [stack.enter_context(Client(url, token=token)) for token in (TOKEN, *tokens.values())]
        yield SharedServer(terminal, url, tokens, mail, web, *clients)


def run_task(client: Client, task: dict[str, Any], **fields: Any) -> Any:
    run = client.submit({"workflow": "w", "tasks": {"t": task}, **fields})
    run.wait()
    return client.get_task(run.id, "t")


def test_canary_secret_appears_nowhere_after_runs_that_try_to_leak_it(server: SharedServer) -> None:
    server.ocean.apply({"secrets": {"db": CANARY}})
    scripts = {
        "prints": f'test ${{#VALUE}} = {len(CANARY)}; echo "printed $VALUE"; seq 50000; echo "$VALUE" >&2',
        "reports": """echo "0.5 $VALUE" >> $WARRENER_PROGRESS; printf '"%s"' $VALUE > $WARRENER_OUTPUT""",
        "fails": 'echo "refused $VALUE" >&2; exit 3',
    }
    tasks: dict[str, Any] = {
        name: {"shell": script, "env": {"VALUE": "{{ params.db }}"}} for name, script in scripts.items()
    }
    tasks["fails"]["needs"] = ["prints", {"task": "reports", "on": "failed"}]
    tasks["reports"]["allow_failure"] = True  # Its result is rejected.
    params = {"db": {"type": "secret", "default": "secret://db"}}
    workflow = {"workflow": "leaks", "params": params, "notify": "secret://chat", "tasks": tasks}
    server.ocean.apply({"subscriptions": {"all": {}}})
    (file := server.directory / "data/ocean/functions.py").write_text(FUNCTIONS)
    handles = [server.ocean.submit(workflow), server.admin.submit(file, project="ocean", owner="ocean-user")]
    foreign, runs = server.land.submit(workflow).id, [run.wait().id for run in handles]

    def get_posts(suffix: str) -> str:
        return "".join(body.decode() for path, body in server.web.posts if path.endswith(suffix))

    def get_events() -> str:
        pages = [server.ocean.poll_events("all")]
        while pages[-1].events:
            pages.append(server.ocean.poll_events("all", after=pages[-1].offset))
        return "".join(page.model_dump_json() for page in pages)

    def get_emails() -> str:
        parts = (part for mail in server.mail.mails for part in mail.walk())
        return "".join(f"{part.items()} {part.get_payload(decode=True)!r}" for part in parts)

    wait_until_sync(lambda: get_posts("ocean") and get_posts("land") and runs[1] in get_events(), timeout_s=90)
    wait_until_sync(lambda: all(run in get_emails() for run in runs), timeout_s=90)
    # The same reference means another webhook in each project.
    assert [[run in get_posts(project) for run in (runs[0], foreign)] for project in PROJECTS] == [[1, 0], [0, 1]]
    assert foreign not in get_events()
    server.terminal.check_output("runs", "report", runs[0], "-o", "report.html")
    with httpx.Client(headers=bearer(TOKEN), timeout=60) as http:
        visits = crawl(http, server.url, ["/", *(f"/runs/{run}" for run in runs)], runs=runs, exhaustive=runs)
    state_files = filter(Path.is_file, (server.directory / "state").rglob("*"))
    texts = {
        **{str(path): path.read_text("latin-1") for path in state_files},
        "emails": get_emails(),
        "webhooks": get_posts(""),
        "events": get_events(),
        "pages": "".join(visit.response.text for visit in visits),
        "report": (server.directory / "report.html").read_text(),
        "provenance": str(
            [server.ocean.get_provenance(run, form) for run in runs for form in ("ro-crate", "prov-json")]
        ),
        "server log": (server.directory / "server.log").read_text(),
    }
    secrets = (CANARY, TOKEN, *server.tokens.values())
    assert [name for name, text in texts.items() if any(secret in text for secret in secrets)] == []
    # The search is meaningful only if the texts around the secret have arrived.
    redacted = {name for name, text in texts.items() if "refused ***" in text}
    assert redacted > {"emails", "webhooks", "pages", "report", "provenance"}
    assert "raised ***" in texts["pages"]


@pytest.mark.parametrize("name", ["db", "of-default", "key"])
def test_job_gets_no_secret_of_another_project_or_of_a_webhook(server: SharedServer, name: str) -> None:
    server.ocean.apply({"secrets": {"db": CANARY}})
    task = run_task(server.land, {"shell": "true", "env": {"VALUE": f"secret://{name}"}})
    assert f"the secret {name!r} is not set" in task.message


def test_sources_with_the_same_name_are_independent(server: SharedServer) -> None:
    def post(project: str, signer: str) -> int:
        signature = hmac.digest((CANARY + signer).encode(), b"1", "sha256").hex()
        headers = {"X-Warrener-Signature": f"sha256={signature}"}
        return httpx.post(
            f"{server.url}/api/v1/hooks/s?project={project}", json=1, headers=headers, timeout=60
        ).status_code

    rule = {"secret": "secret://key", "map": {"announce": "sst"}}
    with pytest.raises(InvalidRequestError, match="no file projects/ocean/webhooks/db"):
        server.ocean.apply({"sources": {"s": rule | {"secret": "secret://db"}}})
    server.ocean.apply({"sources": {"s": rule}})
    assert server.land.get("sources") == []
    with pytest.raises(NotFoundError):
        server.land.ingest("s", ["1"])
    assert server.land.apply({"sources": {"s": rule}}).changes[0].outcome == "created"
    assert [post("ocean", "land"), post("default", "ocean"), post("ocean", "ocean")] == [401, 401, 202]
    server.land.delete("source/s")
    wait_until_sync(lambda: server.ocean.list_history("source/s"))
    assert server.ocean.get("dataset/sst").versions
    with pytest.raises(NotFoundError):
        server.land.get("dataset/sst")


def test_digest_gives_no_access_to_code_of_another_project(server: SharedServer, tmp_path: Path) -> None:
    (tmp_path / "model").write_text("private")
    server.ocean.upload(package := read_directory(tmp_path))
    task = {"shell": "grep private model"}
    assert run_task(server.ocean, task, code=package.code).state == "succeeded"
    assert server.land.find_missing_uploads([package.digest]) == {package.digest: 0}
    with pytest.raises(InvalidRequestError, match="has not been uploaded to the project land"):
        run_task(server.land, task, code=package.code)
    server.admin.upload(package, project="land")
    assert run_task(server.land, task, code=package.code).state == "succeeded"


@pytest.mark.parametrize("use", ["stage", "input", "glob", "sensor", "directory"])
def test_staging_root_with_placeholder_admits_only_its_project(server: SharedServer, use: str) -> None:
    root = server.directory / "data/ocean"
    task = {
        "stage": {"stage": [{"from": f"file:{root}/a.txt", "to": "a"}]},
        "input": {"shell": "true", "inputs": [f"{root}/a.txt"]},
        "glob": {"shell": "true", "for_each": f"{root}/*.txt"},
        "sensor": {"shell": "true", "awaits": {"file": f"{root}/a.txt", "done": "a.txt"}},
        "directory": {"stage": [{"from": "file:a.txt", "to": "a"}]},
    }[use]
    fields = {"directory": str(root)} if use == "directory" else {}
    assert run_task(server.ocean, task, **fields).state == "succeeded"
    assert "is outside the directories" in run_task(server.land, task, **fields).message


def test_cached_result_is_shared_only_within_its_project(server: SharedServer) -> None:
    task = {"shell": "date +%s%N > $WARRENER_OUTPUT", "cache": {"key": "k", "scope": "project"}}
    first, second, foreign = (run_task(client, task).output for client in (server.ocean, server.ocean, server.land))
    assert first == second != foreign


def test_environment_is_neither_reused_nor_readable_by_another_project(server: SharedServer) -> None:
    own, other = (
        run_task(client, {"environment": {"pip": []}}).output["path"] for client in (server.ocean, server.land)
    )
    assert own != other
    task = {"stage": [{"from": f"file:{own}/pyvenv.cfg", "to": "a"}]}
    assert [run_task(client, task).state for client in (server.ocean, server.land)] == ["succeeded", "failed"]


def test_limit_of_a_project_is_hidden_from_others_and_unusable_even_through_a_template(server: SharedServer) -> None:
    for name in ("project:ocean:db", "p*"):
        server.admin.apply({"limits": {name: 1}})
    assert [len(client.get("limits")) for client in (server.ocean, server.land)] == [2, 1]
    task, params = {"shell": "true", "limits": ["p{{ params.rest }}"]}, {"rest": "roject:ocean:db"}
    assert run_task(server.ocean, task, params=params).state == "succeeded"
    with pytest.raises(InvalidRequestError, match="belongs to another project"):
        run_task(server.land, task, params=params)
