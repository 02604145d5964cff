"""End-to-end tests of data sets, events, sensors, callbacks, subscriptions and the result cache."""

from __future__ import annotations

import hmac
import re
import socket
import sys
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any, ClassVar

import httpx
import pytest

from tests.support.gateway import write_secret
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync
from warrener import Client, InvalidRequestError

pytestmark = pytest.mark.slow

TOKEN, SECRET = "0123456789abcdefghijklmnopqrstuvwxyz", b"between us"
DOCS = Path(__file__).parents[3] / "docs"


class ScriptedHttpHandler(BaseHTTPRequestHandler):
    """Responds to each path with its scripted status codes in turn, and then with 200."""

    statuses: ClassVar = {"/ready": [404, 503]}

    def do_GET(self) -> None:
        self.send_response((self.statuses[self.path] or [200]).pop(0))
        self.end_headers()


def sign(body: bytes) -> str:
    return f"sha256={hmac.digest(SECRET, body, 'sha256').hex()}"


@pytest.fixture(scope="module")
def external_server() -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), ScriptedHttpHandler) as server:
        Thread(target=server.serve_forever).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture(scope="module")
def address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as free:
        return f"http://127.0.0.1:{free.getsockname()[1]}"


@pytest.fixture(scope="module")
def terminal(tmp_path_factory: pytest.TempPathFactory, external_server: str, address: str) -> Iterator[Terminal]:
    directory, secrets = map(tmp_path_factory.mktemp, ("data", "secrets"))
    write_secret(secrets / "webhooks/s", SECRET.decode())
    settings = {
        "LISTEN": address,
        "TOKEN": TOKEN,
        "SECRETS": secrets,
        "STAGE_HOSTS": external_server,
        "STAGE_ROOTS": directory,
    }
    terminal = Terminal.create(directory, **{f"WARRENER_{name}": str(value) for name, value in settings.items()})
    for n, text in enumerate(re.findall(r"```yaml\n(.*?)```", (DOCS / "reference/data.md").read_text(), re.DOTALL)):
        (directory / f"data{n}.yaml").write_text(text)
    with terminal.run_up():
        yield terminal


@pytest.fixture
def client(terminal: Terminal, address: str) -> Iterator[Client]:
    with Client(address, token=TOKEN) as client:
        yield client


def run_tasks(client: Client, **tasks: Any) -> dict[str, Any]:
    run = client.submit({"workflow": "w", "tasks": tasks}).id
    client.get_run(run).wait()
    return {name: client.get_task(run, name) for name in tasks}


def test_data_and_events_documentation_examples_work(terminal: Terminal, client: Client) -> None:
    assert "Announcements of sst/* start it." in terminal.check_output("deploy", "data0.yaml", "data1.yaml")
    client.submit(terminal.directory / "data0.yaml")
    wait_until_sync(lambda: client.get("dataset/maps").versions)
    assert "← sst/2026-03-01 v1  by fetch" in terminal.check_output("data", "show", "maps", "--upstream")
    terminal.check_output("admin", "apply", "data2.yaml")
    terminal.check_output("events", "ingest", "granules", '{"id": 7, "size": 12, "day": "2026-03-01"}', "no JSON")
    wait_until_sync(lambda: client.list_history("source/granules"))
    assert "the event is not valid JSON" in terminal.check_output("events", "history", "source/granules")


def test_signed_webhook_is_ingested_once_and_delivered_in_order(client: Client, address: str) -> None:
    rule = {"map": {"announce": "hooked/{{ event }}"}}
    client.apply({"sources": {"signed": {**rule, "secret": "secret://s"}, "closed": rule}})
    client.apply({"subscriptions": {"out": {"topics": ["data"], "datasets": ["hooked"]}}})
    with httpx.Client(
        base_url=f"{address}/api/v1", headers={"Content-Type": "application/json"}, timeout=60
    ) as anonymous_client:
        for path, body, of, status in [
            ("hooks/signed", b"1", b"1", 202), ("hooks/signed", b"1", b"1", 202), ("hooks/signed", b"3", b"1", 401),
            ("hooks/closed", b"3", b"3", 401), ("sources/signed/events", b"3", b"3", 401),
            ("hooks/signed", b"2", b"2", 202),
        ]:  # fmt: skip
            assert (
                anonymous_client.post(path, content=body, headers={"X-Warrener-Signature": sign(of)}).status_code
                == status
            )
        events = wait_until_sync(lambda: client.poll_events("out").events, lambda found: len(found) >= 2)
        assert [event["partition"] for event in events] == ["1", "2"]
        headers = {"Authorization": f"Bearer {TOKEN}", "Last-Event-ID": str(events[0]["offset"])}
        with anonymous_client.stream("GET", "subscriptions/out/stream", headers=headers) as stream:
            assert next(stream.iter_lines()) == f"id: {events[1]['offset']}"


def test_sensors_wait_and_reject_forbidden_paths_and_urls(
    terminal: Terminal, client: Client, external_server: str, address: str
) -> None:
    awaits = [
        {"file": f"{terminal.directory}/in", "done": "_SUCCESS", "every": 1},
        {"http": f"http://{external_server}/ready", "every": 1},
    ]
    tasks = run_tasks(
        client,
        makes={"shell": f"cd {terminal.directory}; mkdir in; sleep 1; echo ab > in/f; touch in/_SUCCESS"},
        waits={"awaits": awaits, "argv": ["test", "{{ awaited[0].size_bytes }}", "=", "3"]},
        file={"awaits": {"file": "/etc/passwd"}, "argv": ["true"]},
        http={"awaits": {"http": f"{address}/health"}, "argv": ["true"]},
    )
    assert (tasks["waits"].state, tasks["file"].cause, tasks["http"].cause) == ("succeeded", "rejected", "rejected")
    assert ScriptedHttpHandler.statuses["/ready"] == []


def test_deferred_job_is_completed_by_callback_with_its_token(client: Client, address: str, tmp_path: Path) -> None:
    job = {"shell": f"{sys.executable} -m warrener tasks defer > {tmp_path}/token"}
    run = client.submit({"workflow": "w", "tasks": {"a": {"defer": True, **job}}}).id
    wait_until_sync(lambda: client.get_task(run, "a").state == "deferred", ignore=InvalidRequestError)
    httpx.post(
        f"{address}/api/v1/callbacks/{(tmp_path / 'token').read_text().strip()}", json={"output": 7}, timeout=60
    ).raise_for_status()
    wait_until_sync(lambda: client.get_task(run, "a").output == 7)


def test_cached_job_runs_as_first_attempt_and_its_log_serves_later_hits(client: Client, tmp_path: Path) -> None:
    (tmp_path / "in").touch()
    job = {"shell": "env | grep _ATTEMPT= | tee out", "inputs": ["in"], "outputs": ["out"]}
    workflow = {"workflow": "logged", "directory": str(tmp_path), "tasks": {"a": job}}
    runs = []
    for _ in range(2):
        runs.append(client.submit(workflow, project="logged"))  # Another test checks the default statistics.
        runs[-1].wait()
    pages = [client.get_log_page(run.id, "a") for run in runs]
    assert [(page.attempt, page.cached_from) for page in pages] == [(1, None), (1, runs[0].id)]
    assert [page.chunks[0].text for page in pages] == ["WARRENER_ATTEMPT=1\n"] * 2


def test_cached_output_survives_an_overwrite(terminal: Terminal, client: Client, tmp_path: Path) -> None:
    for text, then in (("a", ""), ("a", ""), ("b", "&& echo spoilt > out"), ("b", "")):
        tasks = run_tasks(
            client,
            makes={"shell": f"echo {text} > in"},
            copies={
                "needs": ["makes"],
                "cache": True,
                "shell": f"tee out < in >> {tmp_path}/log",
                "inputs": ["in"],
                "outputs": ["out"],
            },
            uses={"needs": ["copies"], "shell": f"cmp in out {then}"},
        )
        assert tasks["uses"].state == "succeeded", tasks
    assert (tmp_path / "log").read_text().split() == ["a", "b"]
    assert terminal.check_output("data", "cache").count("/copies") == 2
