"""An ordinary user leaves runs on a cluster with `--on`, and picks them up later."""

from __future__ import annotations

import json
import signal
import subprocess
from collections.abc import Iterator

import pytest
from uv import find_uv_bin

from tests.support.cluster_project import Project, open_project
from tests.support.servers.slurm import SlurmServer
from tests.support.waiting import wait_until_sync
from tests.support.wheels import write_wheel
from warrener.config.state_directory import read_record
from warrener_services.cli.launch.other_hosts import request_handover

pytestmark = [pytest.mark.ssh, pytest.mark.slow, pytest.mark.timeout(300)]

ON_SLURM = ("--on", "HPC", "--target", "slurm")
UV_PROJECT = """
[project]
name = "lab"
version = "1"
requires-python = ">=3.11"
dependencies = ["scoring"]
[tool.uv]
no-index = true
find-links = ["{wheels}"]
"""


@pytest.fixture
def project(slurm: SlurmServer) -> Iterator[Project]:
    """A project with a chain of two jobs. The first one waits for the file `go` in the cluster's home directory."""
    with open_project(slurm) as opened:
        opened.link_installation()
        opened.env["WARRENER_IDLE_TIMEOUT"] = "1s"
        (opened.directory / "in.txt").write_text("a\n")
        # Written as `~/go`, the file would count for the cache.
        first = "echo first >>~/started; until (cd; [ -e go ]); do sleep 0.1; done; tr a b <in.txt >middle.txt"
        tasks = {
            "first": {"inputs": "in.txt", "outputs": "middle.txt", "shell": first},
            "second": {
                "inputs": "middle.txt",
                "outputs": "out.txt",
                "shell": "echo second >>~/started; tr b c <middle.txt >out.txt",
            },
        }
        opened.write("w.yaml", tasks=tasks, publish="out.txt")
        yield opened


def list_started(project: Project) -> list[str]:
    path = project.remote_home / "started"
    return path.read_text().split() if path.exists() else []


def has_server(project: Project) -> bool:
    return read_record(project.remote_directory / ".warrener") is not None


def get_status(project: Project, run: str = "last") -> dict[str, object]:
    output = project.run("warrener", "status", run, "--json")
    return dict(json.loads(output[output.index("{") :]))


def test_run_finishes_without_the_laptop_and_one_command_delivers_its_results(project: Project) -> None:
    command = project.start("warrener", "run", "w.yaml", *ON_SLURM)
    wait_until_sync(lambda: list_started(project), timeout_s=100)
    command.send_signal(signal.SIGHUP)
    command.communicate(timeout=60)
    (project.remote_home / "go").touch()
    wait_until_sync(lambda: not has_server(project), timeout_s=100)
    assert list_started(project) == ["first", "second"]

    assert "To download its results" in project.run("warrener", "status", "last")
    project.run("sh", "-c", "mkdir notes && cd notes && python -m warrener_services.cli status last --watch")
    assert project.read_lines("results/out.txt") == ["c"]
    project.run("warrener", "run", "w.yaml", *ON_SLURM)
    assert list_started(project) == ["first", "second"]


def test_next_command_resumes_the_run_of_a_killed_server(project: Project) -> None:
    project.run("warrener", "run", "w.yaml", *ON_SLURM, "--detach")
    wait_until_sync(lambda: list_started(project), timeout_s=100)
    project.kill_server(project.remote_directory)
    (project.remote_home / "go").touch()
    project.run("warrener", "why", "last")
    assert project.run("warrener", "down").startswith("The server on HPC exits by itself")
    wait_until_sync(lambda: not has_server(project), timeout_s=100)
    assert (get_status(project)["state"], list_started(project)) == ("succeeded", ["first", "second"])


def test_ctrl_c_stops_the_run_and_the_project_remembers_where_each_run_is(project: Project) -> None:
    command = project.start("warrener", "run", "w.yaml", *ON_SLURM)
    wait_until_sync(lambda: list_started(project), timeout_s=100)
    command.send_signal(signal.SIGINT)
    assert "was interrupted" in command.communicate(timeout=100)[0]
    remote = get_status(project)
    assert remote["state"] == "cancelled"

    (project.directory / "go").touch()
    project.run("warrener", "run", "w.yaml")
    assert get_status(project)["state"] == "succeeded"
    assert get_status(project, str(remote["id"]))["state"] == "cancelled"


def test_command_does_not_recreate_a_deleted_project(project: Project) -> None:
    command = project.start("warrener", "run", "w.yaml", *ON_SLURM)
    wait_until_sync(lambda: list_started(project), timeout_s=100)
    directory = project.remote_directory
    directory.rename(project.remote_home / "trash")
    output, _ = command.communicate(timeout=100)
    (project.remote_home / "go").touch()
    assert "was deleted" in output
    assert "warrener cancel" not in output
    assert not directory.exists()


def test_command_on_another_login_node_finds_the_server(project: Project) -> None:
    project.run("warrener", "run", "w.yaml", *ON_SLURM, "--detach")
    wait_until_sync(lambda: list_started(project), timeout_s=100)
    record = read_record(project.remote_directory / ".warrener")
    output, _ = project.start_on_login_node("login2", "cancel", "last", "--wait").communicate(timeout=100)
    assert "has ended: cancelled" in output
    assert read_record(project.remote_directory / ".warrener") in (record, None)


def test_other_version_leaves_unfinished_runs_alone(project: Project) -> None:
    project.run("warrener", "run", "w.yaml", *ON_SLURM, "--detach")
    hosted = project.remote_directory / ".warrener/hosted.json"
    own = hosted.read_text()
    hosted.write_text(json.dumps(json.loads(own) | {"installation": "0.1.0-old"}))
    assert "0.1.0-old/bin/warrener runs" in project.run("warrener", "status", "last", exit_code=2)
    project.kill_server(project.remote_directory)
    assert "another version" in project.run("warrener", "status", "last", exit_code=2)
    hosted.write_text(own)
    project.run("warrener", "cancel", "last", "--wait")


def test_impossible_requests_are_explained(project: Project) -> None:
    project.write("local.yaml", tasks={"a": {"target": "local", "shell": "true"}})
    assert "asks for your own machine" in project.run("warrener", "run", "local.yaml", *ON_SLURM, exit_code=2)
    functions = "@task(target='local')\ndef a(): pass\n@workflow\ndef main(): a()\n"
    (project.directory / "local.py").write_text(f"from warrener import task, workflow\n{functions}")
    assert "a: target: `local` asks" in project.run("warrener", "run", "local.py", *ON_SLURM, exit_code=2)
    output = project.run("warrener", "run", "w.yaml", *ON_SLURM, exit_code=2, WARRENER_TARGET_PYTHON="python0")
    assert "HPC has no Python" in output
    output = project.run("warrener", "run", "w.yaml", "--on", "HPC:/proc/p", exit_code=2)
    assert "cannot write to /proc/p" in output
    assert "--on HOST:DIRECTORY" in output


def test_commands_say_that_the_disk_is_full(project: Project) -> None:
    disk = project.remote_home / "warrener-projects"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m", "tmpfs", disk], check=True)
    try:
        project.run("warrener", "run", "w.yaml", *ON_SLURM, "--detach")
        subprocess.run(["dd", "if=/dev/zero", f"of={project.remote_directory}/filler", "bs=4k"], check=False)
        output, _ = project.start("warrener", "why", "last").communicate(timeout=100)
    finally:
        project.kill_server(project.remote_directory)
        (project.remote_home / "go").touch()
        subprocess.run(["umount", "--lazy", disk], check=True)
    assert "is full; runs wait until there is space" in output


def test_data_sheets_and_results_may_be_on_the_cluster(project: Project) -> None:
    data = project.remote_home / "data"
    project.run("mkdir", data)
    (data / "samples.csv").write_text(f"sample,path\nA,{data}/a.txt\n")
    task = {
        "for_each": {"table": f"{data}/samples.csv"},
        "inputs": "{{ path }}",
        "outputs": "{{ sample }}.txt",
        "shell": "cp {{ inputs }} {{ outputs }}",
    }
    project.write("w.yaml", tasks={"copy": task}, publish={"to": f"{data}/results", "files": "*.txt"})
    assert f"{data}/a.txt" in project.run("warrener", "validate", "w.yaml", "--on", "HPC", exit_code=2)
    (data / "a.txt").write_text("a")
    assert "is valid: workflow w, 1 task." in project.run("warrener", "validate", "w.yaml", "--on", "HPC")
    assert "Results on HPC: " in project.run("warrener", "run", "w.yaml", *ON_SLURM)
    assert (data / "results/A.txt").read_text() == "a"
    (data / "results/A.txt").unlink()  # The test's laptop could otherwise see the file.
    assert "was made by the task copy[A]" in project.run("warrener", "why", data / "results/A.txt")


def test_login_node_shares_the_cache_although_the_user_has_another_name_there(project: Project) -> None:
    write_wheel(project.remote_home, "scoring", 1)
    (project.directory / "pyproject.toml").write_text(UV_PROJECT.format(wheels=project.remote_home))
    functions = "@task(cache=True)\ndef a(): import scoring\n@workflow\ndef main(): a()\n"
    (project.directory / "flow.py").write_text(f"from warrener import task, workflow\n{functions}")
    project.run(find_uv_bin(), "lock")
    project.run("warrener", "run", "flow.py", *ON_SLURM, LOGNAME="laptop-user")
    project.run("cp", "flow.py", "pyproject.toml", "uv.lock", project.remote_directory)
    output, _ = project.start_on_login_node("login2", "run", "flow.py", "--target", "slurm").communicate(timeout=100)
    assert "0 ran, 1 cached" in output


def test_run_is_refused_if_the_cluster_lacks_an_input(project: Project) -> None:
    project.write("w.yaml", tasks={"count": {"inputs": ["in.txt", "/absent/reads.fq"], "shell": "wc {{ inputs }}"}})
    output = project.run("warrener", "run", "w.yaml", *ON_SLURM, "--detach", exit_code=2)
    assert "count would fail: the job's input /absent/reads.fq does not exist" in output


def test_detached_run_warns_at_once_of_an_allowed_failure_and_a_wrong_partition(project: Project) -> None:
    count = {"inputs": ["in.txt", "/absent/reads.fq"], "shell": "wc {{ inputs }}", "allow_failure": True}
    project.write("w.yaml", tasks={"count": count})
    output = project.run("warrener", "run", "w.yaml", *ON_SLURM, "--detach", "--batch-options=--partition=lnog")
    assert "warning: count will fail: the job's input /absent/reads.fq does not exist" in output
    assert "warning: Slurm rejects a job with this run's batch options" in output


def test_detached_run_names_the_directory_in_which_commands_find_it(project: Project) -> None:
    project.run("mkdir", "workflow")
    project.write("workflow/w.yaml", tasks={"a": {"shell": "true"}})
    output = project.run("warrener", "run", "workflow/w.yaml", *ON_SLURM, "--detach")
    assert "To follow it: cd workflow && warrener status" in output
    project.run("sh", "-c", "cd workflow && python -m warrener_services.cli status last --watch")


def test_profile_is_validated_and_checked_on_its_host(project: Project) -> None:
    profile = '[profiles.hpc]\non = "HPC"\ntarget = "slurm"\nbatch_options = "--partition=lnog"\n'
    (project.directory / "warrener.toml").write_text(profile)
    project.write("w.yaml", tasks={"count": {"inputs": ["in.txt", "/absent/reads.fq"], "shell": "wc {{ inputs }}"}})
    assert "the job's input /absent" in project.run("warrener", "validate", "w.yaml", "--profile", "hpc", exit_code=2)
    output = project.run("warrener", "admin", "targets", "check", "--profile", "hpc", exit_code=1)
    assert str(project.remote_home) in output
    assert "invalid partition" in output


def test_dry_run_and_debugger_say_that_they_call_functions_on_the_laptop(project: Project) -> None:
    functions = "@task\ndef a(): 1 / 0\n@workflow\ndef main(): a()\n"
    (project.directory / "flow.py").write_text(f"from warrener import task, workflow\n{functions}")
    assert "depend on files on HPC" in project.run("warrener", "run", "flow.py", *ON_SLURM, "--dry-run")
    project.run("warrener", "run", "flow.py", "--on", "HPC", exit_code=1)
    output = project.run("sh", "-c", "echo quit | python -m warrener_services.cli debug last", exit_code=1)
    assert "without the files on HPC" in output


def test_debug_opens_a_shell_on_the_cluster_and_the_web_ui_needs_a_login(project: Project) -> None:
    project.write("w.yaml", tasks={"fail": {"inputs": "in.txt", "shell": "false"}})
    project.run("warrener", "run", "w.yaml", *ON_SLURM, exit_code=1)
    shell = project.run("sh", "-c", "echo 'echo $(cat in.txt) in $HOME' | python -m warrener_services.cli debug last")
    assert f"a in {project.remote_home}" in shell

    with project.start("warrener", "ui", "--no-browser") as ui:
        try:
            assert ui.stdout is not None
            base_url, _, code = ui.stdout.readline().strip().partition("/login#code=")
            browser = ("curl", "-s", "-c", "cookies", "-b", "cookies", "-H", f"Origin: {base_url}")
            assert "token is missing" in project.run(*browser, f"{base_url}/api/v1/runs")
            project.run(*browser, "--json", json.dumps({"code": code}), f"{base_url}/login")
            assert '"state":"failed"' in project.run(*browser, f"{base_url}/api/v1/runs")
        finally:
            ui.send_signal(signal.SIGINT)


def test_server_job_hands_over_to_its_successor(project: Project, slurm: SlurmServer) -> None:
    def list_server_jobs(state: str) -> list[str]:
        jobs = (line.split() for line in slurm.run("squeue", "-h", "-t", state, "-o", "%i %j").splitlines())
        return [job for job, name in jobs if name.startswith("warrener-server")]

    project.run("warrener", "run", "w.yaml", *ON_SLURM, "--detach", WARRENER_SERVER_JOB="--mem=100M --time=30")
    wait_until_sync(lambda: list_started(project) and list_server_jobs("PENDING"), timeout_s=100)
    (successor,) = list_server_jobs("PENDING")
    slurm.run("scontrol", "update", f"JobId={successor}", "Dependency=")
    wait_until_sync(lambda: list_server_jobs("RUNNING") == [successor] and list_server_jobs("PENDING"), timeout_s=100)
    slurm.run("scancel", successor)
    (project.remote_home / "go").touch()
    wait_until_sync(lambda: list_started(project) == ["first", "second"], timeout_s=100)
    wait_until_sync(lambda: not list_server_jobs("PENDING,RUNNING"), timeout_s=100)
    assert get_status(project)["state"] == "succeeded"
    assert not list_server_jobs("PENDING,RUNNING")


def test_commands_do_not_replace_the_server_of_a_job(project: Project) -> None:
    project.env |= {"WARRENER_SERVER_JOB": "--mem=100M", "WARRENER_IDLE_TIMEOUT": "5m"}
    (project.remote_home / "go").touch()
    project.run("warrener", "run", "w.yaml", *ON_SLURM)
    first = read_record(project.remote_directory / ".warrener")
    project.run("warrener", "run", "w.yaml", *ON_SLURM)
    last = read_record(project.remote_directory / ".warrener")
    request_handover(project.remote_directory / ".warrener")  # The job then ends.
    assert last == first


def test_server_job_warns_at_once_of_a_function_that_a_handover_may_fail(project: Project) -> None:
    source = "import uuid\nfrom warrener import workflow\n@workflow\ndef main():\n    return uuid.uuid4().hex\n"
    (project.directory / "flow.py").write_text(source)
    output = project.run("warrener", "run", "flow.py", *ON_SLURM, "--detach", WARRENER_SERVER_JOB="--mem=100M")
    assert "flow.py:5: uuid.uuid4() gives another value" in output
    project.run("warrener", "status", "last", "--watch")
