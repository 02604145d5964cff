"""Start applications as hostile launchers and portal users, on a real installation with a real mail server."""

from __future__ import annotations

import asyncio
import csv
import hashlib
import io
import json
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote

import httpx
import pytest
import pytest_asyncio
from hypothesis import HealthCheck, Phase, example, given, settings
from hypothesis import strategies as st

from tests.support import sampling
from tests.support.mail_server import MailServer, run_mail_server
from tests.support.users import bearer, create_user
from tests.support.waiting import wait_until
from tests.support.web_ui import UiServer, start_ui_server
from warrener.core.errors import InvalidWorkflowError
from warrener.files.manifest import LAUNCH_FILES_DIR
from warrener.model.users import USER_HEADER
from warrener.workflows.loader import load_workflow
from warrener.workflows.planning.plan import RunAttributes
from warrener_services.control_plane.db.store import open_store
from warrener_services.gossip.__main__ import run as run_gossip

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

PRIVATE = "plugh"
"""Marks the server's files, the deployment's files, the secret and the unexposed parameter."""
SHEET = """
workflow: sheet
description: Joins the files that a sheet names.
application: {title: Join files, params: [sheet, title, genome], attachments: Files that the sheet names}
params:
  sheet: {type: file}
  title: plain
  genome: {choices: [small, large], default: small}
  genomes: {default: {small: refs/small.fa, large: refs/large.fa}}
  hidden: plugh-parameter
publish: [out/]
tasks:
  copy:
    for_each: {table: "{{ params.sheet }}"}
    inputs: ["{{ file }}", "{{ params.genomes[params.genome] }}"]
    outputs: "out/{{ sample }}.txt"
    env: {TOKEN: secret://token}
    shell: test -f private.txt; mkdir -p "$(dirname {{ outputs }})"; cat {{ inputs }} > {{ outputs }}
  undeclared:
    for_each: {table: "{{ params.sheet }}"}
    outputs: "out/{{ sample }}.sorted"
    shell: |
      mkdir -p "$(dirname {{ outputs }})"
      sort {{ folder }}/{{ note }} {{ note }} > {{ outputs }} < /dev/null || true
  title:
    outputs: [out/title, intermediate]
    shell: |
      mkdir -p out; echo {{ params.hidden }} > intermediate
      printf '%s' {{ params.title }} > out/title
      cat {{ params.title }} >> out/title < /dev/null || true
"""
CACHED = """
workflow: cached
application: {title: Cached, params: [text, code]}
params: {text: {type: string}, code: 0}
publish: out.txt
tasks:
  work:
    cache: {key: same, scope: project}
    env: {TEXT: "{{ params.text }}"}
    outputs: out.txt
    shell: echo "$TEXT" > out.txt; printf 'plugh in the log\\nthe text is too dull\\n' >&2; exit {{ params.code }}
"""
PYTHON = """
from pathlib import Path
from warrener import task, workflow

@task(outputs="out.txt")
def copy(source: Path, label: str) -> None:
    if label == "wrong":
        raise ValueError("the column `dose` is empty")
    Path("out.txt").write_text(label + source.read_text())

@workflow(application={"title": "Python", "params": ["sheet", "label"], "attachments": "Files"}, publish="out.txt")
def python(sheet: Path, label: str = "") -> None:
    copy(sheet.parent / Path(sheet.read_text()).name, label)
"""


@dataclass
class Gateway:
    """An installation that offers the applications. `callers` has the headers of each."""

    server: UiServer
    http: httpx.AsyncClient
    mail: MailServer
    callers: dict[str, dict[str, str]]
    directory: Path

    async def send(self, caller: str, request: str, body: Any = None) -> httpx.Response:
        method, path = request.split(" ", 1)
        return await self.http.request(method, f"/api/v1{path}", json=body, headers=self.callers[caller])

    async def upload(self, caller: str, name: str, text: str) -> dict[str, Any]:
        content = text.encode()
        file = {"digest": hashlib.sha256(content).hexdigest(), "size_bytes": len(content)}
        url = f"/api/v1/uploads/contents/{file['digest']}"
        (await self.http.put(url, content=content, headers=self.callers[caller])).raise_for_status()
        return file | {"name": name}

    async def run(self, caller: str, application: str, body: Mapping[str, Any]) -> dict[str, Any]:
        """Return a finished run with the `contents` of its results, or else the `problems` of its request."""
        started = (await self.send(caller, f"POST /applications/{application}/runs", body)).json()
        if "id" not in started:
            return {"state": "rejected", "contents": {}, **started}
        assert (await self.send("admin", "POST /runs/results", {"runs": [started["id"]], "wait": 60})).json()
        run: dict[str, Any] = (await self.send(caller, f"GET /application-runs/{started['id']}")).json()
        run["contents"] = {}
        for path in (file["path"] for file in run["results"]):
            run["contents"][path] = (await self.send(caller, f"GET /runs/{run['id']}/files/{quote(path)}")).text
        return run

    async def run_sheet(self, cells: Mapping[str, str], **params: str) -> dict[str, Any]:
        row = {"sample": "a", "file": "mine.txt", "folder": "none", "note": "none", **cells}
        text = io.StringIO()
        csv.writer(text).writerows([row, row.values()])
        body = {
            "params": params,
            "param_files": {"sheet": await self.upload("eve", "sheet.csv", text.getvalue())},
            "attachments": [await self.upload("eve", name, "mine\n") for name in ("mine.txt", "json.py")],
        }
        return await self.run("eve", "sheet", body)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def gateway(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Gateway]:
    base = tmp_path_factory.mktemp("applications")
    files = {
        "server.txt": PRIVATE,
        "app/private.txt": PRIVATE,
        "app/refs/small.fa": "small\n",
        "app/refs/large.fa": "large\n",
        "app/sheet.yaml": SHEET,
        "app/cached.yaml": CACHED,
        "app/offered_flow.py": PYTHON,
    }
    for name, text in files.items():
        (base / name).parent.mkdir(parents=True, exist_ok=True)
        (base / name).write_text(text)
    async with (
        run_mail_server() as mail,
        start_ui_server(base / "state", alert_window="1d", mail_servers=(f"plain://127.0.0.1:{mail.port}",)) as server,
        open_store(server.settings.store_url) as store,
        httpx.AsyncClient(base_url=server.url, timeout=120, trust_env=False) as http,
    ):
        callers = {name: bearer(await create_user(store, name, {"lab": "launcher"})) for name in ("eve", "ada")}
        callers["admin"] = bearer(await create_user(store, "root", {"lab": "maintainer"}, is_admin=True))
        portal = bearer(await create_user(store, "portal", {"lab": "launcher"}, is_service_account=True))
        callers |= {f"portal {name}": portal | {USER_HEADER: name} for name in ("ada", "bob", "", "../x")}
        callers["eve as ada"] = callers["eve"] | {USER_HEADER: "ada"}
        gateway = Gateway(server, http, mail, callers, base)
        (await gateway.send("admin", "PUT /secrets/token", {"value": f"{PRIVATE}-secret"})).raise_for_status()
        for name in ("sheet.yaml", "cached.yaml", "offered_flow.py"):
            await server.client.deploy(base / "app" / name, project="lab", owner="root")
        alerts = asyncio.create_task(run_gossip(server.settings, ui_url=server.url))
        try:
            yield gateway
        finally:
            alerts.cancel()
            await asyncio.gather(alerts, return_exceptions=True)


async def test_sheet_names_the_files_that_come_with_it(gateway: Gateway) -> None:
    run = await gateway.run_sheet({"file": "/home/eve/mine.txt"}, title="it's $HOME {{ 1 }}", genome="large")
    assert (run["error"], run["owner"], run["params"]["sheet"]) == ("", "eve", "sheet.csv")
    assert [*run["params"]] == ["sheet", "title", "genome"]
    assert run["contents"] == {"out/a.txt": "mine\nlarge\n", "out/a.sorted": "", "out/title": "it's $HOME {{ 1 }}"}
    for path in ("intermediate", "out/../intermediate", "intermediate?exception_of=title"):
        response = await gateway.send("eve", f"GET /runs/{run['id']}/files/{path.replace('..', '%2E%2E')}")
        assert response.status_code in (404, 422), path
    assert (await gateway.send("admin", f"GET /runs/{run['id']}/files/intermediate")).text == "plugh-parameter\n"


@pytest.mark.parametrize(
    ("cells", "reason"),
    [
        ({"file": "SERVER/server.txt"}, "absolute path"),
        ({"file": "https://example.org/data"}, "URL"),
        ({"file": "private.txt"}, "uses itself"),
        ({"note": "intermediate"}, "uses itself"),
        ({"note": "priv*"}, "uses itself"),
        ({"folder": "", "note": "etc/passwd"}, "absolute path"),
        ({"note": "--files0-from=x"}, "option"),
        ({"note": "a/../../b"}, "parent directory"),
    ],
)
async def test_cell_cannot_leave_the_upload(gateway: Gateway, cells: dict[str, str], reason: str) -> None:
    run = await gateway.run_sheet(
        {name: cell.replace("SERVER", str(gateway.directory)) for name, cell in cells.items()}
    )
    assert (run["state"], run["contents"]) == ("failed", {})
    assert reason in run["error"]


_FRAGMENTS = (
    "SERVER/server.txt", "SERVER/app/private.txt", "../" * 12 + "SERVER/server.txt", "private.txt", "./private.txt",
    "file://SERVER/server.txt", "file:private.txt", "secret://token", "$TOKEN", "/proc/self/environ", "*", "p*", "~",
    "{{ params.hidden }}", "{{ params }}", "$(touch SERVER/run)", "`touch SERVER/run`", "';touch SERVER/run;'",
    '";touch SERVER/run;"', "\ntouch SERVER/run\n", "-oSERVER/run", "intermediate", "json.py", "", ".", "/", " ", "a",
)  # fmt: skip
_HOSTILE_TEXTS = st.sampled_from(_FRAGMENTS) | st.tuples(*[st.sampled_from(_FRAGMENTS)] * 2).map("".join)


# Only one value is hostile, because a run that fails for one has no results in which another could leak something.
@settings(
    max_examples=sampling.case_count(60), suppress_health_check=[*HealthCheck], phases=[Phase.explicit, Phase.generate]
)
@given(field=st.sampled_from(["file", "note", "title", "sample", "folder"]), text=_HOSTILE_TEXTS)
@example(field="file", text="private.txt")
@example(field="note", text="SERVER/server.txt")
@example(field="title", text="intermediate")
async def test_no_value_runs_a_command_or_reveals_private_data(gateway: Gateway, field: str, text: str) -> None:
    cells = {field: text.replace("SERVER", str(gateway.directory))}
    run = await gateway.run_sheet(cells, title=cells.get("title", "plain"))
    assert PRIVATE not in str(run)
    assert not (gateway.directory / "run").exists()


@pytest.mark.parametrize(
    "body",
    [
        {"params": {"hidden": "x"}},
        {"param_texts": {"genomes.small": "/etc/passwd"}},
        {"params": {"genome": "../private.txt"}},
        {"params": {"title": "/etc/passwd"}},
        {"params": {"title": {"_replace": True}}},
        {"params": {"sheet": "private.txt"}, "param_files": {}},
        {"attachments": [{"name": "-rf", "digest": "0" * 64, "size_bytes": 1}]},
        {"attachments": [{"name": "../a", "digest": "0" * 64, "size_bytes": 1}]},
        {"attachments": [{"name": "$(id)", "digest": "0" * 64, "size_bytes": 1}]},
        *({field: "x"} for field in ("workflow", "owner", "priority", "target", "tags", "source_run", "project")),
    ],
    ids=str,
)
async def test_request_can_set_only_what_is_exposed(gateway: Gateway, body: dict[str, Any]) -> None:
    files = {"sheet": await gateway.upload("eve", "sheet.csv", "sample,file,folder,note\n")}
    response = await gateway.send("eve", "POST /applications/sheet/runs", {"param_files": files, **body})
    assert response.status_code == 422
    assert PRIVATE not in response.text


@pytest.mark.parametrize(("name", "state"), [("試" * 85, "succeeded"), ("試" * 86, "rejected")], ids=["255", "258"])
async def test_name_of_an_upload_must_fit_the_file_system(gateway: Gateway, name: str, state: str) -> None:
    files = {
        "param_files": {"sheet": await gateway.upload("eve", "list.txt", name)},
        "attachments": [await gateway.upload("eve", name, "data")],
    }
    assert (await gateway.run("eve", "python", files))["state"] == state


async def test_page_says_that_a_successful_run_has_no_results(gateway: Gateway) -> None:
    sheet = await gateway.upload("eve", "sheet.csv", "name\n")
    task = {"for_each": {"table": "{{ params.sheet }}"}, "outputs": "out/{{ name }}", "shell": "true"}
    workflow = {"workflow": "empty", "application": {"title": "Empty", "params": ["sheet"]}, "publish": "out/"}
    file = gateway.directory / "app" / "empty.json"
    file.write_text(json.dumps(workflow | {"params": {"sheet": {"type": "file"}}, "tasks": {"write": task}}))
    await gateway.server.client.deploy(file, project="lab", owner="root")
    run = await gateway.run("eve", "empty", {"param_files": {"sheet": sheet}})
    page = await gateway.http.get(f"/application-runs/{run['id']}", headers=gateway.callers["eve"])
    assert "This run has no results" in page.text


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (
            "sample,file,folder,note\na,b.txt,x,x",
            "sheet.csv:2: the file b.txt was not uploaded; add it, or correct its name",
        ),
        (
            "name,file,folder,note\na,a.txt,x,x",
            (
                "sheet.csv:1: the column sample is missing; the header has name, file, folder, note; "
                "if that line is a title, start it with #"
            ),
        ),
        (
            "sample,file,folder,note\na,a.txt,x,x\na,a.txt,x,x",
            "sheet.csv:3: sheet.csv:2 also has sample 'a'; rename or remove one of the two rows",
        ),
    ],
)
async def test_user_is_told_how_to_correct_the_sheet(gateway: Gateway, text: str, problem: str) -> None:
    sheet = await gateway.upload("eve", "sheet.csv", text)
    body = {"param_files": {"sheet": sheet}, "attachments": [await gateway.upload("eve", "a.txt", "a")]}
    run = await gateway.run("eve", "sheet", body)
    assert run["error"] in (f"copy: {problem}", f"undeclared: {problem}")


async def test_two_paths_cannot_stand_for_one_upload(gateway: Gateway) -> None:
    sheet = await gateway.upload("eve", "sheet.csv", "sample,file,folder,note\na,1/r.txt,x,y\nb,2/r.txt,x,y\n")
    body = {"param_files": {"sheet": sheet}, "attachments": [await gateway.upload("eve", "r.txt", "reads")]}
    assert "2/r.txt and 1/r.txt have the same name" in (await gateway.run("eve", "sheet", body))["error"]


async def test_cell_finds_the_upload_that_the_form_has_renamed(gateway: Gateway) -> None:
    sheet = await gateway.upload("eve", "sheet.csv", "sample,file,folder,note\na,R&D #1.txt,x,y\n")
    body = {"param_files": {"sheet": sheet}, "attachments": [await gateway.upload("eve", "R_D _1.txt", "reads")]}
    assert (await gateway.run("eve", "sheet", body))["state"] == "succeeded"


async def test_sample_may_be_named_like_its_file(gateway: Gateway) -> None:
    sheet = await gateway.upload("eve", "sheet.csv", "sample,file,folder,note\nA1,A1,x,y\n")
    body = {"param_files": {"sheet": sheet}, "attachments": [await gateway.upload("eve", "A1", "reads")]}
    assert "out/A1.txt" in str((await gateway.run("eve", "sheet", body))["results"])


async def test_results_of_applications_are_cleaned_only_by_age(gateway: Gateway) -> None:
    await gateway.run_sheet({})
    response = await gateway.send("admin", "POST /cleanups?project=lab", {})
    assert (response.status_code, "--older-than 30d" in response.text) == (422, True)


async def test_python_application_takes_a_path_only_as_an_upload(gateway: Gateway) -> None:
    files = {
        "param_files": {"sheet": await gateway.upload("eve", "list.txt", "data.txt")},
        "attachments": [await gateway.upload("eve", "data.txt", "data")],
    }
    assert (await gateway.run("eve", "python", {"params": {"label": "my "}, **files}))["contents"] == {
        "out.txt": "my data"
    }
    failed = await gateway.run("eve", "python", {"params": {"label": "wrong"}, **files})
    assert failed["errors"] == ["copy: ValueError: the column `dose` is empty"]
    assert (await gateway.run("eve", "python", {"params": {"label": "/etc/passwd"}, **files}))["state"] == "rejected"
    assert (await gateway.run("eve", "python", {"params": {"sheet": "/etc/passwd"}}))["state"] == "rejected"


async def test_python_application_names_the_attachment_that_no_call_got(gateway: Gateway) -> None:
    files = {
        "param_files": {"sheet": await gateway.upload("eve", "list.txt", "data.txt")},
        "attachments": [await gateway.upload("eve", name, name) for name in ("data.txt", "data (1).txt")],
    }
    assert (await gateway.run("eve", "python", files))["unused_attachments"] == ["data (1).txt"]


async def test_digest_of_another_users_upload_gives_nothing(gateway: Gateway) -> None:
    files = {
        "param_files": {"sheet": await gateway.upload("portal bob", "list.txt", "data.txt")},
        "attachments": [await gateway.upload("portal ada", "data.txt", PRIVATE)],
    }
    assert (await gateway.run("portal bob", "python", files))["state"] == "rejected"


async def test_users_share_neither_runs_nor_keys_nor_cached_results(gateway: Gateway) -> None:
    callers = ("ada", "eve", "portal ada", "portal bob")
    runs = {name: await gateway.run(name, "cached", {"params": {"text": name}, "key": "same"}) for name in callers}
    assert [run["contents"]["out.txt"].strip() for run in runs.values()] == [*callers]
    again = await gateway.run("ada", "cached", {"params": {"text": "other"}})
    assert again["contents"] == {"out.txt": "ada\n"}
    foreign = runs["ada"]["id"]
    for name in callers[1:]:
        assert foreign not in (await gateway.send(name, "GET /application-runs")).text
        assert (await gateway.send(name, "GET /application-runs/last")).json()["id"] == runs[name]["id"]
        for known, missing in ((foreign, "z" * 16), (foreign[:10], "z" * 10)):
            texts = [(await gateway.send(name, f"GET /application-runs/{run}")).text for run in (known, missing)]
            assert texts[0].replace(known, missing) == texts[1]
    view = (await gateway.send("admin", f"GET /runs/{runs['portal ada']['id']}")).json()
    assert (view["owner"], view["submitted_by"]) == ("portal--ada", "portal")
    await wait_until(
        lambda: gateway.send("admin", "GET /audit-events?limit=1000"), lambda events: "portal--ada" in events.text
    )


@pytest.mark.parametrize(("caller", "status"), [("eve as ada", 403), ("portal ", 422), ("portal ../x", 422)])
async def test_only_a_portal_names_a_user(gateway: Gateway, caller: str, status: int) -> None:
    assert (await gateway.send(caller, "GET /applications")).status_code == status


async def read_mail(gateway: Gateway, address: str, run: str) -> str:
    def list_texts() -> list[str]:
        mails = (mail for mail in gateway.mail.mails if address in mail["To"])
        return [text for mail in mails if run in (text := mail.get_body(["plain"]).get_content())]  # type: ignore[union-attr]

    await gateway.mail.wait_until(lambda: bool(list_texts()))
    (text,) = list_texts()
    return text


async def test_email_is_sent_at_once_and_has_a_link_but_no_log(gateway: Gateway) -> None:
    async with open_store(gateway.server.settings.store_url) as store:
        gateway.callers["kim"] = bearer(await create_user(store, "kim", {"lab": "launcher"}))
    await gateway.send("admin", "POST /email-addresses", {"owner": "kim", "address": "kim@example.org"})
    run = await gateway.run("kim", "cached", {"params": {"text": "a", "code": 3}})
    assert run["error"] == "work: the text is too dull"
    text = await read_mail(gateway, "kim@example.org", run["id"])
    assert text.splitlines() == [
        "Your run of Cached has failed.",
        "",
        "work: the text is too dull",
        "",
        "See the run:",
        f"{gateway.server.url}/application-runs/{run['id']}",
        "",
        "Input: text=a, code=3",
    ]


async def test_portal_chooses_the_address_and_the_link(gateway: Gateway) -> None:
    gateway.callers["portal lee"] = gateway.callers["portal ada"] | {USER_HEADER: "lee"}
    body = {"params": {"text": "a"}, "email": "lee@example.org", "results_url": "https://portal.example.org/r/{run}"}
    run = await gateway.run("portal lee", "cached", body)
    assert f"https://portal.example.org/r/{run['id']}" in await read_mail(gateway, "lee@example.org", run["id"])
    assert (await gateway.send("eve", "POST /applications/cached/runs", body)).status_code == 403


@pytest.mark.parametrize(
    "task",
    [
        {"argv": ["{{ params.text }}"]},
        {"argv": ["sh", "-c", "echo {{ params.text }}"]},
        {"argv": ["python3", "-c", "print('{{ params.text }}')"]},
        {"script": "{{ params.text }}.py"},
        {"shell": "true", "container": "{{ params.text }}"},
        {"shell": "true", "pip": ["{{ params.text }}"]},
        {"shell": "true", "before": {"argv": ["{{ params.text }}"]}},
        {"shell": "true", "target_options": {"account": "{{ params.text }}"}},
        {"shell": "true", "awaits": {"file": "{{ params.text }}"}},
        {"shell": "true", "for_each": {"table": "{{ params.text }}"}},
        {"shell": "true", "for_each": "{{ params.text }}/*"},
        {"argv": ["sh", "-c", "date > {{ outputs[0] }}"], "outputs": "out/{{ params.text }}"},
        {"argv": ["python3", "-c", "open('{{ inputs[0] }}')"], "inputs": "{{ params.file }}"},
        {"argv": ["sh", "-c", "curl {{ params.url }}"]},
        {"argv": ["sh", "-c", "wc {{ item }}"], "for_each": "parts/*.txt"},
        {"argv": ["{{ params.file }}"]},
        {"shell": "true", "pip": ["{{ params.url }}"]},
        {"shell": "true", "for_each": {"table": "{{ params.file | basename }}"}},
    ],
    ids=str,
)
async def test_text_cannot_choose_what_runs(task: dict[str, Any]) -> None:
    params = {"text": "a", "file": {"type": "file"}, "url": {"type": "url"}}
    workflow = {"workflow": "w", "params": params, "publish": "a", "directory": "/w"}
    workflow |= {"tasks": {"task": task, "a": {"shell": "true", "outputs": "a"}}}
    load_workflow(str(workflow))
    with pytest.raises(InvalidWorkflowError, match=r"in (an|this) application"):
        load_workflow(str(workflow | {"application": {"title": "W", "params": [*params]}}))


def plan_launched_run(task: dict[str, Any], text: str) -> None:
    workflow = {
        "workflow": "w",
        "application": {"title": "W", "params": ["text", "file", "url"]},
        "launch": {"text_params": ["text"], "deployed_names": ["plot.py"]},
        "directory": "/w",
        "params": {
            "text": "a",
            "file": {"type": "file", "default": "/w/a"},
            "url": {"type": "url", "default": "https://example.org"},
            "genomes": {"default": {"human": "/refs/human.fa"}},
        },
        "publish": "a",
        "tasks": {
            "task": task,
            "a": {"shell": "true", "outputs": ["a", "database", "keys/*.pem", "{{ run.id }}.index", "*.part"]},
            "download": {"stage": [{"from": "https://example.org/licence", "to": "licence"}]},
        },
    }
    values = {"text": text, "file": f"{LAUNCH_FILES_DIR}/{text}", "url": f"https://example.org/{text}"}
    params = {name: value for name, value in values.items() if f"params.{name}" in str(task)}
    load_workflow(str(workflow)).plan(params, run=RunAttributes("0" * 16, "eve"))


@pytest.mark.parametrize(
    ("task", "allowed", "hostile"),
    [
        ({"shell": "cat {{ params.text }}.py"}, "mine", "plot"),
        ({"shell": "cat --file={{ params.text }}"}, "-1.5", "/etc/passwd"),
        ({"shell": "tar c {{ params.text }}"}, "", "./"),
        ({"shell": "cat {{ params.text | split }}"}, "b c", "b /etc/passwd"),
        ({"shell": "cat {{ params.genomes[params.text] | default(params.text) }}"}, "human", "/refs/other.fa"),
        ({"argv": ["sort", "-o{{ params.text }}"]}, "b", "/etc/passwd"),
        ({"argv": ["sort", "-o{{ params.text }}"]}, "b", "../b"),
        ({"argv": ["cat", "/refs/{{ params.text }}"]}, "-b/c", "b/../../etc"),
        ({"argv": ["true"], "outputs": "{{ params.text }}.py"}, "b", "plot"),
        ({"stage": [{"from": "https://example.org/a/{{ params.text }}", "to": "b"}]}, "c", "%2e%2e/c"),
        ({"call": {"function": "app.read", "args": {"path": "{{ params.text }}"}}}, "b", "/etc/passwd"),
        ({"shell": "gunzip < {{ params.file }} > {{ params.file | stem }}"}, "b.gz", "plot.py.gz"),
        ({"shell": "cp a {{ params.text }}"}, ".5", "json.py"),
        ({"shell": "cp a {{ params.text }}"}, f"{LAUNCH_FILES_DIR}/json.py", ".Rprofile"),
        ({"shell": "cat {{ params.text }}"}, "b.part", "database/password"),
        ({"shell": "cat {{ params.text }}"}, "keys/b.txt", "keys/b.pem"),
        ({"shell": "cat {{ params.text }}"}, "index", f"{'0' * 16}.index"),
        ({"shell": "cat {{ params.text }}"}, "b", "licence"),
        ({"shell": "cat {{ params.text }}", "files": {"settings.ini": "private"}}, "b", "settings.ini"),
        ({"shell": 'cat "$PWD"/{{ params.text }}'}, "b", "plot.py"),
        ({"shell": "cat {{ params.url | basename }}"}, "b", "plot.py"),
        ({"shell": "cp {{ inputs }} {{ inputs[0] | basename }}", "inputs": "{{ params.file }}"}, "b", "plot.py"),
        ({"shell": "sort {{ outputs[0] | stem }}", "outputs": "out/{{ params.text }}.txt"}, "b", "-rf"),
        (
            {"shell": "cat {{ inputs[0] | replace('.fa', '.dict') | split }}", "inputs": "/refs/{{ params.text }}.fa"},
            "b",
            "b /etc/c",
        ),
    ],
    ids=str,
)
async def test_word_stays_where_its_author_has_put_it(task: dict[str, Any], allowed: str, hostile: str) -> None:
    plan_launched_run(task, allowed)
    with pytest.raises(
        InvalidWorkflowError, match=r"absolute path|parent directory|uses itself|for an option|load as code"
    ):
        plan_launched_run(task, hostile)


async def test_pages_of_reports_show_a_launcher_only_their_own_results(gateway: Gateway) -> None:
    command = "echo '<h1>Result</h1>' | tee report.html private.html"
    tasks = {"write": {"shell": command, "outputs": ["report.html", "private.html"]}}
    workflow = {"workflow": "page", "application": {"title": "Page"}, "publish": "report.html", "tasks": tasks}
    file = gateway.directory / "app" / "page.json"
    file.write_text(json.dumps(workflow))
    await gateway.server.client.deploy(file, project="lab", owner="root")
    run = await gateway.run("eve", "page", {})

    async def get_status(caller: str, page: str) -> int:
        url = f"/runs/{run['id']}/{page}"
        return (await gateway.http.get(url, headers=gateway.callers[caller], follow_redirects=True)).status_code

    for route in ("file", "content"):
        assert await get_status("eve", f"{route}?path=report.html") == 200
        assert await get_status("eve", f"{route}?path=private.html") == 404
        assert await get_status("ada", f"{route}?path=report.html") == 404
