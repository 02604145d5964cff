"""A profile sets the resources of jobs by name, and commands read what their attempts have."""

from pathlib import Path

import pytest

from tests.support.servers.slurm import SlurmServer
from tests.support.terminal import Terminal

pytestmark = pytest.mark.slow
PROFILE = """
[profiles.site.overrides]
echo = {resources = {cpus = 2, memory = "96MiB"}, timeout = "7m"}
"e*" = {resources = {memory = "80MiB"}, target_options = {comment = "site"}}
ecko = {timeout = "1m"}
"""
FILES = {
    "flow.yaml": """
workflow: flow
params: {word: one}
publish: [out/]
tasks:
  echo:
    for_each: [a]
    resources: {memory: 64MiB}
    outputs: out/{{ item }}
    shell: echo {{ params.word }} {{ resources.cpus }} {{ resources.memory }} > {{ outputs }}
""",
    "flow.py": """
from warrener import shell, workflow

@workflow(publish="out/")
def flow(word: str = "one"):
    shell("echo {word} {cpus} {memory} > {outputs}", word=word, memory="64MiB", outputs="out/a")
""",
}


@pytest.fixture
def terminal(tmp_path: Path) -> Terminal:
    for name, text in {**FILES, "warrener.toml": PROFILE}.items():
        (tmp_path / name).write_text(text)
    return Terminal.create(tmp_path, WARRENER_CPUS="2")


@pytest.mark.parametrize("file", FILES)
def test_overrides_change_the_command_but_not_its_cache_key(terminal: Terminal, file: str) -> None:
    result = terminal.directory / "results/out/a"
    done = terminal.run("run", file, "--profile", "site")
    assert done.stderr.count("matches no job") == 1, done.stdout + done.stderr
    assert "'ecko' in the setting overrides matches no job of this run; did you mean 'echo'?" in done.stderr
    assert result.read_text() == "one 2 96M\n"
    assert "0 to run, 1 cached" in terminal.check_output("run", file, "--dry-run")
    assert "0 ran, 1 cached" in terminal.check_output("run", file)
    terminal.check_output("--profile", "site", "submit", file, "-p", "word=two", "--watch")
    assert result.read_text() == "two 2 96M\n"


def test_slurm_gets_the_overrides(terminal: Terminal, slurm: SlurmServer) -> None:
    terminal.environment.update(slurm.env)
    terminal.check_output("run", "flow.yaml", "--profile", "site", "--target", "slurm")
    assert "2 96M site" in slurm.run("squeue", "-h", "-t", "all", "-o", "%c %m %k")


def test_command_reads_the_memory_of_its_retry(terminal: Terminal) -> None:
    (terminal.directory / "grow.yaml").write_text("""
workflow: grow
tasks:
  fill:
    resources: {memory: 64MiB}
    retries: {count: 1, delay: 0s, grow: {memory: 2x}}
    shell: echo has {{ resources.memory }}; test {{ resources.memory_mib }} = 128 || tail /dev/zero
""")
    assert "has 128M" in terminal.check_output("run", "grow.yaml")
    assert "'128M'" in terminal.check_output("status", "last/fill", "--attempt", "2")
