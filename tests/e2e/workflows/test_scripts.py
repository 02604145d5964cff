"""Python and R scripts get the `snakemake` object that Snakemake itself gives them."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from tests.support.servers.sshd import SshServer
from tests.support.terminal import Terminal

PROBES = Path(__file__).with_name("script_probes")
SNAKEMAKE_BIN = Path(__file__).parents[3] / ".warrener/snakemake/bin"
PROBE_TASK = {
    "for_each": {"matrix": {"sample": ["a"], "lane": [1]}},
    "inputs": {
        "genome": "genome.txt",
        "reads": ["{{ item.sample }}_1.txt", "{{ item.sample }} 2.txt"],
        "one": ["one.txt"],
        "none": [],
    },
    "outputs": {
        "report": "results/{{ item.sample }}.{{ item.lane }}.txt",
        "other": "results/{{ item.sample }}.{{ item.lane }}.other",
    },
    "log": {"main": "logs/{{ item.sample }}.{{ item.lane }}.log"},
    "params": {
        "label": "{{ item.sample }}!",
        "words": ["a", "b"],
        "nested": "{{ params.nested }}",
        "nothing": None,
        "number": 1.5,
        "flag": False,
    },
    "resources": {"cpus": 2, "memory": "500MB", "disk": "100MB"},
}
"""The rule in the Snakefile of the probes."""
LANGUAGES = ["py", pytest.param("R", marks=pytest.mark.r)]


@pytest.fixture
def terminal(shared_server: Terminal, tmp_path: Path) -> Terminal:
    return replace(shared_server, directory=tmp_path)


def write_project(terminal: Terminal, files: dict[str, str], **fields: object) -> None:
    workflow = {"workflow": terminal.directory.name.lower().replace("_", "-"), **fields}
    for name, text in {**files, "w.yaml": json.dumps(workflow, ensure_ascii=False)}.items():
        (terminal.directory / name).parent.mkdir(parents=True, exist_ok=True)
        (terminal.directory / name).write_text(text)


def read_result(terminal: Terminal, name: str) -> str:
    return (terminal.directory / "results" / name).read_text()


@pytest.mark.slow
@pytest.mark.snakemake
@pytest.mark.parametrize("suffix", LANGUAGES)
def test_script_sees_the_same_as_under_snakemake(terminal: Terminal, tmp_path_factory, suffix: str) -> None:
    theirs = tmp_path_factory.mktemp("snakemake")
    script = f"scripts/probe.{suffix}"
    for directory in (theirs, terminal.directory):
        shutil.copytree(PROBES, directory, dirs_exist_ok=True)
        for name in ("genome.txt", "a_1.txt", "a 2.txt", "one.txt"):
            (directory / name).write_text("x")
    command = [SNAKEMAKE_BIN / "snakemake", "--cores=2", "results/a.1.txt", "--config", f"script={script}"]
    subprocess.run(command, cwd=theirs, env=os.environ | {"LC_ALL": "C.UTF-8"}, check=True, capture_output=True)
    config = yaml.safe_load((PROBES / "config.yaml").read_text()) | {"script": script}
    write_project(
        terminal,
        {},
        params={name: {"default": value} for name, value in config.items()},
        tasks={"probe": PROBE_TASK | {"script": script, "env": {"LC_ALL": "C.UTF-8"}}},
        publish={"to": ".", "files": ["results", "logs"]},
    )
    terminal.check_output("run", "w.yaml")
    for name in ("results/a.1.txt", "logs/a.1.log"):
        assert (terminal.directory / name).read_text() == (theirs / name).read_text()


MODERN_SCRIPT = '''\
"""Uses what Snakemake's preamble would break."""
from __future__ import annotations
import multiprocessing, os, sys
from snakemake.script import snakemake as imported
from snakemake.shell import shell
from _helpers import double

PREFIX = snakemake.params.prefix

def describe(number):
    return f"{PREFIX}{double(number)}{snakemake.input.tables}"

if __name__ == "__main__":
    assert imported is snakemake and __doc__.startswith("Uses") and sys.argv == ["scripts/a.py"]
    shell("cat {snakemake.input:q} > {snakemake.output}")
    output = open(snakemake.output[0], "a")
    os.chdir("/")
    for method in ("spawn", "forkserver"):
        with multiprocessing.get_context(method).Pool(1) as pool:
            print(*pool.map(describe, [2]), file=output, flush=True)
'''


@pytest.mark.parametrize("workdir", ["private", pytest.param("project", marks=pytest.mark.slow)])
def test_python_script_runs_as_a_main_module_with_its_imports(terminal: Terminal, workdir: str) -> None:
    files = {"scripts/a.py": MODERN_SCRIPT, "scripts/_helpers.py": "double = lambda n: 2 * n"}
    files |= {"b [1]/2.csv": "2\n", "b [1]/1.csv": "1\n"}
    task = {"script": "scripts/a.py", "inputs": {"tables": "b [1]/*.csv"}, "outputs": ["out"]}
    task |= {"params": {"prefix": "n"}, "log": "logs/never-written.log", "workdir": workdir}
    write_project(terminal, files, tasks={"a": task}, publish=["out"])
    terminal.check_output("run", "w.yaml")
    assert read_result(terminal, "out") == "1\n2\n" + "n4b [1]/1.csv b [1]/2.csv\n" * 2


@pytest.mark.slow
@pytest.mark.parametrize("workdir", ["private", "project"])
@pytest.mark.parametrize("root", ["", "workflow/"])
def test_script_imports_from_the_root_and_follows_edits_of_the_module(terminal: Terminal, workdir, root) -> None:
    script = "import colorsys\nfrom scripts.common import RATE\nprint(RATE, file=open(snakemake.output[0], 'w'))"
    files = {f"{root}scripts/a.py": script, f"{root}colorsys.py": "raise SystemExit('hides an installed module')"}
    task = {"script": f"{root}scripts/a.py", "outputs": ["out"], "workdir": workdir}
    results = []
    for rate in (1, 22):
        module = {f"{root}scripts/common.py": f"RATE = {rate}"}
        write_project(terminal, files | module, tasks={"a": task}, publish=["out"])
        terminal.check_output("run", "w.yaml")
        results.append(read_result(terminal, "out"))
    assert results == ["1\n", "22\n"]


def test_script_may_have_the_name_of_a_standard_module(terminal: Terminal) -> None:
    script = "from snakemake.shell import shell\nshell('test -d {snakemake.resources.tmpdir} && echo yes > out')"
    task = {"script": "scripts/selectors.py", "outputs": ["out"]}
    files = {"scripts/selectors.py": script, "scripts/random.py": "raise SystemExit('is a script')"}
    write_project(terminal, files, tasks={"a": task}, publish=["out"])
    terminal.check_output("run", "w.yaml")
    assert read_result(terminal, "out") == "yes\n"


APPENDING_SCRIPTS = {
    "py": "import os; os.mkdir('plots')\n"
    "for path in [*snakemake.output[:2], *snakemake.log]: open(path, 'a').write('new')",
    "R": "dir.create('plots')\n"
    "for (path in c(snakemake@output[1:2], snakemake@log)) cat('new', file = path, append = TRUE)",
}


@pytest.mark.parametrize("suffix", LANGUAGES)
def test_script_in_the_project_starts_without_its_old_output_files(terminal: Terminal, suffix: str) -> None:
    old = dict.fromkeys(["out[1]", "log", "updated", "plots/mine", "out1"], "old")
    task = {"script": f"a.{suffix}", "inputs": ["updated"], "outputs": ["out[1]", "updated", "plots"], "log": "log"}
    files = old | {f"a.{suffix}": APPENDING_SCRIPTS[suffix]}
    write_project(terminal, files, tasks={"a": task}, defaults={"workdir": "project"})
    terminal.check_output("run", "w.yaml")
    [backups] = terminal.directory.glob(".warrener/backups/*")
    found = [terminal.directory / name for name in ("out[1]", "log", "updated", "out1")]
    assert [path.read_text() for path in found] == ["new", "new", "oldnew", "old"]
    assert [(backups / name).read_text() for name in ("out[1]~", "plots/mine~")] == ["old", "old"]


def test_one_script_gets_the_source_files_and_columns_of_a_whole_table(terminal: Terminal) -> None:
    script = "print(snakemake.input, *snakemake.params, file=open(snakemake.output[0], 'w'))"
    files = {"a.py": script, "s.csv": "sample,strand,kit\nb,+,x\na,-,x\n", "a.tab": "", "b.tab": ""}
    task = {"for_each": {"table": "s.csv", "group_by": []}, "inputs": "{{ sample }}.tab", "outputs": ["out"]}
    task |= {"params": ["{{ sample }}", "{{ strand }}", "{{ kit }}"], "script": "a.py"}
    write_project(terminal, files, tasks={"a": task}, publish=["out"])
    terminal.check_output("run", "w.yaml")
    assert read_result(terminal, "out") == "b.tab a.tab ['b', 'a'] ['+', '-'] ['x', 'x']\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "text"),
    [
        ("a.py", "import os; os.mkdir(snakemake.output[0]); open(snakemake.output.parts + '/a.txt', 'w').write('a')"),
        ("a.py", "open(snakemake.output[0] + '/a.txt', 'w').write('a')"),
        pytest.param("a.R", "cat('a', file = file.path(snakemake@output$parts, 'a.txt'))", marks=pytest.mark.r),
    ],
    ids=["creates-it", "expects-it", "r"],
)
def test_script_of_a_split_gets_the_directory_as_its_output(terminal: Terminal, script: str, text: str) -> None:
    cut = {"for_each": ["x"], "outputs": {"parts": "big/{{ item }}/{part}.txt"}, "script": script}
    join = {"inputs": "big/{{ item }}/{{ part }}.txt", "outputs": "all", "shell": "cat {{ inputs }} > all"}
    write_project(terminal, {script: text}, tasks={"cut": cut, "join": join}, publish=["all"])
    terminal.check_output("run", "w.yaml")
    assert read_result(terminal, "all") == "a"


@pytest.mark.slow
def test_empty_cell_is_empty_text_unless_the_template_makes_it_none(terminal: Terminal) -> None:
    files = {"a.py": "print([*snakemake.params], file=open('a', 'w'))", "s.csv": "sample,strand\na,\n"}
    task = {
        "for_each": {"table": "s.csv"},
        "params": ["{{ strand }}", "{{ strand or none }}"],
        "outputs": ["{{ sample }}"],
    }
    write_project(terminal, files, tasks={"a": task | {"script": "a.py"}}, publish=["a"])
    terminal.check_output("run", "w.yaml")
    assert read_result(terminal, "a") == "['', None]\n"


FAILING_SCRIPTS = {
    "py": "import sys\nsys.stderr = open(snakemake.log[0], 'w')\nopen('TABLE.CSV'.lower())\n",
    "R": "sink(file(snakemake@log[[1]], open = 'wt'), type = 'message')\nread.csv(tolower('TABLE.CSV'))\n",
}


@pytest.mark.slow
@pytest.mark.parametrize("suffix", LANGUAGES)
def test_log_of_a_failed_script_is_kept_shown_and_explained(terminal: Terminal, shared_server, suffix: str) -> None:
    task = {"script": f"a.{suffix}", "outputs": ["out"], "log": f"logs/failed-{suffix}.log"}
    write_project(terminal, {f"a.{suffix}": FAILING_SCRIPTS[suffix], "table.csv": "a"}, tasks={"a": task})
    result = terminal.run("run", "w.yaml")
    output = " ".join((result.stdout + result.stderr).split())
    assert result.returncode == 1
    assert f"the end of logs/failed-{suffix}.log" in output
    assert "table.csv exists in the workflow's directory, but is not an input" in output
    [log] = shared_server.directory.glob(f"state/**/failed/**/failed-{suffix}.log")
    assert "No such file" in log.read_text()


@pytest.mark.slow
def test_log_of_a_failed_script_in_the_project_is_shown(terminal: Terminal) -> None:
    task = {"script": "a.py", "outputs": ["out"], "log": "logs/a.log", "workdir": "project"}
    write_project(terminal, {"a.py": FAILING_SCRIPTS["py"]}, tasks={"a": task})
    result = terminal.run("run", "w.yaml")
    assert result.returncode == 1
    assert "No such file or directory: 'table.csv'" in " ".join((result.stdout + result.stderr).split())


@pytest.mark.slow
def test_traceback_has_only_the_lines_of_the_script(terminal: Terminal) -> None:
    write_project(terminal, {"a.py": "x = 1\nfrom snakemake.utils import validate\n"}, tasks={"a": {"script": "a.py"}})
    assert terminal.run("run", "w.yaml").returncode == 1
    logs = terminal.run("logs", "last/a")
    lines = [line.strip() for line in (logs.stdout + logs.stderr).splitlines()]
    assert [line.rpartition("/")[2] for line in lines if 'File "' in line] == ['a.py", line 2, in <module>']
    assert any("install it in the task's environment" in line for line in lines)


WRITING_SCRIPTS = {
    "py": (
        "from helpers import value\nopen(snakemake.output[0], 'w').write(str(value(snakemake)))",
        "value = lambda s: s.{}",
    ),
    "R": (
        "snakemake@source('helpers.R')\ncat(value(snakemake), file = snakemake@output[[1]])",
        "value <- function(s) s@{}",
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("suffix", LANGUAGES)
def test_only_scripts_that_mention_the_configuration_run_again_when_it_changes(terminal: Terminal, suffix) -> None:
    script, helper = WRITING_SCRIPTS[suffix]
    values = {"reads": {"py": "config['n']", "R": "config$n"}[suffix], "ignores": "rule"}
    files = {f"{name}/main.{suffix}": script for name in values}
    files |= {f"{name}/helpers.{suffix}": helper.format(value) for name, value in values.items()}
    tasks = {name: {"script": f"{name}/main.{suffix}", "outputs": [f"{name}.txt"]} for name in values}
    write_project(terminal, files, params={"n": 1}, tasks=tasks, publish=["*.txt"])
    terminal.check_output("run", "w.yaml")
    plan = terminal.check_output("run", "w.yaml", "-n", "-p", "n=2")
    assert "1 to run, 1 cached" in plan
    assert "the script's config changed (n)" in plan
    terminal.check_output("run", "w.yaml", "-p", "n=2")
    assert [read_result(terminal, f"{name}.txt") for name in values] == ["2", "ignores"]
    (terminal.directory / f"ignores/helpers.{suffix}").write_text(helper.format("threads"))
    assert f"ignores/helpers.{suffix} changed" in terminal.check_output("run", "w.yaml", "-n", "-p", "n=2")


HIDDEN_USES = {
    "py": ("print(getattr(snakemake, 'con' + 'fig', {}))", "snakemake.config is not available"),
    "R": ("print(slot(snakemake, paste0('con', 'fig')))", "no slot of name"),
}


@pytest.mark.slow
@pytest.mark.parametrize("suffix", LANGUAGES)
def test_script_fails_if_it_reads_the_configuration_without_mentioning_it(terminal: Terminal, suffix: str) -> None:
    script, message = HIDDEN_USES[suffix]
    write_project(terminal, {f"a.{suffix}": script}, params={"n": 1}, tasks={"a": {"script": f"a.{suffix}"}})
    result = terminal.run("run", "w.yaml")
    assert result.returncode == 1
    assert message in result.stdout + result.stderr


@pytest.mark.slow
def test_key_has_the_order_and_the_names_of_what_a_script_sees_but_not_its_resources(terminal: Terminal) -> None:
    files = {"a.py": "open(snakemake.output[0], 'w')", "x": "1", "y": "2"}
    task = {"script": "a.py", "inputs": {"x": "x", "y": "y"}, "outputs": ["out"], "params": {"p": 1, "q": 2}}
    write_project(terminal, files, tasks={"a": task})
    terminal.check_output("run", "w.yaml")
    for change, expected in [
        ({"resources": {"cpus": 2, "memory": "1GB"}}, "0 to run, 1 cached"),
        ({"inputs": {"x": "y", "y": "x"}}, "the list of inputs changed"),
        ({"inputs": {"z": "x", "y": "y"}}, "the names of the files changed"),
        ({"params": {"q": 2, "p": 1}}, "the script's params changed"),
    ]:
        write_project(terminal, files, tasks={"a": task | change})
        assert expected in terminal.check_output("run", "w.yaml", "-n")


COUNTING_SCRIPTS = {
    "py": "s = snakemake\nprint(len(s.input.parts), s.input.parts[-1], len(s.config['text']),"
    "file=open(s.output[0], 'w'))",
    "R": "s <- snakemake\ncat(length(s@input$parts), tail(s@input$parts, 1), nchar(s@config$text),"
    "file = s@output[[1]])",
}


@pytest.mark.slow
@pytest.mark.parametrize("suffix", LANGUAGES)
def test_script_gets_ten_thousand_inputs_and_a_large_configuration(terminal: Terminal, suffix: str) -> None:
    parts = [f"data/{n // 100}/sample-{n}.txt" for n in range(10_000)]
    task = {"script": f"a.{suffix}", "inputs": {"parts": parts}, "outputs": ["out"], "workdir": "project"}
    files = dict.fromkeys(parts, "") | {f"a.{suffix}": COUNTING_SCRIPTS[suffix]}
    write_project(terminal, files, params={"text": "x" * 200_000}, tasks={"a": task}, publish=["out"])
    terminal.check_output("run", "w.yaml")
    assert read_result(terminal, "out").split() == ["10000", "data/99/sample-9999.txt", "200000"]


MERGING_SCRIPTS = {
    "py": "s = snakemake\nprint(s.wildcards.sample, *s.input.lanes, s.input.sheet, file=open(s.output[0], 'w'))",
    "R": "s <- snakemake\ncat(s@wildcards$sample, s@input$lanes, s@input$sheet, file = s@output[[1]])",
}


@pytest.mark.slow
@pytest.mark.parametrize("suffix", LANGUAGES)
def test_script_gathers_on_a_host_without_warrener(tmp_path: Path, sshd: SshServer, suffix: str) -> None:
    (tmp_path / "project").mkdir()
    terminal = Terminal.create(
        tmp_path / "project", WARRENER_SSH=str(sshd.client), WARRENER_TARGET_PYTHON=sys.executable
    )
    align = {"for_each": {"table": "s.csv"}, "outputs": ["{{ sample }}-{{ lane }}.bam"], "script": "touch.py"}
    merge = {"inputs": {"lanes": "{{ sample }}-{{ lane }}.bam", "sheet": "s.csv"}, "outputs": ["{{ sample }}.txt"]}
    tasks = {
        "align": align | {"log": "logs/{{ sample }}-{{ lane }}.log"},
        "merge": merge | {"log": "logs/{{ sample }}.log", "script": f"merge.{suffix}"},
    }
    files = {"s.csv": "sample,lane\na,1\na,2\nb,1\n", "touch.py": "open(snakemake.output[0], 'w')"}
    write_project(terminal, files | {f"merge.{suffix}": MERGING_SCRIPTS[suffix]}, tasks=tasks, publish=["*.txt"])
    terminal.check_output("run", "w.yaml", f"--target=ssh://127.0.0.1:{sshd.port}{tmp_path}/there")
    assert read_result(terminal, "a.txt").split() == ["a", "a-1.bam", "a-2.bam", "s.csv"]
    assert read_result(terminal, "b.txt").split() == ["b", "b-1.bam", "s.csv"]


@pytest.mark.slow
def test_debug_runs_a_script_with_its_object(tmp_path: Path) -> None:
    terminal = Terminal.create(tmp_path)
    task = {"script": "a.py", "params": {"n": 21}}
    write_project(terminal, {"a.py": "raise SystemExit(f'got {snakemake.params.n * 2}')"}, tasks={"a": task})
    assert terminal.run("run", "w.yaml").returncode == 1
    assert "got 42" in terminal.run("debug", "last/a", typed="./.command.sh\n", SHELL="/bin/sh").stderr


@pytest.mark.parametrize("suffix", LANGUAGES)
def test_configuration_keeps_its_keys_dates_and_infinities(terminal: Terminal, suffix: str) -> None:
    scripts = {
        "py": "c = snakemake.config\n"
        "print(c['budget'][2030] * 2, c['limit'] > 9, c['day'].year, c['at'].hour, c['extra'][7], file=open('o', 'w'))",
        "R": "c <- snakemake@config\n"
        "words <- c(c$budget[['2030']] * 2L, if (c$limit > 9) 'True', format(c$day, '%Y'), as.POSIXlt(c$at)$hour)\n"
        "writeLines(paste(c(words, c$extra[['7']]), collapse = ' '), 'o')",
    }
    files = {
        f"s.{suffix}": scripts[suffix],
        "config.yaml": "budget: {2030: 1_000}\nlimit: .inf\nday: 2013-01-01\nat: 2013-01-01 06:00:00\nextra: {}\n",
        "mine.yaml": "extra: {7: seven}\n",
    }
    tasks = {"t": {"script": f"s.{suffix}", "outputs": "o"}}
    write_project(terminal, files, config="config.yaml", tasks=tasks, publish="o")
    terminal.check_output("run", "w.yaml", "--params", "mine.yaml", "-p", "day=2014-02-03")
    assert read_result(terminal, "o") == "2000 True 2014 6 seven\n"
