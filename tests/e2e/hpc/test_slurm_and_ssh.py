"""Workflows whose jobs run on a real Slurm or over a real SSH server, including when their worker is killed."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.support.servers.installation import LocalInstallation
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.sshd import SshServer
from tests.support.ssh import get_shared_sshd
from tests.support.terminal import Terminal, wait_until_ready
from tests.support.waiting import wait_until_sync
from warrener import Client, InvalidWorkflowError
from warrener.workflows.loader import load_workflow

MEAN = """\
workflow: mean
defaults:
  retries: {count: 2, delay: 10s}
tasks:
  samples:
    stage: [{from: "file:samples.txt", to: samples.txt}]
  summarise:
    inputs: [samples.txt]
    before: {argv: [mkdir, report]}
    resources: {cpus: 1, memory: 200MiB}
    timeout: 10m
    shell: |
      echo "summing up" > "$WARRENER_PROGRESS"
      awk '{ sum += $1 } END { print NR " samples, mean " sum / NR }' samples.txt > report/summary.txt
    outputs: [report]
  deliver:
    stage: [{from: report/, to: "file:results/{{ run.id }}/"}]
"""
COUNT = """\
workflow: count
tasks:
  one:
    argv: [sh, -c, 'echo ran | tee -a DIR/count > count; until [ -e DIR/go ]; do sleep 0.2; done; echo it is done']
  two:
    needs: [one]
    argv: [sh, -c, 'wc -l < count > "$WARRENER_OUTPUT"']
"""


FILES = """\
workflow: files
publish: {files: [data, done, "plots/*"], to: published}
tasks:
  bring:
    stage: [{from: "file:words", to: data/words}]
  sort:
    needs: [bring]
    shell: |
      umask 027
      mkdir -p done/deep done/empty plots
      sort data/words > done/deep/sorted
      ln -s deep/sorted done/latest
      printf '#!/bin/sh' > done/run; chmod 755 done/run
      touch plots/a.png plots/b.png plots/waste
      echo changed > data/other
    inputs: [data]
    outputs: [done, "plots/*.png"]
  go-on:
    needs: [sort]
    shell: |
      umask 027
      echo d >> done/deep/sorted; rm done/run
      wc -l < data/words > done/count
    inputs: [data, done]
    outputs: [done]
  forgets:
    needs: [go-on]
    allow_failure: true
    argv: [touch, new]
    inputs: [data/words]
    outputs: [new, nothing]
"""

EXPECTED_FILES = {
    "data/words": (0o644, "b\nc\na\n"),
    "done/deep/sorted": (0o640, "a\nb\nc\nd\n"), "done/latest": "deep/sorted",
    "done/empty": "directory", "done/count": (0o640, "3\n"),
    "plots/a.png": (0o640, ""), "plots/b.png": (0o640, ""),
}  # fmt: skip


def describe_files(directory: Path) -> dict[str, object]:
    """Return the files in a directory with their modes and texts, its symlinks, and its empty directories."""
    found: dict[str, object] = {}
    for path in directory.glob("[!.]*/**/*"):
        if path.is_symlink():
            found[str(path.relative_to(directory))] = str(path.readlink())
        elif path.is_file() or not any(path.iterdir()):
            there = "directory" if path.is_dir() else (path.stat().st_mode & 0o7777, path.read_text())
            found[str(path.relative_to(directory))] = there
    return found


TARGET_SETTINGS = {
    "slurm": lambda directory: {"WARRENER_TARGET": "slurm"},
    "ssh": lambda directory: {"WARRENER_TARGET": f"ssh://127.0.0.1:{get_shared_sshd().port}{directory}/there"},
    "slurm by ssh": lambda directory: {
        "WARRENER_TARGET": "slurm+" + TARGET_SETTINGS["ssh"](directory)["WARRENER_TARGET"]
    },
}
"""The settings that choose where jobs run."""


@pytest.fixture
def terminal(request: pytest.FixtureRequest, tmp_path: Path, sshd: SshServer, slurm: SlurmServer) -> Terminal:
    terminal, cluster = Terminal.create(tmp_path), slurm.env if "slurm" in request.param else {}
    # An SSH login lacks the variables that point to the test's Slurm cluster, so this wrapper sets them.
    python = tmp_path / "python"
    python.write_text("\n".join(["#!/bin/sh", *(f"export {name}='{value}'" for name, value in cluster.items())]))
    python.write_text(f'{python.read_text()}\nexec {sys.executable} "$@"\n')
    python.chmod(0o755)
    terminal.environment.update(cluster, WARRENER_SSH=str(sshd.client))
    terminal.environment.update(
        TARGET_SETTINGS[request.param](tmp_path), WARRENER_SLOTS="50", WARRENER_TARGET_PYTHON=str(python)
    )
    (tmp_path / "count.yaml").write_text(COUNT.replace("DIR", str(tmp_path)))
    return terminal


@pytest.mark.parametrize("terminal", ["slurm", "ssh"], indirect=True)
def test_remote_jobs_survive_their_worker(terminal: Terminal) -> None:
    up = terminal.start("up")
    try:
        wait_until_ready(up)
        run = terminal.submit("count.yaml").split()[0]
        wait_until_sync((count := terminal.directory / "count").exists)
    finally:
        up.kill()
        up.communicate()
    count.with_name("go").touch()
    with terminal.run_up():
        terminal.run("resume", run)  # This supplies the variables that jobs on a login node inherit.
        assert "succeeded" in terminal.check_output("status", run, "--watch")
        assert "it is done" in terminal.check_output("logs", run, "one")
        assert count.read_text() == "ran\n"


@pytest.mark.parametrize("terminal", ["slurm by ssh"], indirect=True)
def test_workflow_with_declared_files_gives_same_result_on_every_target(terminal: Terminal) -> None:
    (terminal.directory / "files.yaml").write_text(FILES)
    (terminal.directory / "mean.yaml").write_text(MEAN)
    (terminal.directory / "words").write_text("b\nc\na\n")
    (terminal.directory / "samples.txt").write_text("1\n2\n6\n")
    with terminal.run_up(), Client(f"unix:{terminal.directory}/state/gateway.sock") as client:
        experiment = client.submit(terminal.directory / "mean.yaml")
        run = terminal.submit("files.yaml").split()[0]
        experiment.result(timeout=90)
        assert (terminal.directory / "results" / experiment.id / "summary.txt").read_text() == "3 samples, mean 3\n"
        assert "succeeded" in terminal.check_output("status", run, "--watch")
        assert "its output nothing does not exist" in terminal.check_output("status", f"{run}/forgets")
    assert describe_files(terminal.directory / "published") == EXPECTED_FILES


@pytest.mark.rabbitmq
def test_workflow_gives_same_result_across_sites_without_shared_directory(
    tmp_path: Path, slurm: SlurmServer, sshd: SshServer
) -> None:
    (tmp_path / "words").write_text("b\nc\na\n")
    text = (
        FILES.replace("file:words", f"file:{tmp_path}/words")
        .replace("to: published", f"to: {tmp_path}/published")
        .replace("[bring]", "[bring]\n    site: west")
    )
    text = text.replace("inputs: [data, done]", "inputs: [data, done]\n    target: hpc")
    text = text.replace("[go-on]", "[go-on]\n    site: west")
    with LocalInstallation(tmp_path, database="sqlite", settings={"WARRENER_STAGE_ROOTS": str(tmp_path)}) as fleet:
        fleet.start("scheduler", "gateway", "data_staging")
        hpc = {"WARRENER_TARGET_NAME": "hpc", "WARRENER_TARGET": "slurm", **slurm.env}
        for site, more in ("west", {}), ("login", hpc):
            fleet.run(
                site, [sys.executable, "-m", "warrener_services.job_submission"], **more,
                WARRENER_SITE=site, WARRENER_SITE_ROOT=str(tmp_path / site), WARRENER_SSH=str(sshd.client),
                WARRENER_OTHER_SITES=f"local=ssh://127.0.0.1:{sshd.port}{fleet.state}/site",
                WARRENER_OTHER_SITES_PYTHON=sys.executable,
            )  # fmt: skip
        fleet.wait_until("gateway", (fleet.state / "gateway.sock").exists)
        with Client(f"unix:{fleet.state}/gateway.sock") as client:
            run = client.submit(load_workflow(text).definition)
            run.result(timeout=90)
        assert describe_files(tmp_path / "published") == EXPECTED_FILES
        assert all(any((tmp_path / site / "store").iterdir()) for site in ("west", "login"))


TARGETS = """\
targets:
  hpc:
    defaults: {memory: 50MiB, timeout: 5m}
    max: {memory: 1GiB, timeout: 1h}
    options: {partition: [large]}
    init: ['module() { if [ "$2" = sim/1 ]; then export LOADEDMODULES=sim/1 SIM=loaded; fi; }']
programs:
  sim: {hpc: {argv: [printenv], modules: [sim/1]}}
  broken: {hpc: {argv: [printenv], modules: [sim/2]}}
"""
NAMED = """\
workflow: named
tasks:
  sim:
    program: sim
    args: [SIM, SLURM_JOB_PARTITION, SLURM_MEM_PER_NODE]
    target: hpc
    target_options: {partition: large}
  broken:
    allow_failure: true
    program: broken
    target: hpc
"""


def test_jobs_use_programs_and_options_from_targets_file(tmp_path: Path, slurm: SlurmServer) -> None:
    terminal = Terminal.create(tmp_path)
    slurm.run("scontrol", "create", "PartitionName=large", "Nodes=ALL", "State=UP")
    terminal.environment.update(slurm.env, WARRENER_TARGET="slurm", WARRENER_TARGET_NAME="hpc")
    (tmp_path / "targets.yaml").write_text(TARGETS)
    (tmp_path / "named.yaml").write_text(NAMED)
    (tmp_path / "wrong.yaml").write_text(NAMED.replace("partition: large", "partition: small"))
    with terminal.run_up():
        assert "created" in terminal.check_output("admin", "apply", "targets.yaml")
        refused = terminal.run("submit", "wrong.yaml")
        assert refused.returncode == 2
        assert "jobs on hpc cannot use the partition 'small'; allowed values: large" in refused.stderr
        run = terminal.submit("named.yaml").split()[0]
        assert "succeeded" in terminal.check_output("status", run, "--watch")
        assert terminal.check_output("logs", run, "sim").split() == ["loaded", "large", "50"]
        assert "the module sim/2 cannot be loaded on this host" in terminal.check_output("status", f"{run}/broken")
        checked = terminal.run("admin", "targets", "check", "hpc")
        assert checked.returncode == 1
        for description in (
            "Slurm accepts the partition large",
            "each line succeeds",
            "sim is installed",
            "sim/2 cannot be loaded",
        ):
            assert description in checked.stdout
        assert "settings are for the target hpc" in terminal.run("admin", "targets", "check", "other").stderr


@pytest.mark.slow
def test_account_worker_runs_only_jobs_of_its_owner(tmp_path: Path) -> None:
    terminal = Terminal.create(tmp_path)
    terminal.environment.update(WARRENER_TARGET_NAME="hpc", WARRENER_ACCOUNT="ada42")
    hpc = {"account": "per owner", "accounts": {"ada": "ada42", "bob": "chem"}}
    workflow = {"workflow": "own", "tasks": {"t": {"argv": ["true"], "target": "hpc"}}}
    workflow["tasks"]["items"] = {**workflow["tasks"]["t"], "for_each": [1, 2]}
    with terminal.run_up(), Client(f"unix:{tmp_path}/state/gateway.sock") as client:
        client.apply({"targets": {"hpc": hpc}})
        with pytest.raises(InvalidWorkflowError, match="has no account on hpc"):
            client.submit(workflow, owner="eve")
        waiting = client.submit(workflow, owner="bob")
        client.submit(workflow, owner="ada").result(timeout=60)
        advice = "WARRENER_TARGET_NAME=hpc WARRENER_ACCOUNT=chem"
        wait_until_sync(lambda: terminal.check_output("why", f"{waiting.id}/t"), lambda reason: advice in reason)
        client.pause("target/hpc")
        wait_until_sync(lambda: any(worker.state == "drained" for worker in client.list_workers()))
