"""Tests for `notify` in workflows, with a real scheduler engine, alert processor, SMTP server and web server."""

from __future__ import annotations

import asyncio
import json
import socket
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any

import pytest
from structlog.testing import capture_logs

from tests.support.background import run_in_background
from tests.support.gateway import TOKEN, make_settings, run_gateway, write_secret
from tests.support.mail_server import run_mail_server
from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, submit_run
from tests.support.terminal import Terminal
from tests.support.web_server import FakeResponse, WebServer
from warrener import NotificationWarning
from warrener.broker.memory import MemoryBroker
from warrener.config.settings import LOCAL_MAIL_SERVER, Settings
from warrener.core.clock import DatabaseSyncedClock, SystemClock
from warrener.core.errors import FailureCause
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import RunSubmission
from warrener.model.run_states import INTERRUPTED
from warrener.scheduling.ordering import NEVER
from warrener_services.alerts.channels import NotificationChannels, WebhookSender
from warrener_services.alerts.processor import AlertProcessor
from warrener_services.alerts.routing import load_alert_router
from warrener_services.alerts.smtp import SmtpSender
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.alerts import EmailAddressRow, NotificationRow
from warrener_services.control_plane.db.rows.run_commands import OPERATOR_CANCEL_DETAIL, NewRunCommand
from warrener_services.gateway.oidc.email_addresses import store_email_address
from warrener_services.gateway.runs import notify_checks

ADA, EVE = "ada@example.org", "eve@example.org"
SHARED = {"listen": "http://127.0.0.1:8000"}
ERROR = "ValueError: `x` <!channel> @all \x1b[2Jpassword=hunter2"


@pytest.fixture
def web() -> Iterator[WebServer]:
    with WebServer().serve() as server:
        server.pages["/canary"] = FakeResponse()
        yield server


def start_failing_run(notify: Any, **more_tasks: Any) -> tuple[SchedulerHarness, str]:
    """Return a scheduler with a run whose task `load` has failed."""
    harness, worker = SchedulerHarness(), FakeWorker("w1")
    harness.add_workers(worker)
    run = submit_run(harness, {"load": call(), **more_tasks}, notify=notify)
    dispatch = harness.last_dispatch("load")
    harness.deliver(worker.report(dispatch, AttemptOutcome.FAILED, cause=FailureCause.ERROR, message=ERROR))
    return harness, run


async def deliver(harness: SchedulerHarness, settings: Settings, ui_url: str = "") -> Sequence[NotificationRow]:
    """Start an alert processor, let it try to send everything, and return the notifications that are still pending."""
    store, broker = harness.store, MemoryBroker()
    processor = AlertProcessor(
        load_alert_router(settings), NotificationChannels(SmtpSender(settings), WebhookSender(settings, {})),
        store=store, broker=broker, clock=DatabaseSyncedClock(SystemClock(), store.now), rng=Random(), process_id="p",
        host="here", shards=harness.config.shards, trusts_recipients=settings.is_single_user, ui_url=ui_url,
    )  # fmt: skip
    async with run_in_background(processor.run()):
        await processor.flush()
    await broker.close()
    return harness.transact(lambda tx: tx.notifications.list_due(NEVER, 100))


async def test_email_counts_the_failed_items_of_a_map(tmp_path: Path) -> None:
    harness, worker = SchedulerHarness(), FakeWorker("w1")
    harness.add_workers(worker)
    submit_run(harness, {"load": call(for_each=[0, 1, 2], args={"n": "{{ item }}"})}, notify=[ADA])
    harness.advance(seconds=1)
    for item, outcome in enumerate((AttemptOutcome.SUCCEEDED, AttemptOutcome.FAILED, AttemptOutcome.FAILED)):
        cause = FailureCause.ERROR if outcome is AttemptOutcome.FAILED else None
        harness.deliver(worker.report(harness.last_dispatch(f"load[{item}]"), outcome, cause=cause))
    async with run_mail_server() as mail:
        await deliver(harness, make_settings(tmp_path, mail_servers=(f"plain://127.0.0.1:{mail.port}",)))
    assert "has failed; 2 of 3 tasks failed." in mail.mails[0].get_body("plain").get_content()


async def test_failure_is_sent_to_address_and_secret_webhook_and_retried(tmp_path: Path, web: WebServer) -> None:
    harness, run = start_failing_run([ADA, "secret://chat"])
    web.pages["/canary"].status = 503
    async with run_mail_server() as mail:
        settings = make_settings(tmp_path, mail_servers=(f"plain://127.0.0.1:{mail.port}",), secrets=tmp_path)
        write_secret(tmp_path / "webhooks/chat", web.url("/canary"))
        with capture_logs() as logs:
            (pending,) = await deliver(harness, settings)
            web.pages["/canary"].status = 200
            assert await deliver(harness, settings) == []
    assert "503" in pending.outcome
    assert "canary" not in f"{logs} {pending} {pending.webhook}"
    assert mail.recipients == [ADA]
    text = mail.mails[0].get_body("plain").get_content()
    assert all(part in text for part in ("load", "ValueError", f"warrener ui {run}"))
    assert "://" not in text
    first, second = (json.loads(body) for _, body in web.posts)
    assert first["id"] == second["id"]
    (alert,) = second["alerts"]
    assert (alert["run"], alert["workflow"], alert["failed_task"]) == (run, "w", "load")
    assert alert["error"] == "ValueError: `x` <!channel> @all password=***"
    assert all(part in second["text"] for part in (run, "`load`", "ValueError"))
    assert not any(part in second["text"] for part in ("<!", "@all", "`x`", "hunter2", "\x1b"))


@pytest.mark.slow
async def test_alerts_and_notifications_name_workflow_and_parameters_and_link_to_task(
    tmp_path: Path, web: WebServer
) -> None:
    params = {"day": "<b>@all", "db_password": "open sesame", "source": "https://files.example.org/a?sig=hunter2"}
    declared = {name: {"type": "string"} for name in params}
    harness, worker = SchedulerHarness(), FakeWorker("w1")
    harness.add_workers(worker)
    run = submit_run(harness, {"load": call()}, {"params": params}, notify=[ADA, web.url("/canary")], params=declared)
    dispatch = harness.last_dispatch("load")
    harness.deliver(worker.report(dispatch, AttemptOutcome.FAILED, cause=FailureCause.ERROR, message=ERROR))
    async with run_mail_server() as mail:
        settings = make_settings(tmp_path, mail_servers=(f"plain://127.0.0.1:{mail.port}",), mail_to=(EVE,))
        assert await deliver(harness, settings, "https://example.org/warrener") == []
    url = f"https://example.org/warrener/runs/{run}/tasks/load"
    assert sorted(str(message["Subject"]) for message in mail.mails) == [
        f"[warrener] Run failed: w {run}",
        f"[warrener] Task failed: {run}/load of w",
    ]
    for message in mail.mails:
        text, html = (message.get_body(kind).get_content() for kind in ("plain", "html"))
        lines = [" ".join(line.split()) for line in text.splitlines()]
        summary = "day=<b>@all, db_password=***, source=https://files.example.org/a?***"
        assert {"Workflow w", f"Parameters {summary}", "Failed task load", f"Page {url}"} <= set(lines)
        assert ("ValueError" in text, f'<a href="{url}">' in html, "<b>" in html) == (True, True, False)
    ((_, body),) = web.posts
    payload = json.loads(body)
    assert (payload["alerts"][0]["url"], payload["alerts"][0]["params"]["db_password"]) == (url, "***")
    assert (url in payload["text"], "day=" in payload["text"], "@all" in payload["text"]) == (True, True, False)


@pytest.mark.slow
async def test_shared_server_notifies_only_registered_addresses_and_allowed_hosts(
    tmp_path: Path, web: WebServer
) -> None:
    harness, _ = start_failing_run([ADA, EVE, "owner", web.url("/canary")])
    harness.transact(lambda tx: tx.email_addresses.put(EmailAddressRow("me", ADA)))
    async with run_mail_server() as mail:
        settings = make_settings(tmp_path, mail_servers=(f"plain://127.0.0.1:{mail.port}",), **SHARED)
        (pending,) = await deliver(harness, settings)
    assert (mail.recipients, web.posts) == ([ADA], [])
    assert "WARRENER_STAGE_HOSTS" in pending.outcome


@pytest.mark.parametrize(
    ("owner", "recipient", "subject"),
    [("me", ADA, "2 tasks failed"), ("other", EVE, "Owner without an email address: me")],
)
async def test_failed_tasks_go_to_their_owner_and_administrators_only_learn_of_a_missing_address(
    tmp_path: Path, owner: str, recipient: str, subject: str
) -> None:
    harness = SchedulerHarness()
    worker = FakeWorker("w1")
    harness.add_workers(worker)
    harness.transact(lambda tx: tx.email_addresses.put(EmailAddressRow(owner, ADA)))
    for key in ("a", "b"):
        harness.submit({"load": call()}, RunSubmission(key=key))
        harness.deliver(worker.report(harness.last_dispatch("load"), AttemptOutcome.FAILED, cause=FailureCause.ERROR))
    async with run_mail_server() as mail:
        settings = make_settings(tmp_path, mail_servers=(f"plain://127.0.0.1:{mail.port}",), mail_to=(EVE,), **SHARED)
        assert await deliver(harness, settings) == []

    assert mail.recipients == [recipient]
    assert mail.mails[0]["Subject"] == f"[warrener] {subject}"


async def test_alert_about_a_missing_address_names_the_command_and_is_resolved_by_an_address(tmp_path: Path) -> None:
    harness = SchedulerHarness()
    worker = FakeWorker("w1")
    harness.add_workers(worker)
    harness.submit({"load": call()})
    harness.deliver(worker.report(harness.last_dispatch("load"), AttemptOutcome.FAILED, cause=FailureCause.ERROR))
    async with run_mail_server() as mail:
        settings = make_settings(tmp_path, mail_servers=(f"plain://127.0.0.1:{mail.port}",), mail_to=(EVE,), **SHARED)
        await deliver(harness, settings)
        harness.transact(lambda tx: store_email_address(tx, "me", ADA, harness.now))
        await deliver(harness, settings)

    raised, resolved = mail.mails
    assert "warrener admin emails set ADDRESS --owner me" in raised.get_body("plain").get_content()
    assert resolved["Subject"] == "[warrener] Owner without an email address: me (resolved)"


async def test_webhook_connects_to_the_checked_address_and_follows_no_redirect(tmp_path: Path, web: WebServer) -> None:
    answers = [["127.0.0.1"], ["127.0.0.2"]]

    async def resolve(host: str, port: int) -> list[str]:
        return answers.pop(0)

    web.pages["/moved"] = FakeResponse(status=307, headers={"Location": web.url("/canary")})
    sender = WebhookSender(make_settings(tmp_path, stage_hosts=("localhost",), **SHARED), {}, resolve)
    moved = await sender.post_for_workflow(web.url("/moved", "localhost"), "default", {})
    assert (moved.status, [path for path, _ in web.posts], len(answers)) == ("rejected", ["/moved"], 1)
    private = await sender.post_for_workflow("https://hooks.example.org/canary", "default", {})
    assert (private.status, "no public address" in private.detail) == ("rejected", True)


@pytest.mark.parametrize(("reason", "posts"), [(INTERRUPTED, 0), ("it is wrong", 1)])
async def test_interrupted_run_is_not_reported(tmp_path: Path, web: WebServer, reason: str, posts: int) -> None:
    harness, run = start_failing_run(web.url("/canary"), unstarted=call("other.f"))
    cancel = NewRunCommand(run, "cancel", harness.now, reason, OPERATOR_CANCEL_DETAIL)
    harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[cancel]))))
    harness.advance(seconds=2)
    assert harness.get_run(run).state == "failed"
    assert await deliver(harness, make_settings(tmp_path)) == []
    assert len(web.posts) == posts


def find_closed_port() -> int:
    with closing(socket.create_server(("127.0.0.1", 0))) as listener:
        return listener.getsockname()[1]


@pytest.mark.slow
async def test_client_warns_of_recipients_that_cannot_be_reached(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def build(notify: Any) -> dict[str, Any]:
        return {"workflow": "w", "notify": notify, "tasks": {"t": {"shell": "true"}}}

    monkeypatch.setattr(notify_checks, "LOCAL_MAIL_SERVER", f"plain://127.0.0.1:{find_closed_port()}")
    async with run_gateway(make_settings(tmp_path, mail_servers=(LOCAL_MAIL_SERVER,))) as client:
        await client.deploy(build("http://127.0.0.1:1/canary"))
        with pytest.warns(NotificationWarning, match="runs no mail server") as caught:
            changes = (await client.deploy(build([ADA, "http://127.0.0.1:1/canary2"]))).changes
        assert (caught[0].filename, "canary" in str(changes)) == (__file__, False)
        with pytest.warns(NotificationWarning, match="the secret 'chat'"):
            await client.submit(build("secret://chat"))
    shared = make_settings(tmp_path, listen=f"http://127.0.0.1:{find_closed_port()}", token=TOKEN)
    async with run_gateway(shared) as client:
        with pytest.warns(NotificationWarning) as caught:
            await client.submit(build([ADA, "http://127.0.0.1:1/canary", "secret://chat"]))
    unregistered, private = (str(warning.message) for warning in caught)
    assert ("until it is registered" in unregistered, "no public" in private, "canary" in private) == (
        True,
        True,
        False,
    )


@pytest.mark.slow
async def test_embedded_server_notifies_before_it_stops(tmp_path: Path, web: WebServer) -> None:
    notify = [ADA, web.url("/canary"), f"http://127.0.0.1:{find_closed_port()}/canary"]
    workflow = {"workflow": "w", "notify": notify, "tasks": {"t": {"shell": "echo no such file >&2; exit 3"}}}
    (tmp_path / "w.yaml").write_text(json.dumps(workflow))
    async with run_mail_server() as mail:
        terminal = Terminal.create(tmp_path, WARRENER_MAIL_SERVERS=f"plain://127.0.0.1:{mail.port}")
        done = await asyncio.to_thread(terminal.run, "run", "w.yaml")
    assert (done.returncode, mail.recipients) == (1, [ADA]), done.stderr
    assert [json.loads(body)["alerts"][0]["error"] for _, body in web.posts] == ["no such file (exit code 3)"]
    assert done.stderr.count("warning: a notification was not delivered") == 1, done.stderr
    # Without a mail server in the settings, a short run ends before the alert processor has started.
    terminal = Terminal.create(tmp_path, WARRENER_STATE=str(tmp_path / "other"), WARRENER_IDLE_TIMEOUT="1h")
    done = await asyncio.to_thread(terminal.run, "run", "w.yaml")
    assert "Stopped" in await asyncio.to_thread(terminal.check_output, "down")
    assert (len(web.posts), done.stderr.count("warning: a notification was not delivered")) == (2, 1), done.stderr
    assert "canary" not in done.stdout + done.stderr + (tmp_path / "state/server.log").read_text()
    listed = await asyncio.to_thread(terminal.check_output, "runs", "--failed", "--since", "1h")
    assert "no such file (exit code 3)" in listed
