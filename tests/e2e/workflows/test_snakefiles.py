"""Runs unchanged Snakefiles with `warrener run` and the real Snakemake."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from textwrap import dedent

import psutil
import pytest

from tests.support.doc_examples import DOCS, list_examples
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync

pytestmark = [pytest.mark.snakemake, pytest.mark.slow]

BIN = Path(__file__).parents[3] / ".warrener/snakemake/bin"
OLDEST_BIN = BIN.parents[1] / "snakemake-oldest/bin"
TIMEOUT_S = 240
BLOCKING = """
    rule all:
        input: "out"
        output: "final"
        localrule: True
        shell: "cp out final"
    rule slow:
        output: "out"
        params: word=config.get("word", "one")
        shell:
            "exec 9>lock; flock -n 9 || touch overlap; echo start >> starts; echo begun > out; "
            "echo $$ > new; mv new pid; until [ -e go ] || ((SECONDS > 300)); do sleep 0.1; done; "
            "echo {params.word} > out"
"""


both_versions = pytest.mark.parametrize("programs", [BIN, OLDEST_BIN], ids=["newest", "oldest"])


def create_project(directory: Path, snakefile: str, programs: Path = BIN, **env: str) -> Terminal:
    (directory / "Snakefile").write_text(dedent(snakefile))
    return Terminal.create(directory, **{"PATH": f"{os.environ['PATH']}:{programs}", **env})


@contextmanager
def start_blocked(terminal: Terminal, *args: str) -> Iterator[subprocess.Popen]:
    """Start a run of `BLOCKING`, and yield its command once the job is running."""
    with terminal.start("run", "Snakefile", *args) as command:
        try:
            wait_until_sync(lambda: (terminal.directory / "pid").exists() or command.poll(), timeout_s=TIMEOUT_S)
            assert command.poll() is None, command.stdout.read()
            yield command
        finally:
            (terminal.directory / "go").touch()
            command.kill()


def find_snakemake(terminal: Terminal) -> psutil.Process:
    processes = psutil.process_iter(["cwd", "cmdline"])
    here = (one for one in processes if one.info["cwd"] == str(terminal.directory))
    (found,) = (one for one in here if "--executor=warrener-run" in one.info["cmdline"])
    return found


def list_leftovers(directory: Path) -> list[str]:
    patterns = ("locks/*", "incomplete/*", "warrener/sessions/*", "warrener/finished/*", "warrener/interrupted")
    return [str(path) for pattern in patterns for path in (directory / ".snakemake").glob(pattern)]


def list_tasks(terminal: Terminal) -> list[str]:
    return sorted(task["name"] for task in json.loads(terminal.check_output("status", "last", "--json"))["tasks"])


@both_versions
def test_jobs_are_tasks_and_snakemake_agrees_with_the_results(tmp_path, programs) -> None:
    terminal = create_project(
        tmp_path,
        """
        rule all:
            input: "results/all.txt"
        checkpoint split:
            output: directory("parts")
            localrule: True
            shell: "mkdir parts; touch parts/a 'parts/b c'"
        rule count:
            input: "parts/{sample}"
            output: temp("work/{sample}.txt")
            params: quality=config["trim"]["quality"], length=config["trim"]["length"]
            shell: "echo {wildcards.sample:q} {params.quality} {params.length} > {output:q}"
        def list_counts(_):
            return expand("work/{sample}.txt", sample=sorted(glob_wildcards(
                checkpoints.split.get().output[0] + "/{sample,[^.].*}").sample))
        rule merge:
            input: list_counts
            output: "results/all.txt"
            localrule: True
            shell: "cat {input:q} > {output}"
        """,
        programs,
    )
    (tmp_path / "lab.yaml").write_text("trim: {quality: 1, length: 50}")
    args = ("run", "Snakefile", "--params", "lab.yaml", "-p", "trim.quality=20", "--printshellcmds")

    assert "results/all.txt" in terminal.check_output(*args).rpartition("Returned")[2]

    assert (tmp_path / "results/all.txt").read_text() == "a 20 50\nb c 20 50\n"
    assert list_tasks(terminal) == ["count[a]", "count[b-c]", "workflow"]
    assert list_leftovers(tmp_path) == []
    dry_run = terminal.run(*args, "--dry-run")
    assert "Nothing to be done" in dry_run.stdout + dry_run.stderr


@pytest.mark.parametrize("victim", ["snakemake", "workflow function"])
def test_job_outlives_its_controller_and_is_recorded(tmp_path, victim) -> None:
    terminal = create_project(tmp_path, BLOCKING)
    with start_blocked(terminal) as command:
        snakemake = find_snakemake(terminal)
        (snakemake if victim == "snakemake" else snakemake.parent()).kill()
        wait_until_sync(lambda: not snakemake.is_running() or snakemake.status() == psutil.STATUS_ZOMBIE)
        (tmp_path / "go").touch()
        output, _ = command.communicate(timeout=TIMEOUT_S)

    assert command.returncode == 0, output
    assert [(tmp_path / name).read_text() for name in ("starts", "final")] == ["start\n", "one\n"]
    assert list_leftovers(tmp_path) == []
    changed = terminal.run("run", "Snakefile", "--dry-run", "-p", "word=two")
    assert "Params have changed" in changed.stdout + changed.stderr


def test_job_that_finished_alone_is_repeated_after_an_edit(tmp_path) -> None:
    terminal = create_project(tmp_path, BLOCKING)
    with start_blocked(terminal) as command:
        find_snakemake(terminal).kill()
        (tmp_path / "Snakefile").write_text(dedent(BLOCKING).replace('"one"', '"two"'))
        (tmp_path / "go").touch()
        output, _ = command.communicate(timeout=TIMEOUT_S)

    assert (tmp_path / "final").read_text() == "two\n", output


def test_cancelled_run_leaves_no_lock_and_its_rerun_completes(tmp_path) -> None:
    terminal = create_project(tmp_path, BLOCKING)
    with start_blocked(terminal) as command:
        other = terminal.run("run", "Snakefile", "out")
        assert other.returncode == 1
        assert "another Snakemake has locked this directory" in other.stdout
        runs = json.loads(terminal.check_output("runs", "--json"))["runs"]
        (run,) = (run["id"] for run in runs if run["state"] == "running")
        assert any((tmp_path / ".snakemake/locks").iterdir())
        terminal.check_output("cancel", run)
        command.communicate(timeout=TIMEOUT_S)
        assert not any((tmp_path / ".snakemake/locks").iterdir())

    terminal.check_output("rerun", run, "--watch")

    assert (tmp_path / "final").read_text() == "one\n"
    assert not (tmp_path / "overlap").exists()
    assert list_leftovers(tmp_path) == []


def test_rerun_after_a_failure_keeps_the_finished_rules_without_asking(tmp_path) -> None:
    rules = """
        rule b:
            input: "a"
            output: "b"
            shell: "test -e repaired; cp a b"
        rule a:
            output: "a"
            shell: "echo start >> starts; echo 1 > a"
    """
    terminal = create_project(tmp_path, rules)
    assert terminal.run("run", "Snakefile").returncode == 1
    (tmp_path / "repaired").touch()
    terminal.check_output("rerun", "last", "--watch")
    assert [(tmp_path / name).read_text() for name in ("b", "starts")] == ["1\n", "start\n"]


def test_cancellation_during_a_local_rule_leaves_no_lock(tmp_path) -> None:
    terminal = create_project(tmp_path, dedent(BLOCKING) + "localrules: slow\n")
    with start_blocked(terminal) as command:
        terminal.check_output("cancel", "last")
        command.communicate(timeout=TIMEOUT_S)

    assert not any((tmp_path / ".snakemake/locks").iterdir())


def test_report_is_written_where_asked_and_replaces_no_result(tmp_path) -> None:
    snakefile = """
        workdir: "results"
        rule own:
            output: "report.html"
            localrule: True
            shell: "echo own > {output}"
    """
    create_project(tmp_path, snakefile).check_output("run", "Snakefile", "--report")

    assert (tmp_path / "results/report.html").read_text() == "own\n"
    assert "Snakemake Report" in (tmp_path / "report.html").read_text()


def test_scheduled_workflow_of_the_guide_can_be_deployed(tmp_path) -> None:
    snakefile = """
        rule call:
            output: "results/calls.vcf"
            shell: "echo {config[quality]} > {output}"
    """
    terminal = create_project(tmp_path, snakefile)
    (tmp_path / "workflow").mkdir()
    (tmp_path / "Snakefile").rename(tmp_path / "workflow/Snakefile")
    (example,) = list_examples(DOCS / "how-to/run-snakemake.md")
    (tmp_path / "nightly.py").write_text(example.text)

    with terminal.run_up():
        terminal.check_output("deploy", "nightly.py")
        terminal.check_output("workflows", "trigger", "nightly")
        terminal.check_output("status", "last", "--watch")

    assert (tmp_path / "results/calls.vcf").read_text() == "20\n"


def test_same_command_resumes_after_ctrl_c(tmp_path) -> None:
    terminal = create_project(tmp_path, BLOCKING)
    with start_blocked(terminal) as command:
        snakemake = find_snakemake(terminal)
        command.send_signal(signal.SIGINT)
        command.communicate(timeout=TIMEOUT_S)
        wait_until_sync(lambda: not snakemake.is_running() or snakemake.status() == psutil.STATUS_ZOMBIE)
        assert not any((tmp_path / ".snakemake/locks").iterdir())

    terminal.check_output("run", "Snakefile")

    assert (tmp_path / "final").read_text() == "one\n"
    assert not (tmp_path / "overlap").exists()
    assert list_leftovers(tmp_path) == []


def test_failed_job_is_the_cause_and_its_envvars_are_hidden(tmp_path) -> None:
    snakefile = """
        envvars: "TOKEN"
        rule fetch:
            output: "out"
            params: token=os.environ["TOKEN"]
            shell: "echo refused {params.token} >&2; exit 3"
    """
    terminal = create_project(tmp_path, snakefile, TOKEN="open-sesame")

    done = terminal.run("run", "Snakefile")

    assert done.returncode == 1
    assert "Task fetch failed" in done.stdout
    assert "refused ***" in done.stdout
    assert "--wait-for-files" not in done.stdout
    assert "open-sesame" not in done.stdout + done.stderr
    assert list_leftovers(tmp_path) == []


@pytest.mark.parametrize(
    ("snakefile", "options", "cause"),
    [
        ('rule a:\n    input: "absent.csv"\n', (), "absent.csv"),
        ('rule a\n    output: "a"\n', (), "Expected name or colon"),
        ("", ("--kep-going",), "unrecognized arguments: --kep-going"),
    ],
)
def test_invalid_workflow_is_named(tmp_path, snakefile, options, cause) -> None:
    done = create_project(tmp_path, snakefile).run("run", "Snakefile", *options)

    assert done.returncode == 2
    assert cause in done.stderr
    assert "usage:" not in done.stdout


def test_limits_for_a_cluster_and_unused_environments_do_not_stop_a_job(tmp_path) -> None:
    snakefile = """
        import sys
        rule large:
            output: "out"
            resources: mem_mb=10, slurm_partition="short"
            conda: "env.yaml"
            params: python=sys.executable
            shell: "{params.python} -c 'print(len(bytes(1).ljust(400_000_000)))' > {output}"
    """
    (tmp_path / "env.yaml").write_text("dependencies: [gzip]")

    create_project(tmp_path, snakefile).check_output("run", "Snakefile")

    assert (tmp_path / "out").read_text() == "400000000\n"


def test_force_does_not_apply_again_after_a_lost_snakemake(tmp_path) -> None:
    snakefile = """
        rule all:
            input: "first", "second", "third"
        rule first:
            output: "first"
            priority: 2
            shell: "echo first >> starts; touch first"
        rule second:
            output: "second"
            priority: 1
            shell: "echo second >> starts; touch pid; until [ -e go ]; do sleep 0.1; done; touch second"
        rule third:
            output: "third"
            shell: "echo third >> starts; touch third"
    """
    terminal = create_project(tmp_path, snakefile)
    for name in ("first", "second", "third"):
        (tmp_path / name).touch()
    with start_blocked(terminal, "--force", "--jobs", "1") as command:
        find_snakemake(terminal).kill()
        (tmp_path / "go").touch()
        output, _ = command.communicate(timeout=TIMEOUT_S)

    assert (command.returncode, (tmp_path / "starts").read_text()) == (0, "first\nsecond\nthird\n"), output


def test_missing_snakemake_says_what_to_install(tmp_path) -> None:
    done = create_project(tmp_path, BLOCKING, PATH=os.defpath).run("run", "Snakefile")

    assert done.returncode == 1
    assert "pip install snakemake" in done.stdout


@pytest.mark.parametrize(
    ("programs", "profile"), [(BIN, "cores: 3"), (OLDEST_BIN, "jobs: 3")], ids=["newest", "oldest"]
)
def test_profile_limits_the_threads_of_all_jobs(tmp_path, programs, profile) -> None:
    snakefile = """
        rule all:
            input: "a", "b"
        rule work:
            output: "{name,[ab]}"
            threads: 8
            shell: "echo {threads} > {output}"
    """
    (tmp_path / "profiles/default").mkdir(parents=True)
    (tmp_path / "profiles/default/config.yaml").write_text(profile)
    terminal = create_project(tmp_path, snakefile, programs)

    terminal.check_output("run", "Snakefile")

    assert (tmp_path / "a").read_text() == "3\n"
    (log,) = tmp_path.glob(".snakemake/log/*")
    assert re.findall(r"Execute (\d+) jobs", log.read_text()) == ["1", "1", "1"]


@both_versions
def test_groups_are_ignored_on_one_host_but_pipes_work(tmp_path, programs) -> None:
    snakefile = """
        rule last:
            input: "a", "b"
            output: "out"
            group: "g"
            shell: "cat {input} > {output}"
        rule first:
            output: "a"
            group: "g"
            shell: "echo 1 > {output}"
        rule write:
            input: "a"
            output: pipe("p")
            shell: "cat {input} > {output}"
        rule read:
            input: "p"
            output: "b"
            shell: "cat {input} > {output}"
    """
    terminal = create_project(tmp_path, snakefile, programs)
    terminal.check_output("run", "Snakefile", "--cores", "2", "--dry-run")
    terminal.check_output("run", "Snakefile", "--cores", "2")
    assert (tmp_path / "out").read_text() == "1\n1\n"
