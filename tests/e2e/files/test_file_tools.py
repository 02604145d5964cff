"""Tests of `debug`, `why FILE`, `--publish-partial` and `.warrener/latest` on a pipeline with one bad sample."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path

import pytest

from tests.support.ssh import get_shared_sshd
from tests.support.terminal import WARRENER, Terminal, type_into

LARGE_BYTES = 1024 * 1024
WORKFLOW = """\
workflow: samples
params: {api_token: hunter22, lines: 5}
publish: [vcf/]
tasks:
  align:
    for_each: data/{sample}.txt
    inputs: ["data/{{ sample }}.txt"]
    outputs: ["bam/{{ sample }}.bam"]
    shell: head -n {{ params.lines }} {{ inputs }} > {{ outputs }}
  call:
    inputs: ["bam/{{ sample }}.bam"]
    outputs: ["vcf/{{ sample }}.vcf"]
    env: {WORD: bad, LICENSE: "secret://license"}
    shell: |
      echo {{ params.api_token }} > log
      grep -v $WORD {{ inputs }} > {{ outputs }}
"""
TARGETS = ["local", pytest.param("ssh", marks=pytest.mark.ssh)]


@pytest.fixture
def terminal(request: pytest.FixtureRequest, tmp_path: Path) -> Terminal:
    terminal = Terminal.create(
        tmp_path / "project", WARRENER_SECRETS=str(tmp_path / "secrets"), WARRENER_IDLE_TIMEOUT="1m"
    )
    del terminal.environment["WARRENER_STATE"]
    write(terminal, {"w.yaml": WORKFLOW, "data/A.txt": "a\n", "data/B.txt": "bad\n", "../secrets/license": "sesame-42"})
    (tmp_path / "secrets/license").chmod(0o600)
    if getattr(request, "param", "local") == "ssh":
        sshd = get_shared_sshd()
        terminal.environment.update(
            WARRENER_SSH=str(sshd.client),
            WARRENER_TARGET_PYTHON=sys.executable,
            WARRENER_TARGET=f"ssh://127.0.0.1:{sshd.port}{tmp_path}/there",
        )
    return terminal


def write(terminal: Terminal, files: dict[str, str]) -> None:
    for name, text in files.items():
        (terminal.directory / name).parent.mkdir(parents=True, exist_ok=True)
        (terminal.directory / name).write_text(text)


def read(terminal: Terminal, directory: str) -> dict[str, str]:
    root = terminal.directory / directory
    return {str(path.relative_to(root)): path.read_text() for path in root.rglob("*") if path.is_file()}


@pytest.mark.slow
def test_failure_shows_its_command_and_files_and_can_be_repeated_in_a_shell(terminal: Terminal) -> None:
    shown = terminal.run("run", "w.yaml").stdout
    assert "Command:\n  echo '***' > log\n  grep -v $WORD 'bam/B.bam' > 'vcf/B.vcf'\n" in shown
    assert "\nRun directory: .warrener/latest\n" in shown
    assert "\nTo publish 1 finished file anyway, add --publish-partial.\n" in shown
    assert read(terminal, ".warrener/latest") == {"bam/A.bam": "a\n", "bam/B.bam": "bad\n", "vcf/A.vcf": "a\n"}
    assert read(terminal, "results") == {}
    suggested = shlex.split(shown.partition("To debug it: warrener ")[2].splitlines()[0])
    debugged = terminal.run(*suggested, typed="echo */* $WORD $LICENSE; ./.command.sh")
    assert (debugged.returncode, debugged.stdout) == (1, "bam/B.bam bad sesame-42\n"), debugged.stderr
    assert "hunter22\n" in read(terminal, ".warrener/site/failed").values()


@pytest.mark.slow
@pytest.mark.parametrize("terminal", TARGETS, indirect=True)
def test_edits_in_the_shell_of_a_cached_job_change_nothing_else(terminal: Terminal, tmp_path: Path) -> None:
    large = "a" * LARGE_BYTES + "\n"
    write(terminal, {"data/A.txt": large, "w.yaml": WORKFLOW.replace("  align:", "  align:\n    input_mode: symlink")})
    terminal.run("run", "w.yaml")
    assert "3 cached" in terminal.run("run", "w.yaml").stdout
    terminal.environment.pop("WARRENER_TARGET", None)  # The run knows its target.
    edited = terminal.run("debug", "last", "align[A]", typed="chmod +w data/*; echo x > data/A.txt")
    assert edited.returncode == 0, edited.stderr
    lines = ["chmod +w bam/*; echo $LICENSE > bam/A.bam", "\x1b[A\x1b[A", "cat vcf/A.vcf; test -t 0 && exit 7"]
    argv = [WARRENER, "debug", "last", "call[A]"]
    code, screen = type_into(argv, "(debug) call[A]$ ", lines, cwd=terminal.directory, env=terminal.environment)
    assert (code, "sesame-42" in screen) == (7, True), screen
    assert terminal.run("debug", "last", "call[A]", typed="wc -c < bam/A.bam").stdout == f"{len(large)}\n"
    assert (terminal.directory / "data/A.txt").stat().st_size == len(large)
    assert not [*tmp_path.rglob(".command.sh")]


@pytest.mark.slow
@pytest.mark.parametrize("terminal", TARGETS, indirect=True)
def test_partial_delivery_keeps_earlier_results(terminal: Terminal) -> None:
    write(terminal, {"data/B.txt": "b\n", "data/C.txt": "c\n"})
    terminal.check_output("run", "w.yaml")
    (terminal.directory / "data/C.txt").unlink()
    write(terminal, {"data/A.txt": "a2\n", "data/B.txt": "bad\n"})
    partial = terminal.run("run", "w.yaml", "--publish-partial")
    assert partial.returncode == 1
    assert "Results: results/vcf/A.vcf\nNot from this run: results/vcf/B.vcf, results/vcf/C.vcf\n" in partial.stdout
    assert read(terminal, "results/vcf") == {"A.vcf": "a2\n", "B.vcf": "b\n", "C.vcf": "c\n"}
    assert terminal.check_output("why", "results/vcf/A.vcf").endswith("It is up to date.\n")
    assert "--publish-partial" not in terminal.run("run", "w.yaml").stdout
    write(terminal, {"data/B.txt": "b2\n"})
    terminal.check_output("rerun", "last", "--watch")
    assert read(terminal, "results/vcf") == {"A.vcf": "a2\n", "B.vcf": "b2\n", "C.vcf": "c\n"}


@pytest.mark.slow
def test_partial_delivery_omits_a_file_that_an_unfinished_task_would_update(terminal: Terminal) -> None:
    update = """\
  mark:
    inputs: ["bam/{{ sample }}.bam", "vcf/{{ sample }}.vcf"]
    outputs: ["vcf/{{ sample }}.vcf"]
    shell: grep -q a {{ outputs }} && echo marked >> {{ outputs }}
"""
    write(terminal, {"w.yaml": (WORKFLOW + update).replace("vcf/", "results/vcf/"), "data/C.txt": "c\n"})
    shown = terminal.run("run", "w.yaml", "--publish-partial")
    assert read(terminal, "results") == {"vcf/A.vcf": "a\nmarked\n"}, shown
    assert "by the task mark[A]" in terminal.check_output("why", "results/vcf/A.vcf")


@pytest.mark.slow
def test_outputs_below_the_destination_keep_their_paths(terminal: Terminal) -> None:
    write(terminal, {"w.yaml": (text := WORKFLOW.replace("vcf/", "results/vcf/")), "data/B.txt": "b\n"})
    terminal.check_output("run", "w.yaml")
    assert read(terminal, "results") == {"vcf/A.vcf": "a\n", "vcf/B.vcf": "b\n"}
    write(terminal, {"w.yaml": text.replace("publish: [", "publish: [bam/, ")})
    assert "is already inside the destination results, but bam" in terminal.run("validate", "w.yaml").stderr


@pytest.mark.slow
def test_why_follows_only_the_tasks_behind_a_file(terminal: Terminal) -> None:
    def get_verdict(path: str) -> str:
        params = "Parameters: api_token=*** (default: ***), lines=3 (default: 5)\n"
        return terminal.check_output("why", path).partition(params)[2]

    write(terminal, {"data/B.txt": "b\n"})
    terminal.check_output("run", "w.yaml", "-p", "lines=3", "-p", "api_token=other-one")
    write(terminal, {"data/B.txt": "bad\n"})
    for prefix in ("results/", "", ".warrener/latest/"):
        assert get_verdict(f"{prefix}vcf/A.vcf") == "It is up to date for the parameters of its run.\n"
    assert get_verdict("results/vcf/B.vcf") == "It is out of date: data/B.txt changed (read by align[B]).\n"
    write(terminal, {"results/vcf/A.vcf": "mine"})
    assert get_verdict("results/vcf/A.vcf") == "It has been edited or deleted since.\n"
    write(terminal, {"results/vcf/A.vcf": "a\n", "w.yaml": WORKFLOW.replace("head", "head -v")})
    assert (
        get_verdict("results/vcf/A.vcf") == "It is out of date: a new run would run align[A] (the command changed).\n"
    )
    assert "is not a published file" in terminal.run("why", "data/A.txt").stderr


@pytest.mark.slow
def test_item_that_gathers_by_key_is_debugged_and_explained_with_its_own_inputs(terminal: Terminal) -> None:
    workflow = """\
workflow: lanes
publish: [bam/]
tasks:
  align:
    for_each: {table: lanes.csv}
    outputs: lanes/{{ sample }}_{{ lane }}
    shell: test {{ lane }} != bad; echo {{ lane }} > {{ outputs }}
  merge:
    inputs: lanes/{{ sample }}_{{ lane }}
    outputs: bam/{{ sample }}
    shell: cat {{ inputs }} > {{ outputs }}
"""
    write(terminal, {"w.yaml": workflow, "lanes.csv": (table := "sample,lane\nA,1\nA,bad\nB,2\nB,3\n")})
    shown = terminal.run("run", "w.yaml", "--publish-partial")
    assert read(terminal, "results") == {"bam/B": "2\n3\n"}, shown
    assert terminal.run("debug", "last", "merge[B]", typed="echo */*").stdout == "lanes/B_2 lanes/B_3\n"
    write(terminal, {"lanes.csv": f"{table}B,4\n"})
    explained = terminal.check_output("why", "results/bam/B")
    assert "  lanes/B_3 (from align[B,3])\nIt is out of date: a new run would run " in explained
    write(terminal, {"lanes.csv": "sample,lane\nA,1\n"})
    assert "because merge[B] is no longer an item of merge." in terminal.check_output("why", "results/bam/B")
    assert "results/bam is a directory" in terminal.run("why", "results/bam").stderr
    write(terminal, {"w.yaml": workflow.replace("    shell: cat", "    target: hpc\n    shell: cat")})
    assert "there is no target 'hpc'" in terminal.run("run", "-n", "w.yaml").stderr
