"""`https:` URLs in the inputs of jobs, with a real TLS server whose requests are counted."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.mail_server import CertificateAuthority
from tests.support.terminal import Terminal
from tests.support.web_server import FakeResponse, WebServer
from warrener.config.settings import Settings
from warrener.files.transfers.base import TransferOwner
from warrener.files.transfers.registry import TransferRegistry
from warrener.files.workspace import open_store
from warrener.fs.site_layout import SiteLayout
from warrener_services.job_submission.inputs.web_inputs import WebFiles

pytestmark = pytest.mark.slow

OLD_DATE = "Mon, 01 Jan 2024 00:00:00 GMT"


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[WebServer, Terminal]]:
    directory = tmp_path_factory.mktemp("web")
    authority = CertificateAuthority(directory)
    with WebServer(authority.make_server_context("127.0.0.1", "localhost")).serve() as web:
        terminal = Terminal.create(directory, SSL_CERT_FILE=str(authority.file), WARRENER_STAGE_HOSTS="127.0.0.1")
        with terminal.run_up("--slots", "4"):
            yield web, terminal


@pytest.fixture
def web(servers: tuple[WebServer, Terminal]) -> WebServer:
    servers[0].requests.clear()
    servers[0].ranges.clear()
    return servers[0]


@pytest.fixture
def terminal(servers: tuple[WebServer, Terminal], tmp_path: Path) -> Terminal:
    return replace(servers[1], directory=tmp_path)


def write_workflow(terminal: Terminal, tasks: dict[str, object], **fields: object) -> None:
    name = terminal.directory.name.lower().replace("_", "-")
    workflow = {"workflow": name, "tasks": tasks, "publish": ["*.out"], **fields}
    (terminal.directory / "w.yaml").write_text(json.dumps(workflow))


def copy(url: str, output: str = "a.out") -> dict[str, object]:
    return {"inputs": [url], "outputs": [output], "shell": "cat {{ inputs }} > {{ outputs }}"}


def read_results(terminal: Terminal) -> dict[str, str]:
    return {path.stem: path.read_text() for path in terminal.directory.glob("results/*.out")}


def run_and_list_requests(terminal: Terminal, web: WebServer, *options: str) -> list[str]:
    web.requests.clear()
    terminal.check_output("run", "w.yaml", *options)
    return [" ".join(request) for request in web.requests]


@pytest.mark.parametrize("header", ["ETag", "Last-Modified"])
def test_file_is_downloaded_once_for_all_jobs_and_again_only_when_it_changes(terminal, web, header: str) -> None:
    first, second = {"ETag": ('"1"', '"2"'), "Last-Modified": (OLD_DATE, OLD_DATE.replace(":00 ", ":01 "))}[header]
    path = f"/{header}.txt"
    web.pages[path] = FakeResponse(b"one", headers={header: first})
    url = web.url(path, scheme="https")
    (terminal.directory / "s.csv").write_text("sample,url\n" + "".join(f"{name},{url}\n" for name in "abcdef"))
    write_workflow(terminal, {"copy": {"for_each": {"table": "s.csv"}, **copy("{{ url }}", "{{ sample }}.out")}})
    assert "6 to run" in terminal.check_output("run", "w.yaml", "-n")
    assert ("GET", path) not in web.requests
    assert run_and_list_requests(terminal, web) == [f"HEAD {path}", f"GET {path}"]
    assert read_results(terminal) == dict.fromkeys("abcdef", "one")
    web.requests.clear()
    assert "0 to run, 6 cached" in terminal.check_output("run", "w.yaml", "-n")
    assert web.requests == [("HEAD", path)]
    assert run_and_list_requests(terminal, web) == [f"HEAD {path}"]
    web.pages[path] = FakeResponse(b"two", headers={header: second})
    assert f"{url} changed" in terminal.check_output("run", "w.yaml", "-n")
    assert run_and_list_requests(terminal, web) == [f"HEAD {path}", f"GET {path}"]
    assert read_results(terminal) == dict.fromkeys("abcdef", "two")


def test_content_decides_if_the_server_names_no_version(terminal, web) -> None:
    web.pages["/plain"] = FakeResponse(b"one")
    log = terminal.directory / "started"
    task = copy(web.url("/plain", scheme="https")) | {"shell": f"cat {{{{ inputs }}}} > a.out; echo >> {log}"}
    write_workflow(terminal, {"a": task})
    for _ in range(2):
        assert run_and_list_requests(terminal, web) == ["HEAD /plain", "GET /plain"]
    assert log.read_text() == "\n"
    web.pages["/plain"] = FakeResponse(b"two")
    terminal.check_output("run", "w.yaml")
    assert read_results(terminal) == {"a": "two"}


def test_run_keeps_the_version_that_it_has_seen_first(terminal, web) -> None:
    web.pages["/changing"] = FakeResponse(b"one", then=FakeResponse(b"two"))
    url = web.url("/changing", scheme="https")
    write_workflow(terminal, {"a": copy(url), "b": copy(url, "b.out") | {"needs": ["a"]}})
    terminal.check_output("run", "w.yaml")
    assert read_results(terminal) == {"a": "one", "b": "one"}


def test_run_fails_if_its_version_is_lost_and_the_file_has_changed(terminal, web, servers) -> None:
    web.pages["/lost"] = FakeResponse(b"lost one", then=FakeResponse(b"lost two"))
    url = web.url("/lost", scheme="https")
    delete = f"grep -rlx 'lost one' {servers[1].directory}/state --include '[0-9a-f]*' | xargs rm -f; touch a.out"
    write_workflow(terminal, {"a": copy(url) | {"shell": delete}, "b": copy(url, "b.out") | {"needs": ["a"]}})
    result = terminal.run("run", "w.yaml")
    assert "has changed since this run first used it" in " ".join((result.stdout + result.stderr).split())


def test_file_parameter_with_a_query_follows_redirects_to_a_server_that_rejects_head(terminal, web) -> None:
    web.pages["/reads.fq?download=1"] = FakeResponse(status=302, headers={"Location": "/signed"})
    web.pages["/signed"] = FakeResponse(b"reads", headers={"ETag": '"1"'}, head_status=403)
    task = copy("{{ params.reads }}") | {"shell": "(basename {{ inputs }}; cat {{ inputs }}) > a.out"}
    write_workflow(terminal, {"a": task}, params={"reads": {"type": "file"}})
    option = f"--param=reads={web.url('/reads.fq?download=1', scheme='https')}"
    terminal.check_output("run", "w.yaml", option)
    assert read_results(terminal) == {"a": "reads.fq\nreads"}
    web.pages["/signed"].stalls = True  # Reading the body would now take long.
    assert "0 to run, 1 cached" in terminal.check_output("run", "w.yaml", "-n", option)


def test_interrupted_download_continues(terminal, web) -> None:
    headers = {"ETag": '"1"'}
    rest = FakeResponse(b"def", 206, headers | {"Content-Range": "bytes 3-5/6"})
    web.pages["/cut"] = FakeResponse(b"abcdef", headers=headers, sent_bytes=3, then=rest)
    write_workflow(terminal, {"a": copy(web.url("/cut", scheme="https"))})
    terminal.check_output("run", "w.yaml")
    assert read_results(terminal) == {"a": "abcdef"}
    assert web.ranges == ["", "bytes=3-"]


@pytest.mark.parametrize(
    ("path", "host", "message"),
    [
        ("/absent", "127.0.0.1", "the server answered HTTP 404"),
        ("/private", "localhost", "which is not public"),
        ("/to-private", "127.0.0.1", "which is not public"),
    ],
)
def test_missing_or_forbidden_file_is_named(terminal, web, path, host, message) -> None:
    web.pages["/private"] = FakeResponse(b"secret")
    web.pages["/to-private"] = FakeResponse(status=302, headers={"Location": web.url("/private", "localhost", "https")})
    write_workflow(terminal, {"a": copy(web.url(path, host, "https"))})
    result = terminal.run("run", "w.yaml")
    assert message in " ".join((result.stdout + result.stderr).split())
    assert "/private" not in [requested for _, requested in web.requests]


def test_cached_result_is_not_used_once_its_file_is_gone(terminal, web) -> None:
    web.pages["/gone"] = FakeResponse(b"one", headers={"ETag": '"1"'})
    write_workflow(terminal, {"a": copy(web.url("/gone", scheme="https"))})
    terminal.check_output("run", "w.yaml")
    del web.pages["/gone"]
    for options in (["-n"], []):
        result = terminal.run("run", "w.yaml", *options)
        assert "HTTP 404" in " ".join((result.stdout + result.stderr).split())


def test_python_task_gets_the_path_of_the_download(terminal, web) -> None:
    web.pages["/table.csv"] = FakeResponse(b"table", headers={"ETag": '"1"'})
    url = web.url("/table.csv", scheme="https")
    (terminal.directory / "flow.py").write_text(
        "from pathlib import Path\nfrom warrener import task, workflow\n"
        "@task(inputs='{url}', workdir='private')\ndef read(url):\n    return Path(url).read_text() + '!'\n"
        f"@workflow\ndef main():\n    return read({url!r})\n"
    )
    assert "table!" in terminal.check_output("run", "flow.py")


async def test_workers_that_share_a_store_download_a_file_once(tmp_path: Path) -> None:
    store = open_store(SiteLayout("site", tmp_path), "default")
    registry = TransferRegistry(Settings(stage_hosts="127.0.0.1"))
    workers = {name: WebFiles(registry.get_for_url, asyncio.Semaphore(1)) for name in "abc"}
    with WebServer().serve() as web:
        web.pages["/shared"] = FakeResponse(b"one")
        url = web.url("/shared")
        await asyncio.gather(*(files.fetch(url, store, "run", TransferOwner(name)) for name, files in workers.items()))
    await registry.close()
    assert web.requests.count(("GET", "/shared")) == 1


def test_size_of_the_inputs_includes_a_download_without_repeating_it(terminal, web) -> None:
    web.pages["/sized"] = FakeResponse(b"x" * 3 * 1024**2)
    task = copy(web.url("/sized", scheme="https")) | {"shell": "echo {{ resources.memory }} > {{ outputs }}"}
    write_workflow(terminal, {"a": task | {"resources": {"memory": "{{ 100 + inputs.size_mib }}MiB"}}})
    assert run_and_list_requests(terminal, web) == ["HEAD /sized", "GET /sized"]
    assert read_results(terminal) == {"a": "103M\n"}
