"""`--target`, used by an ordinary account with real SSH and Slurm servers."""

from __future__ import annotations

import json
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import executor_uses
from tests.support.account import get_ordinary_account
from tests.support.asyncio_debug import DEBUG_ENV
from tests.support.cluster_project import CLUSTER, Project, open_project
from tests.support.servers.slurm import SlurmServer
from tests.support.waiting import wait_until_sync

pytestmark = pytest.mark.ssh

EXAMPLES = Path(__file__).parents[3] / "examples"
WHERE = 'echo "${SLURM_JOB_ID:+slurm} $HOME"'


@pytest.fixture
def project(slurm: SlurmServer) -> Iterator[Project]:
    with open_project(slurm) as project:
        yield project


@pytest.mark.samtools
def test_variant_calling_gives_the_same_results_on_every_target(project: Project) -> None:
    project.run("cp", "-r", EXAMPLES / "variant-calling", "original")
    project.run("original/prepare.py")
    results = []
    for n, target in enumerate(("local", "ssh://HPC", CLUSTER, "slurm")):
        project.run("cp", "-r", "original", n)
        project.run("warrener", "run", f"{n}/variants.yaml", "--target", target, "--quiet")
        results.append([line for line in project.read_lines(f"{n}/results/vcf/P1.vcf") if "Date=" not in line])
        assert "P2 chr10:1047" in (project.directory / f"{n}/results/somatic.svg").read_text()
    assert [line.split()[1] for line in results[0] if line[0] != "#"] == ["1308", "496"]
    assert results == [results[0]] * 4
    assert sorted(path.name[0] for path in (project.remote_home / "warrener-jobs").iterdir()) == ["1", "2"]


def test_executor_runs_any_callable_on_the_cluster(project: Project) -> None:
    (project.directory / "helper.py").write_text("def triple(n):\n    return 3 * n\n")
    shutil.copy(executor_uses.__file__, project.directory / "uses.py")
    python = get_ordinary_account().python  # SciPy's own functions are sent by name, so the cluster needs it too.
    project.run(python, "uses.py", CLUSTER, WARRENER_TARGET_PYTHON=str(python))


def test_slurm_job_gets_the_variables_of_its_own_command(project: Project) -> None:
    project.write("first.yaml", tasks={"t": {"shell": 'until [ -e "$HOME/go" ]; do sleep 0.1; done'}})
    project.write("w.yaml", tasks={"t": {"shell": 'echo "${SLURM_JOB_ID:+slurm} $SEED ${OTHER-unset}" > "$HOME/seen"'}})
    project.run("warrener", "run", "first.yaml", "--detach", SEED="1", OTHER="1")
    project.run("warrener", "run", "w.yaml", "--target", "slurm", SEED="2")
    assert project.read_lines("seen") == ["slurm 2 unset"]


def test_job_above_a_limit_is_explained_until_its_start_timeout(project: Project, slurm: SlurmServer) -> None:
    project.write("w.yaml", tasks={"t": {"shell": "true", "timeout": "1h", "start_timeout": "45s", "retries": 2}})
    slurm.run("scontrol", "create", "PartitionName=brief", "Nodes=ALL", "MaxTime=1")
    try:
        options = ("--target", CLUSTER, "--batch-options=--partition=brief", "--detach")
        project.run("warrener", "run", "w.yaml", *options, **DEBUG_ENV)
        wait_until_sync(lambda: "Waiting is unlikely to help" in project.run("warrener", "why", "last"), timeout_s=200)
        assert "queued in Slurm (Partition" in project.run("warrener", "status", "last")
        wait_until_sync(lambda: "It expired" in project.run("warrener", "why", "last/t"), timeout_s=300)
        assert "start timeout of 45 s: queued in Slurm (" in project.run("warrener", "why", "last/t")
        assert slurm.run("squeue", "-h", "-p", "brief", "-t", "all", "-o", "%T").split() == ["CANCELLED"]
    finally:
        slurm.run("scancel", "--partition=brief")
        slurm.run("scontrol", "delete", "PartitionName=brief")


def test_queued_job_is_explained_and_leaves_its_id_and_files_across_a_restart(
    project: Project, slurm: SlurmServer
) -> None:
    project.write("w.yaml", tasks={"t": {"shell": "echo why >solver.log; exit 1", "outputs": "solver.log"}})
    run = ("warrener", "run", "w.yaml", "--target", CLUSTER, "--batch-options", "--hold", "--detach")

    def get_task() -> dict:
        return json.loads(project.run("warrener", "status", "last/t", "--json"))

    project.run(*run)
    wait_until_sync(lambda: "JobHeldUser" in project.run("warrener", "why", "last"), timeout_s=200)
    queued = get_task()
    project.kill_server()
    assert (queued["state"], queued["started_at"], queued["node"]) == ("queued", None, None)
    job = queued["job_id"]
    slurm.run("scontrol", "release", job)
    wait_until_sync(lambda: not slurm.run("squeue", "-h", "-j", job).strip(), timeout_s=200)

    with project.start("warrener", "up") as up:
        try:
            assert any(line.startswith("  gateway") for line in up.stdout)
            wait_until_sync(lambda: get_task()["state"] == "failed", timeout_s=200)
            failed, status = get_task(), project.run("warrener", "status", "last")
        finally:
            up.terminate()
        up.communicate()
    assert f"{job} on n1" in status
    assert (f"target   {CLUSTER}/" in status, " with --hold" in status, "hpc-" in status) == (True, True, False)
    kept = Path(failed["partial_output_dir"])
    assert (failed["attempt"], kept.is_relative_to(project.remote_home)) == (1, True)
    assert (kept / "solver.log").read_text() == "why\n"
    assert f"{kept} on HPC" in status


def test_local_and_cluster_tasks_share_files_and_the_cache(project: Project, slurm: SlurmServer) -> None:
    options = {"mem-per-cpu": 7, "comment": "of-the-task", "contiguous": True}
    tasks = {
        "a": {"shell": f"{WHERE} >a", "outputs": "a", "target_options": options},
        "b": {
            "shell": f"(cat a; {WHERE}) >b",
            "inputs": "a",
            "outputs": "b",
            "target": "local",
            "target_options": options,
        },
        "c": {"shell": f"(cat b; {WHERE}) >c", "inputs": "b", "outputs": "c", "resources": {"cpus": 2}},
        "copy": {"stage": [{"from": "b", "to": f"sftp://HPC{project.remote_home}/b"}], "needs": ["b"]},
        "uncached": {"shell": f"{WHERE} >>{project.directory}/places"},
    }
    project.write("w.yaml", publish=["c"], tasks=tasks)
    flags = ("--target", f"{CLUSTER}/~/my%20jobs/a b", "--batch-options", "--comment=of-the-run")
    project.run("warrener", "run", "w.yaml", *flags, WARRENER_CPUS="1")
    there, here = f"slurm {project.remote_home}", f" {project.directory}"
    assert project.read_lines("results/c") == [there, here, there]
    assert (project.remote_home / "my jobs/a b/bin").is_dir()
    assert (project.remote_home / "b").read_text().splitlines() == [there, here]
    jobs = slurm.run("squeue", "-h", "-t", "all", "-o", "%k %m %O")
    assert "of-the-task 7M 1" in jobs
    assert "of-the-run" in jobs

    shutil.rmtree(project.directory / "results")
    project.run("warrener", "run", "w.yaml", WARRENER_CPUS="1")
    assert project.read_lines("results/c") == [there, here, there]
    assert project.read_lines("places") == [there, here]


@pytest.mark.parametrize("target", ["slurm", CLUSTER])
def test_run_keeps_its_target_for_commands_without_the_flag(project: Project, slurm: SlurmServer, target: str) -> None:
    script = f'echo "${{SLURM_JOB_ID:-local}}" >>{project.directory}/starts; sleep 600'
    project.write("w.yaml", tasks={"t": {"shell": script}})

    def wait_for_job(count: int) -> str:
        wait_until_sync(lambda: len(project.read_lines("starts")) == count, timeout_s=200)
        job = project.read_lines("starts")[-1]
        assert job.isdecimal()
        return job

    def is_running(job: str) -> bool:
        return job in slurm.run("squeue", "-h", "-t", "running", "-o", "%A").split()

    with project.start("warrener", "run", "w.yaml", "--target", target) as command:
        try:
            job = wait_for_job(1)
        finally:
            command.kill()
    project.wait_for_server_exit()
    assert "\ntarget " in project.run("warrener", "status", "last")
    with project.start("warrener", "run", "w.yaml") as command:
        try:
            assert command.stdout.readline().startswith("Resuming run")
            assert is_running(job)
        finally:
            command.send_signal(signal.SIGINT)
        command.communicate()
    wait_until_sync(lambda: not is_running(job), timeout_s=200)

    project.run("warrener", "rerun", "last")
    job = wait_for_job(2)
    project.kill_server()
    project.run("warrener", "cancel", "last")
    project.wait_for_server_exit()
    wait_until_sync(lambda: not is_running(job), timeout_s=200)
    assert len(project.read_lines("starts")) == 2


def test_up_has_a_default_target_and_serves_others(project: Project) -> None:
    tasks = {"t": {"shell": f"{WHERE} >>{project.directory}/places"}}
    project.write("w.yaml", tasks=tasks)
    (project.directory / "warrener.toml").write_text('[profiles.remote]\ntarget = "ssh://HPC"')
    with project.start("warrener", "up", "--target", CLUSTER) as up:
        try:
            gateway = next(line.split()[1] for line in up.stdout if line.startswith("  gateway"))
            for flags in ((), ("--target", "local"), ("--profile", "remote")):
                project.run("warrener", "run", "w.yaml", *flags)
            assert "run --detach" in project.run("warrener", "--profile", "remote", "submit", "w.yaml", exit_code=2)
            project.write("t.yaml", workflow="t", on={"datasets": ["d/*"]}, tasks=tasks)
            project.run("warrener", "deploy", "t.yaml")
            project.write("p.yaml", tasks={"p": {"shell": "true", "produces": ["d/1"], "target": "local"}})
            project.run("warrener", "run", "p.yaml")
            wait_until_sync(lambda: len(project.read_lines("places")) == 4, timeout_s=200)
            for target, message in ((CLUSTER, "uses a shared server"), ("slurm", "has no target 'slurm'")):
                flags = ("--target", target)
                assert message in project.run(
                    "warrener", "run", "w.yaml", *flags, exit_code=2, WARRENER_GATEWAY=gateway
                )
        finally:
            up.terminate()
            print(up.communicate()[0])  # noqa: T201
    home = project.remote_home
    assert project.read_lines("places") == [f"slurm {home}", f" {project.directory}", f" {home}", f"slurm {home}"]


FLOW = """
import importlib.util, os
from warrener import task, workflow

@task
def produce(n: int) -> bytes:
    assert "SLURM_JOB_ID" in os.environ and not importlib.util.find_spec("warrener_services")
    return bytes(n)

@task(target="local")
def double(data: bytes) -> bytes:
    assert "SLURM_JOB_ID" not in os.environ
    return data * 2

@task
def extend(data: bytes) -> bytes:
    return data + b"!"

@workflow
def flow(n: int) -> bytes:
    return extend(double(produce(n)))

if __name__ == "__main__":
    print("size", len(flow.options(target="slurm+ssh://HPC").run(1_000_000)))
"""


def test_python_tasks_run_on_a_cluster_without_warrener(project: Project) -> None:
    (project.directory / "flow.py").write_text(FLOW)
    (project.remote_home / "python3").symlink_to("/bin/false")  # On many clusters, only python3.11 is usable.
    assert "size 2000001" in project.run("python", "flow.py", WARRENER_TARGET_INIT="PATH=~:$PATH")


MIXED_FLOW = """
import os
from warrener import task, workflow

@task
def where() -> bool:
    return "SLURM_JOB_ID" in os.environ

@workflow
def flow() -> list[bool]:
    return [where.function(), where(), where.options(target="slurm")()]
"""


def test_calls_go_to_their_target_and_the_workflow_function_stays_local(project: Project) -> None:
    (project.directory / "flow.py").write_text(MIXED_FLOW)
    assert "Returned: [False, False, True]" in project.run("warrener", "run", "flow.py")
    assert "Returned: [False, True, True]" in project.run("warrener", "run", "flow.py", "--target", "slurm", "-j", 1)


SOURCES_FLOW = """
from pathlib import Path
from warrener import task, workflow

@task
def read(path: Path, others: dict) -> Path:
    paths = [path, Path(others["text"]), *others["directory"].glob("*.txt")]
    Path("large").write_text("".join(path.read_text() for path in paths).ljust(1_000_000))
    return Path("large")

@task
def strip(large: Path, forget: bool) -> Path:
    Path("small").write_text(Path("unnamed.txt" if forget else large).read_text().strip())
    return Path("small")

@workflow
def flow(path: Path = Path("a.txt"), forget: bool = False) -> Path:
    return strip(read(path, {"text": "b.txt", "directory": Path("more")}), forget)

if __name__ == "__main__":
    path = flow.options(target="slurm+ssh://HPC").run()
    print("got", path.read_text(), path)
"""


def test_remote_function_gets_the_source_files_that_its_arguments_name(project: Project) -> None:
    (project.directory / "flow.py").write_text(SOURCES_FLOW)
    (project.directory / "more").mkdir()
    for name in ("a.txt", "b.txt", "more/c.txt", "unnamed.txt", "large"):  # An earlier local run has left `large`.
        (project.directory / name).write_text(Path(name).stem)
    assert f"got abc {project.directory}/.warrener/" in project.run("python", "flow.py")
    output = project.run("warrener", "run", "flow.py", "--target", CLUSTER, "-p", "forget=true", exit_code=1)
    assert f" of flow on {CLUSTER}.\n" in output
    assert "unnamed.txt exists in the workflow's directory, but is not an input of this job" in output


def test_target_is_checked_by_its_url(project: Project) -> None:
    output = project.run("warrener", "admin", "targets", "check", f"{CLUSTER}:{project.remote_home}/jobs", "--job")
    assert f"{project.remote_home}/jobs" in output
    assert "no worker job-hpc-" in output


@pytest.mark.root
def test_full_disk_is_explained_and_the_advice_frees_it(project: Project, request: pytest.FixtureRequest) -> None:
    (disk := project.remote_home / "warrener-jobs").mkdir()
    if subprocess.call(["mount", "-t", "tmpfs", "-o", "size=8m", "small", disk]):
        pytest.skip("this system does not allow mounts")
    request.addfinalizer(lambda: subprocess.call(["umount", "--lazy", disk]))
    project.write("w.yaml", tasks={"t": {"shell": "cat /dev/zero >large", "outputs": "large"}})

    def expect_advice(exit_code: int) -> None:
        output = project.run("warrener", "run", "w.yaml", "--target", "ssh://HPC", exit_code=exit_code)
        assert re.search("No space left on device.*`warrener clean`", output)

    project.run("cp", "/dev/zero", disk / "other", exit_code=1)
    expect_advice(2)  # The helper cannot be installed.
    (disk / "other").unlink()
    expect_advice(1)  # The job fills the disk.
    project.run("cp", "/dev/zero", disk / "other", exit_code=1)
    expect_advice(2)  # The helper starts, but cannot write.
    project.write("w.yaml", tasks={"t": {"shell": "true"}})
    project.run("warrener", "run", "w.yaml")  # The latest run keeps its files.
    project.run("warrener", "clean", "--yes")
    helper_kib = int(subprocess.check_output(["du", "-sk", *disk.glob("*/bin")]).split()[0])
    assert shutil.disk_usage(disk).used < helper_kib * 2**10 + 2**19


def test_batch_options_without_a_target_do_not_run_jobs_locally(project: Project) -> None:
    project.write("w.yaml", tasks={"t": {"shell": "true"}})
    assert "needs --target" in project.run("warrener", "run", "w.yaml", "--batch-options=-plong", exit_code=2)


def test_unusable_target_is_reported_before_a_run_starts(project: Project) -> None:
    project.write("w.yaml", tasks={"t": {"shell": "true"}})
    for flags, message in {
        ("slrum",): "kubernetes, local, sge, sge+ssh, slurm",
        ("hpc:/scratch",): "--target: write local; slurm",
        ("ssh://127.0.0.1:1",): "refused",
        ("ssh://HPC/root/jobs",): "Permission denied",
        (CLUSTER, "--batch-options=--partiton=x"): "unrecognized option",
    }.items():
        assert message in project.run("warrener", "run", "w.yaml", "--target", *flags, exit_code=2)
    without_slurm = ("env", "PATH=/nowhere", get_ordinary_account().python, "-m", "warrener_services.cli")
    assert "sbatch cannot be started" in project.run(*without_slurm, "up", "--target", "slurm", exit_code=2)
    for task in ({"shell": "true", "target": "hpc"}, {"environment": {"pip": [], "target": "hpc"}}):
        project.write("w.yaml", tasks={"t": task})
        assert "there is no target 'hpc'" in project.run("warrener", "run", "w.yaml", exit_code=2)
    assert "no runs" in project.run("warrener", "runs").lower()


PILOT_SCRIPT = f"""
import os, sys, warrener

def get_job(n):
    return os.environ["SLURM_JOB_ID"]

@warrener.task
def call(n):
    return get_job(n)

@warrener.workflow
def calls():
    return [future.result() for future in [call.submit(n) for n in range(21)]]

if __name__ == "__main__":
    options = dict(target="{CLUSTER}", pilots=sys.argv[2] or None)
    if sys.argv[1] == "workflow":
        jobs = calls.options(**options).run()
    else:
        with warrener.Executor(**options) as pool:
            jobs = list(pool.map(get_job, range(21)))
    print(*set(jobs), sep="\\n", file=open("jobs", "w"))
"""


def write_pilot_script(project: Project) -> None:
    (project.directory / "calls.py").write_text(PILOT_SCRIPT)
    # An Executor pickles the functions of a script, which needs the same version of Python on the cluster.
    project.env["WARRENER_TARGET_PYTHON"] = str(get_ordinary_account().python)


@pytest.mark.slow
@pytest.mark.parametrize("program", ["workflow", "executor"])
def test_python_calls_share_one_pilot(project: Project, program: str) -> None:
    write_pilot_script(project)
    assert "note:" not in project.run(get_ordinary_account().python, "calls.py", program, "max=1,cpus=2,idle=20s")
    (job,) = project.read_lines("jobs")
    assert re.search(rf"job {job}_0 on n1: 2 cores, 21 tasks in .* % busy", project.run("warrener", "why", "last"))
    assert project.run("warrener", "status", "last").count(f"{job}_0 (pilot) on n1") == 21


@pytest.mark.slow
def test_executor_suggests_pilots_once(project: Project) -> None:
    write_pilot_script(project)
    assert project.run(get_ordinary_account().python, "calls.py", "executor", "").count("add pilots=4") == 1


@pytest.mark.slow
def test_run_suggests_pilots_and_then_summarizes_them(project: Project) -> None:
    project.write("w.yaml", tasks={"t": {"shell": "true", "for_each": [*range(20)]}})
    run = ("warrener", "run", "w.yaml", "--target")
    assert "--pilots" not in project.run(*run, "ssh://HPC")
    assert project.run(*run, CLUSTER).count("add --pilots 4") == 1
    output = project.run(*run, CLUSTER, "--pilots", "max=1,idle=20s")
    assert ("Pilots: 1 batch job, 20 tasks, cores " in output, "note:" in output) == (True, False)
