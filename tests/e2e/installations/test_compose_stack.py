"""The Docker Compose stack starts unattended, and loses no run while it is scaled or its containers fail.

The test is skipped if no Docker engine is available or the images are missing.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from pathlib import Path
from random import SystemRandom

import httpx
import pytest
from playwright.async_api import expect

from tests.chaos.compose.campaign import query_database
from tests.chaos.compose.docker import DockerCompose, StackError
from tests.support.browser import BrowserProblems, launch_browser, open_page
from tests.support.metrics import Scrape
from tests.support.sampling import SEED
from tests.support.servers.process import ManagedProcess, ServerError
from tests.support.waiting import wait_until_sync

ROOT = Path(__file__).parents[3]
DATA = Path(os.environ.get("STACK_DOCKER_DATA", "/var/lib/docker"))
IMAGES = ("rabbitmq:4.3-management", "postgres:17.10", os.environ.get("STACK_BASE", "python:3.15-slim-bookworm"))


@pytest.fixture
def stack(monkeypatch: pytest.MonkeyPatch, docker_host: str | None) -> Iterator[DockerCompose]:
    """Provide a stack with a unique project name and port, and remove it completely afterwards."""
    if docker_host is not None:
        monkeypatch.setenv("DOCKER_HOST", docker_host)
    monkeypatch.setenv("COMPOSE_PROJECT_NAME", f"warrener-test-{SystemRandom().randrange(10**6)}")
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        monkeypatch.setenv("STACK_PORT", str(probe.getsockname()[1]))
    monkeypatch.setenv("STACK_BROKER_PORT", "0")  # Any free port.
    monkeypatch.setenv("STACK_LOAD_THROTTLE", "false")  # Ignore other load on this machine.
    for name in [name for name in os.environ if name.startswith("WARRENER_")]:
        monkeypatch.delenv(name)
    engine = _engine()
    try:
        yield engine
    finally:
        engine.compose("down", "--volumes")


@pytest.fixture
def docker_host() -> Iterator[str | None]:
    """Start a Docker daemon and provide its URL, or provide None to use the default daemon.

    A daemon is started only if none is running, the tests run as root, and the images are already on this machine.
    """
    answers = shutil.which("docker") and subprocess.run(["docker", "info"], capture_output=True, check=False)
    if not answers or answers.returncode == 0 or os.geteuid() != 0 or not shutil.which("dockerd") or not _has_images():
        yield None
        return
    with tempfile.TemporaryDirectory(prefix="warrener-docker-") as name:
        directory = Path(name)
        command = [
            "dockerd", "--data-root", str(DATA), "--exec-root", str(directory / "exec"), "-H", f"unix://{directory}/sock",
            "--pidfile", str(directory / "pid"),
        ]  # fmt: skip
        daemon = ManagedProcess.start("dockerd", command, log=directory / "log")
        try:
            try:
                daemon.wait_until((directory / "sock").exists, timeout_s=60)
            except ServerError as error:
                pytest.skip(f"the Docker engine does not start here: {error}")
            yield f"unix://{directory}/sock"
        finally:
            daemon.stop(grace_s=30)


def _has_images() -> bool:
    lists = DATA.glob("image/*/repositories.json")
    return any(all(f'"{image}"' in path.read_text() for image in IMAGES) for path in lists)


def _engine() -> DockerCompose:
    """Return the running Docker engine. Skip the test if there is none, or if an image would have to be pulled."""
    if shutil.which("docker") is None:
        pytest.skip("Docker is not installed")
    try:
        engine = DockerCompose.detect()
        for image in IMAGES:
            engine.docker("image", "inspect", image)
    except StackError as error:
        pytest.skip(f"no stack can be started here: {error}")
    return engine


def _run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


_SCRAPE_SCRIPT = """
import json, socket, urllib.request
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
addresses = socket.gethostbyname_ex("warrener-metrics")[2]
print(json.dumps([opener.open(f"http://{address}:9464/metrics", timeout=30).read().decode() for address in addresses]))
"""


def _scrape_services(stack: DockerCompose) -> list[Scrape]:
    """Find and scrape the services from inside their network, as deploy/monitoring/prometheus.yml does."""
    output = stack.docker("exec", stack.list_containers()["mail-1"].id, "python", "-c", _SCRAPE_SCRIPT)
    return [Scrape(text) for text in json.loads(output)]


def _has_one_leader_for_each_shard(scrapes: list[Scrape]) -> bool:
    led = sum(scrape.sum("warrener_scheduler_shards") for scrape in scrapes if scrape.has("warrener_scheduler_shards"))
    return [scrape.sum("warrener_shards") for scrape in scrapes if scrape.has("warrener_shards")] == [led]


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_stack_starts_and_neither_loses_nor_duplicates_runs_under_faults(stack: DockerCompose) -> None:
    def compose(arguments: str) -> str:
        return _run(*stack.build_command(*arguments.split()))

    compose("up --wait")
    compose("exec -T cli warrener admin alerts test")
    assert "Subject: [warrener] Test" in compose("logs mail")

    gateway = f"http://127.0.0.1:{os.environ['STACK_PORT']}"
    logs, token = compose("logs"), compose("exec -T cli cat /run/secrets/token").strip()
    assert (gateway in logs, "#code=" in logs, token in logs) == (True, False, False)
    with httpx.Client(base_url=gateway, headers={"Origin": gateway}, trust_env=False, timeout=60) as browser:
        assert browser.get("/").status_code == 401
        link, _, code = compose("exec -T cli warrener ui").strip().partition("#code=")
        assert link == f"{gateway}/login"
        browser.post("/login", json={"code": code}).raise_for_status()
        assert "<title>" in browser.get("/runs").raise_for_status().text

    management = compose("port broker 15672").strip()
    username, password = (line.split()[1] for line in compose("exec -T broker cat /run/secrets/login").splitlines())
    response = httpx.get(f"http://{management}/api/whoami", auth=(username, password), trust_env=False, timeout=60)
    assert response.json()["tags"] == ["administrator"]

    # The schedulers may still be dividing the shards.
    scrapes = wait_until_sync(lambda: _scrape_services(stack), _has_one_leader_for_each_shard, timeout_s=60)
    services = [name for scrape in scrapes for name in scrape.list_values("warrener_build_info", "service")]
    assert sorted(services) == sorted(
        ["gateway", "gossip", *["scheduler", "worker of env", "worker of stage", "worker of job"] * 2]
    )

    _run(sys.executable, "-m", "tests.chaos.compose", "--short", "--seed", str(SEED))

    for name, container in stack.list_containers().items():
        user = stack.docker("exec", container.id, "id", "-u").strip()
        if container.service not in ("broker", "database"):
            assert user == "10001", name


def _count_job_workers(stack: DockerCompose) -> int:
    """Return how many job workers have started a task."""
    (count,) = query_database(stack, "SELECT count(DISTINCT worker) FROM tasks WHERE worker LIKE 'job-%'")
    return int(count)


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_scaling_neither_loses_nor_duplicates_runs_and_raises_no_alert(stack: DockerCompose) -> None:
    def compose(arguments: str) -> str:
        return _run(*stack.build_command(*arguments.split()))

    def scale_up_and_down() -> None:
        wait_until_sync(lambda: _count_job_workers(stack) == 2, timeout_s=240)
        compose("scale job-submission=5")
        wait_until_sync(lambda: _count_job_workers(stack) == 5, timeout_s=240)
        compose("scale job-submission=1")

    compose("up --wait")
    with ThreadPoolExecutor() as threads:
        scaling = threads.submit(scale_up_and_down)
        while not scaling.done():  # The load lasts as long as the scaling, however slow this machine is.
            summary = json.loads(
                compose("run --rm -T orchestrator --runs 100 --fail 0 --slow 0.5 --slow-s 5 --timeout 400")
            )
            assert summary.items() >= {"accepted": 100, "succeeded": 100, "lost": 0, "duplicated": 0}.items()
        scaling.result()

    assert [name for name in stack.list_containers() if name.startswith("job-")] == ["job-submission-1"]
    assert compose("exec -T cli warrener admin alerts list") == "No matching alerts.\n"
    assert "Subject:" not in compose("logs mail")


_INSTALLATION = """
server: {url: "https://warrener.example.org", backups: {keep: 1}}
projects: {lab: {members: {bob: submitter}}}
"""
_WORKFLOW = "{workflow: w, publish: [a.txt], tasks: {a: {shell: od -N16 /dev/urandom > a.txt, outputs: [a.txt]}}}"


@pytest.mark.slow
@pytest.mark.root
@pytest.mark.timeout(900)
def test_backup_restores_the_stack_into_empty_volumes(
    stack: DockerCompose, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def compose(arguments: str, *more: str) -> str:
        return _run(*stack.build_command(*arguments.split(), *more))

    def describe() -> list[str]:
        """Return a random result, which only the cache can repeat, with the users and some secrets."""
        script = f"mkdir /tmp/p; cd /tmp/p; echo '{_WORKFLOW}' > w.yaml; warrener --project lab run w.yaml >&2"
        return [
            compose("exec -T cli sh -ec", f"{script}; cat results/a.txt"),
            compose("exec -T cli warrener admin users list --json"),
            compose("exec -T cli sha256sum /run/secrets/token"),
            compose("exec -T scheduler sha256sum /run/secrets/dispatch.key /run/secrets/broker-scheduler"),
        ]

    (backups := tmp_path / "backups").mkdir()
    os.chown(backups, 10001, 10001)
    (tmp_path / "installation.yaml").write_text(_INSTALLATION)
    monkeypatch.setenv("STACK_BACKUPS", str(backups))
    monkeypatch.setenv("STACK_INSTALLATION", str(tmp_path / "installation.yaml"))
    compose("up --wait")
    assert "bob" in compose("exec -T cli warrener admin projects members lab")
    (daily,), before = backups.glob("2*"), describe()
    name = compose("exec -T backup backups.py now").split()[-1]
    assert not daily.exists()

    compose("down --volumes")
    compose("run --rm -T restore", name)
    compose("up --wait")
    assert describe() == before


_EXAMPLE = ROOT / "examples/dose-response"


def _read_mail(stack: DockerCompose, address: str) -> str:
    """Wait for an email to an address, and return the one that the mail catcher has printed."""

    def list_mails() -> list[str]:
        log = stack.docker("logs", stack.list_containers()["mail-1"].id)
        return [mail for mail in log.split("-" * 79)[:-1] if f"To: {address}" in mail]

    (mail,) = wait_until_sync(list_mails, timeout_s=240)
    return mail


async def _upload_and_follow_the_email(stack: DockerCompose, token: str) -> None:
    problems = BrowserProblems()
    gateway = f"http://127.0.0.1:{os.environ['STACK_PORT']}"
    measurements = [_EXAMPLE / f"samples/{name}.csv" for name in ("a", "b", "c", "vehicle")]
    async with launch_browser() as browser, open_page(browser, gateway, problems) as page:
        await page.goto("login")
        await page.get_by_label("Paste your token").fill(token)
        await page.get_by_role("button", name="Log in").click()
        await page.get_by_label("Compounds").set_input_files(_EXAMPLE / "samples/compounds.csv")
        await page.get_by_label("Measurements").last.set_input_files(measurements)
        await page.get_by_role("button", name="Start").click()
        await page.wait_for_url("**/application-runs/*")
        await page.goto("about:blank")

        mail = await asyncio.to_thread(_read_mail, stack, "ada@example.org")
        assert "Subject: Dose-response curves: your results are ready" in mail
        (link,) = re.findall(r"http\S+", mail)
        await page.goto(link)
        report = page.frame_locator(".report-frame")
        await expect(report.get_by_role("row", name="Compound B")).to_contain_text("180.1")
        await expect(report.get_by_role("img")).to_have_count(4)
        await expect(page.get_by_role("link", name="ic50.csv").first).to_be_visible()
    assert problems.unexpected == []


@pytest.mark.slow
@pytest.mark.browser
@pytest.mark.timeout(900)
def test_example_gateway_leads_from_an_upload_to_a_report(
    stack: DockerCompose, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COMPOSE_ENV_FILES", os.devnull)  # The developer's .env may name a real mail server.
    readme = (_EXAMPLE / "README.md").read_text()
    start_gateway, start_from_portal = re.findall(r"^```sh\n(.*?)^```$", readme, re.MULTILINE | re.DOTALL)

    token = _run("bash", "-ec", start_gateway).split()[-1]
    asyncio.run(_upload_and_follow_the_email(stack, token))

    run = json.loads(_run("bash", "-ec", start_from_portal))
    assert f"See the results:\nhttps://portal.example.org/runs/{run['id']}" in _read_mail(stack, "grace@example.org")


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_django_example_runs_its_tasks_on_the_stack(stack: DockerCompose, monkeypatch: pytest.MonkeyPatch) -> None:
    example = ROOT / "examples/django-lab"
    monkeypatch.setenv("COMPOSE_ENV_FILES", os.devnull)
    monkeypatch.setenv("LAB_PORT", "0")  # Any free port.
    (start,) = re.findall(r"^```sh\n(.*?)^```$", (example / "README.md").read_text(), re.MULTILINE | re.DOTALL)
    compose = stack.build_command("-f", str(example / "compose.yml"))
    # Every word of six bases is in this sample, so its counts are large enough to pass through the volume `site`.
    sequence = "".join(map("".join, product("ACGT", repeat=6)))
    try:
        assert "default-remove_old_samples is deployed" in _run("bash", "-ec", start)
        address = _run(*compose, "port", "lab-web", "8000").strip()
        with httpx.Client(base_url=f"http://{address}", timeout=120, trust_env=False) as browser:
            for one in (sequence, "GA" * 100):
                assert browser.post("/samples", data={"sequence": one}).status_code == 302
            wait_until_sync(lambda: browser.get("/samples/1").json()["progress"], timeout_s=120)
            assert browser.post("/report").json() == {"GAGAGA": 104, "AGAGAG": 103}
            wait_until_sync(lambda: browser.get("/samples/1").json().get("gc_percent") == 50, timeout_s=120)
    finally:
        _run(*compose, "down", "--volumes")
