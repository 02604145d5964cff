"""A password among the arguments of a call reaches its function, but no file of the state and no answer to a user."""

from __future__ import annotations

import base64
import json
import re
import secrets
import subprocess
import sys
from pathlib import Path

import httpx
import pytest

from tests.support.terminal import Terminal
from warrener import Client

FLOW = """
import os, subprocess, sys
from dataclasses import dataclass
from pathlib import Path
from warrener import Executor, shell, task, workflow

@dataclass
class Login:
    user: str
    password: str

class Connection:
    def __init__(self, url):
        self.url = url

def read(name):
    return Path(name).read_text()

@task
def connect(password):
    print("connecting with", password)
    return password == read("named")

@task(cache=True)
def fetch(url):
    print("fetching", url)
    subprocess.run(["true", url], check=True)
    with open("fetched", "a") as file:
        file.write("x")
    return read("variable") in url

@task
def pay(settings, rows, connection):
    with open("paid", "a") as file:
        file.write("x")
    return settings["logins"][0].password == read("named") and rows[-1] == connection.url

@task
def measure(text):
    return len(text)

@task
def fail_once(password, url):
    if not os.path.exists("fixed"):
        raise RuntimeError(f"{url} refuses {password}")

@workflow
def flow(api_token: str):
    url = f"https://example.org/data?key={os.environ['DB_PASSWORD']}"
    print("starting with", api_token)
    assert api_token == read("parameter")
    assert connect(read("named")) and connect.options(worker="w")(read("named")) and fetch(url)
    assert pay({"logins": [Login("me", read("named"))]}, [url + "x" * 5000, *[url] * 200], Connection(url))
    assert measure.map([os.environ["DB_PASSWORD"], api_token, f"db://me:{read('literal')}@host"]) == [24, 24, 37]
    assert connect.map([read("named"), "other"]) == [True, False]
    command = 'echo {password} {url}; test {password} = "$(cat named)\\'" -a {cpus} = 1'
    shell(command, password=read("named") + "'", url=url)
    fail_once(read("named"), url)

def check(password):
    print(password)
    return password == read("named")

if __name__ == "__main__":
    with Executor() as executor:
        assert executor.submit(check, read("named")).result()
        assert [*executor.map(check, [read("named")], chunksize=2)] == [True]
"""


@pytest.fixture
def terminal(shared_server: Terminal, tmp_path: Path) -> Terminal:
    return Terminal(tmp_path, shared_server.environment)


def find_files(state: Path, passwords: list[str]) -> list[Path]:
    """Return the files that have one of some passwords, also as Base64."""
    forms = [one.encode() for one in passwords]
    forms += [base64.b64encode(one[start : start + 21]) for one in forms for start in range(3)]
    files = (path for path in state.rglob("*") if path.is_file())
    return [path for path in files if any(form in path.read_bytes() for form in forms)]


def read_answers(terminal: Terminal, run: str) -> str:
    """Return what the API and the web pages say about a run and its tasks."""
    socket = str(Path(terminal.environment["WARRENER_STATE"], "gateway.sock"))
    with httpx.Client(transport=httpx.HTTPTransport(uds=socket), base_url="http://localhost") as client:
        tasks = client.get(f"/api/v1/runs/{run}").raise_for_status().json()["tasks"]
        pages = [f"/runs/{run}", *(f"/runs/{run}/tasks/{task['name']}" for task in tasks)]
        details = (f"{page}/{part}" for page in pages[1:] for part in ("logs", "explanation"))
        routes = [*pages, f"/runs/{run}/params", *details]
        paths = [*pages, *(f"/api/v1{route}" for route in routes)]
        return "".join(client.get(path).raise_for_status().text for path in paths)


def test_passwords_are_nowhere_after_a_failure_and_a_rerun(terminal: Terminal, tmp_path: Path) -> None:
    given = {name: secrets.token_hex(12) for name in ("named", "variable", "parameter", "literal")}
    for name, password in given.items():
        (tmp_path / name).write_text(password)
    (tmp_path / "flow.py").write_text(FLOW)
    state = Path(terminal.environment["WARRENER_STATE"])
    terminal = Terminal(tmp_path, {**terminal.environment, "DB_PASSWORD": given["variable"]})

    failed = terminal.run("run", "flow.py", "-p", f"api_token={given['parameter']}")
    assert "https://example.org/data?key=*** refuses ***" in failed.stdout + failed.stderr
    assert find_files(state, [*given.values()]) == []
    first = json.loads(terminal.check_output("status", "last", "--json"))["id"]

    (tmp_path / "fixed").touch()
    assert "succeeded" in terminal.check_output("rerun", "last", "--watch")
    second = json.loads(terminal.check_output("status", "last", "--json"))["id"]
    assert (tmp_path / "paid").read_text() == (tmp_path / "fetched").read_text() == "x"
    subprocess.run([sys.executable, "flow.py"], cwd=tmp_path, env=terminal.environment, check=True)
    assert find_files(state, [*given.values()]) == []
    answers = read_answers(terminal, first) + read_answers(terminal, second)
    assert "connecting with ***" in answers
    assert re.findall("|".join(given.values()), answers) == []


QUOTING = """
from warrener import task, workflow

@task
def parse(password):
    return int(password)

@workflow
def quoting(password: str):
    assert len(password) == 320
    return parse(password)
"""


def test_password_from_the_rest_api_is_nowhere_although_an_error_quotes_it(terminal: Terminal, tmp_path: Path) -> None:
    password = "z" + secrets.token_hex(160)[1:]
    (tmp_path / "quoting.py").write_text(QUOTING)
    terminal.check_output("deploy", "quoting.py")
    state = Path(terminal.environment["WARRENER_STATE"])
    transport = httpx.HTTPTransport(uds=str(state / "gateway.sock"))
    with httpx.Client(transport=transport, base_url="http://localhost/api/v1") as client:
        request = {"params": {"password": password}, "key": "first"}
        first, second = (client.post("/workflows/quoting/runs", json=request).raise_for_status().json() for _ in "12")
    assert (second["id"], second["new"], second.get("note") or "") == (first["id"], False, "")
    ended = terminal.run("status", first["id"], "--watch")
    assert "invalid literal for int() with base 10: '***" in ended.stdout + ended.stderr
    assert find_files(state, [password[:30]]) == []
    assert password[:30] not in read_answers(terminal, first["id"])


MEASURE = """
import os
from warrener import task, workflow

@task
def measure(text):
    return len(text)

@workflow(driver={"secrets": {"LOGIN": "db"}})
def measure_all(password: str):
    return measure(password), measure(f"login={os.environ['LOGIN']}")
"""


def test_stored_secret_and_later_parameters_are_stored_nowhere(terminal: Terminal, tmp_path: Path) -> None:
    passwords = [secrets.token_hex(size) for size in (12, 13, 14, 15)]
    state = Path(terminal.environment["WARRENER_STATE"])
    (tmp_path / "flow.py").write_text(MEASURE)
    assert terminal.run("admin", "set", "secret/db", typed=passwords[0]).returncode == 0
    with Client(f"unix:{state}/gateway.sock") as client:
        first = client.submit(tmp_path / "flow.py", {"password": passwords[1]})
        assert first.result(60) == (26, 30)
        started = client.start_run("measure_all", {"password": passwords[2]}, source_run=first.id)
        assert client.get_run(started.id).result(60) == (28, 30)
        client.rerun(first.id, params={"password": passwords[3]})
        assert client.get_run("last").result(60) == (30, 30)
    assert find_files(state, passwords) == []


@pytest.mark.slow
def test_workflow_function_that_raises_a_password_leaks_nothing(terminal: Terminal) -> None:
    password = secrets.token_hex(12)
    (terminal.directory / "named").write_text(password)
    body = 'password = read("named")\n    connect(password)\n    raise ValueError(f"refused: {password}")'
    (terminal.directory / "flow.py").write_text(
        FLOW.partition("@workflow")[0] + f"@workflow\ndef raises():\n    {body}\n"
    )
    done = terminal.run("run", "flow.py")
    assert "refused: ***" in done.stdout
    assert find_files(Path(terminal.environment["WARRENER_STATE"]), [password]) == []
