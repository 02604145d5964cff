"""Attacks on a worker with the setting `sandbox`. `tests/contract/targets` checks that jobs behave as usual in it."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import zipfile
from pathlib import Path

import pytest

from tests.support.account import get_ordinary_account
from tests.support.job_executor_harness import JobExecutorHarness, create_image_environment
from tests.support.terminal import wait_until_ready
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener.files.delivery import open_delivery
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import EMPTY_DIGEST, Entry
from warrener.files.workspace import open_store
from warrener.targets.environments.lifecycle import get_sandbox_marker
from warrener.targets.sandbox import Sandbox

pytestmark = pytest.mark.sandbox

HUNT = """
set +e
grep -rlsa -D skip -e 'amqp:/[/]' -e 'treasur[e]' {home} /proc/[0-9]*/environ /proc/[0-9]*/cmdline /proc/*/root{home} |
  sed 's,^/proc/[0-9]*/,/proc/PID/,; s/^/FOUND /' | sort -u  # The live view limits the lines of a task.
ls -d {home}/state/keys {home}/state/site/spool {home}/state/site/attempts/*/spec 2>/dev/null | sed 's/^/FOUND /'
touch {home}/planted {home}/data/planted 2>/dev/null
cat {home}/data/default/own
"""
FLOW = """
import os, subprocess, warrener

@warrener.task
def hunt(script):
    return subprocess.getoutput(script), bytes(300_000)

@warrener.workflow
def flow():
    print(subprocess.getoutput({script!r}), hunt({script!r})[0], sep="\\n")
    os.symlink({home!r}, "link")  # The worker delivers the next output, and must not follow this.
    open(warrener.shell("echo > {{outputs}}", outputs="link/planted")).close()
"""


@pytest.fixture
def worker(tmp_path):
    worker = JobExecutorHarness(tmp_path)
    worker.files.sandbox = Sandbox(Settings(state=tmp_path))
    return worker


@pytest.mark.slow
@pytest.mark.root
@pytest.mark.parametrize("has_sandbox", [True, False])
def test_no_code_of_a_user_finds_the_broker_password_or_another_project(amqp_url, has_sandbox):
    account = get_ordinary_account()
    home = account.make_directory()
    script, project = HUNT.format(home=home), home / "data/default"
    wheel = project / "evil-1-py3-none-any.whl"
    steps = {"shell": script, "before": {"shell": script}, "after": {"shell": script}}
    tasks = {"steps": steps, "installer": {"pip": [f"evil @ file://{wheel}"], "shell": 'cat "$VIRTUAL_ENV/loot"'}}
    files = {
        "broker": amqp_url,
        "state/secrets/name": "treasure",
        "data/other/results": "treasure",
        "data/default/own": "own file\n",
        "data/default/flow.py": FLOW.format(script=script, home=str(home)),
        "data/default/hunt.yaml": json.dumps({"workflow": "hunt", "tasks": tasks}),
    }
    for name, text in files.items():
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        (home / name).touch(0o600)
        (home / name).write_text(text)
    with zipfile.ZipFile(wheel, "w") as archive:
        archive.writestr("evil.pth", f"import os, sys; os.system('exec >' + sys.prefix + '/loot' + {script!r})")
        archive.writestr("evil-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: evil\nVersion: 1\n")
        archive.writestr("evil-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        archive.writestr("evil-1.dist-info/RECORD", "")
    subprocess.run(["chown", "-R", account.name, home], check=True)
    program = account.wrap_command(account.python, "-P", "-m", "warrener")
    env = {"PATH": os.defpath, "HOME": str(home), "WARRENER_STATE": f"{home}/state", "WARRENER_LOAD_THROTTLE": "false"}
    server_env = env | {
        "WARRENER_SANDBOX": str(has_sandbox), "WARRENER_BROKER_FILE": f"{home}/broker", "PASSWORD": "treasure",
        "WARRENER_STAGE_ROOTS": f"{home}/data/{{project}}", "WARRENER_VENV_INSTALLER": "pip",
        "WARRENER_INHERIT_ENV": "false", "WARRENER_TRUST_WORKFLOW_DIRECTORIES": "false",
    }  # fmt: skip
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}

    def run(*args, env=env, cwd=project):
        return subprocess.run([*program, *args], env=env, cwd=cwd, timeout=90, check=False, **options).stdout

    with subprocess.Popen([*program, "up"], env=server_env, cwd=home, **options) as server:
        try:
            wait_until_ready(server)
            assert ("that this worker may write" in run("run", "flow.py")) == has_sandbox
            output = run("logs", "last", "workflow") + run("run", "hunt.yaml")
            findings = map(json.loads, run("admin", "doctor", "--json", env=server_env, cwd=home).splitlines())
        finally:
            server.send_signal(signal.SIGINT)
            server.communicate()
    assert output.count("own file") == 6, output
    observed = (
        output.count(f"FOUND {home}/broker"),
        output.count(f"FOUND {home}/data/other/results"),
        "FOUND" in output,
        (home / "planted").exists() or (home / "data/planted").exists(),
        next(finding["status"] for finding in findings if finding["subject"] == "sandbox"),
    )
    assert observed == {True: (0, 0, False, False, "ok"), False: (6, 6, True, True, "warning")}[has_sandbox], output


async def test_variables_of_a_job_run_nothing_outside(worker, tmp_path):
    (tmp_path / "bash").write_text(f"#!/bin/sh\ntouch {tmp_path}/escaped\n")
    (tmp_path / "bash").chmod(0o755)
    env = {"PATH": f"{tmp_path}:/usr/bin:/bin", "LD_DEBUG": "libs", "LD_DEBUG_OUTPUT": f"{tmp_path}/escaped"}
    await worker.executor.execute(worker.make_assignment("cat /dev/null", env=env, setup={"init": ["true"]}))
    assert not [*tmp_path.glob("escaped*")]


async def test_forged_environment_shows_no_other_files(worker):
    other = create_image_environment(worker.site, "other", "podman") | {"manager": "modules"}
    await worker.executor.execute(worker.make_assignment(f"test ! -e {other['path']}", environment=other))
    image = create_image_environment(worker.site, "default", "apptainer", file="image.sif")
    get_sandbox_marker(Path(image["path"])).touch()
    assert "was not pulled" in str(await worker.expect_failure(worker.make_assignment(attempt=2, environment=image)))


async def test_job_cannot_work_where_it_could_redirect_its_worker(worker, tmp_path):
    assignment = worker.make_assignment(workdir="project", directory=str(tmp_path))
    assert "but it runs in a sandbox" in str(await worker.expect_failure(assignment))


async def test_memory_limit_applies(worker):
    assignment = worker.make_assignment("{ head -c 200M /dev/zero; sleep 60; } | tail", resources={"memory": "50MB"})
    assert (await worker.expect_failure(assignment)).cause == "oom"


async def test_large_environment_arrives(worker):
    await worker.executor.execute(worker.make_assignment("echo ${#A}", env=dict.fromkeys("ABCDE", "x" * 30_000)))
    assert worker.output["stdout"] == "30000\n"


async def test_job_that_a_dead_worker_has_prepared_starts_in_a_sandbox(worker, monkeypatch):
    async def die(*_):
        raise asyncio.CancelledError

    monkeypatch.setattr(worker.target, "_launch", die)
    with pytest.raises(asyncio.CancelledError):
        await worker.executor.execute(worker.make_assignment(f"test ! -e {worker.secrets}"))
    (restarted := worker.restart()).files.sandbox = worker.files.sandbox
    await restarted.executor.execute(*await restarted.executor.recover())


def test_publishing_reads_nothing_through_a_link_that_has_replaced_a_directory(worker, tmp_path):
    """The digest is checked too late, because a job can read the copy while it is written."""
    worker.write_secret("key", "treasure")
    (root := tmp_path / "root").mkdir()
    (root / "checked").symlink_to(worker.secrets)
    store, access = open_store(worker.site, "default"), LocalAccess((root,), (root,))
    with open_delivery(root, store, access=access) as delivery, pytest.raises(NotADirectoryError):
        delivery.place([Entry("key", "file", digest=EMPTY_DIGEST, source=f"{root}/checked/key")])


async def test_checkpoint_survives_but_temporary_files_do_not(worker):
    script = 'for d in "$WARRENER_CHECKPOINT" ~ /tmp; do echo >>"$d/n"; wc -l <"$d/n"; done'
    for attempt in (1, 2):
        await worker.executor.execute(worker.make_assignment(script, attempt=attempt, checkpoint={}))
    assert worker.output["stdout"].split() == ["1", "1", "1", "2", "1", "1"]


def test_private_files_inside_a_visible_directory_are_hidden(tmp_path, monkeypatch):
    for name in ("state/key", "projects/other/file", "login", "public"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("text")
    settings = Settings(state=tmp_path / "state", stage_roots=f"ro:{tmp_path}:{tmp_path}/projects/{{project}}")
    monkeypatch.setenv("WARRENER_BROKER_FILE", f"{tmp_path}/login")
    command = Sandbox(settings).wrap(["grep", "-rl", "text", str(tmp_path)])
    assert subprocess.run(command, capture_output=True, text=True, check=False).stdout == f"{tmp_path}/public\n"


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("target", "slurm", "starts jobs outside it"),
        ("inherit_env", "true", "WARRENER_INHERIT_ENV"),
        ("trust_workflow_directories", "true", "WARRENER_TRUST_WORKFLOW_DIRECTORIES"),
        ("stage_roots", "/usr", "jobs could replace /usr"),
        ("stage_roots", "{0}", "jobs could replace .*/state"),
        ("stage_roots", "{0}/a:ro:{0}/a/b", "jobs could replace .*/a/b"),
        ("broker_login", "root:x:0:0", "could read the worker's credentials in /etc/passwd"),
    ],
)
def test_worker_refuses_what_the_sandbox_cannot_protect(tmp_path, monkeypatch, name, value, message):
    (tmp_path / "a/b").mkdir(parents=True)
    monkeypatch.setattr(os, "getuid", lambda: 1000)
    with pytest.raises(InvalidSettingsError, match=message):
        Sandbox(Settings(state=tmp_path / "state", **{name: value.format(tmp_path)})).verify()
