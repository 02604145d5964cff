"""A user with a token runs pipelines on a server that may not read their directory."""

from __future__ import annotations

import hashlib
import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest
from uv import find_uv_bin

from tests.reference.files.installation import Installation, Options

Warrener = Callable[..., str]

WORDS = """
workflow: words
params: {genome: {type: file, default: genome.bin}}
publish: [total.txt, sum.txt, staged]
tasks:
  count:
    for_each: texts/{name}.txt
    inputs: texts/{{ name }}.txt
    outputs: counts/{{ name }}.txt
    shell: python3 bin/count.py < {{ inputs }} > {{ outputs }}
  total:
    inputs: counts/*.txt
    outputs: total.txt
    shell: awk '{n += $1} END {print n}' {{ inputs }} > {{ outputs }}
  sum:
    outputs: sum.txt
    shell: sha256sum {{ params.genome }} > sum.txt
  copy:
    stage: [{from: "file:texts/", to: staged/}]
"""
FUNCTIONS = """
from functools import partial
from pathlib import Path
from warrener import task, workflow

@task(outputs=["upper.txt"])
def shout(path: Path) -> int:
    return Path("upper.txt").write_text(path.read_text().upper())

@workflow(publish=["upper.txt"])
def loud(path: Path = Path("texts/a.txt")) -> int:
    return shout(path)
"""
SCHEDULED = """
from pathlib import Path
from warrener import task, workflow

@task
def read(path: Path) -> str:
    return path.read_text().strip()

@workflow(schedule="0 0 1 1 *")
def yearly(path: Path = Path(__file__).parent / "texts/a.txt") -> str:
    return read(path)

@workflow(on="names", inputs="genome.bin")
def triggered() -> None: ...
"""
CALLS = """
from pathlib import Path
from warrener import shell, task, workflow

@task(inputs="texts/{name}.txt")
def read(name: str) -> str:
    return Path(f"texts/{name}.txt").read_text()

@task
def measure(path: Path) -> int:
    return len(path.read_text()) if path.suffix else len([*path.glob("*.txt")])

@workflow(inputs="names", publish="counts")
def calls(unsent: str = "") -> list:
    names = Path("names").read_text().split()
    files = {"outputs": "counts/{item}"}
    counts = shell.map("python3 bin/count.py < {inputs} > {outputs}", names, inputs="texts/{item}.txt", **files)
    if unsent == "workflow" and not [*Path().glob("*.yaml")]:
        return []
    if unsent == "test" and not Path("TOKEN.TXT".lower()).exists():
        return []
    if unsent:
        measure(Path(unsent.lower()))
    return [read(names[0]), counts[1].read_text(), measure(Path("genome.bin"))]
"""


@pytest.fixture(scope="module")
def installation() -> Iterator[Installation]:
    with Installation(Options(server="remote")) as started:
        yield started


@pytest.fixture
def project(tmp_path: Path) -> Path:
    files = {
        "words.yaml": WORDS,
        "loud.py": FUNCTIONS,
        "calls.py": CALLS,
        "names": "a b",
        "texts/a.txt": "one two\n",
        "texts/b.txt": "three\n",
        "bin/count.py": "import sys, words\nprint(len(words.split(sys.stdin.read())))",
        "bin/words.py": "split = str.split",
        "genome.bin": "acgt",
        "token.txt": "wrn_" + "0a" * 24,
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


@pytest.fixture
def warrener(installation: Installation, project: Path) -> Warrener:
    def run(command_line: str, exit_code: int = 0, **env: str) -> str:
        (command := installation.start(command_line.split(), project, **env)).wait()
        assert command.exit_code == exit_code, command.output
        return command.output

    return run


def test_pipeline_uploads_what_it_needs_and_publishes_locally(warrener: Warrener, project: Path) -> None:
    (project / "large.bin").write_bytes(genome := os.urandom(17 * 2**20))
    assert "Results: results/" in warrener("run words.yaml -p genome=large.bin")
    results = project / "results"
    assert (results / "sum.txt").read_text() == f"{hashlib.sha256(genome).hexdigest()}  large.bin\n"
    assert [(results / name).read_text() for name in ("total.txt", "staged/a.txt")] == ["3\n", "one two\n"]

    (project / "texts/b.txt").write_text("three four\n")
    (results / "total.txt").write_text("my notes")
    assert "texts/b.txt differs from what was uploaded" in warrener("rerun last --from total", 2)
    assert re.search(r"count\[b\] +will run: texts/b.txt changed", warrener("run words.yaml -n -p genome=large.bin"))
    output = warrener("rerun last --with words.yaml --watch")
    assert "Uploading" not in output
    assert "moved your version of total.txt" in output
    assert (results / "total.txt").read_text() == "4\n"
    assert [path.read_text() for path in project.glob(".warrener/backups/*/total.txt~")] == ["my notes"]


@pytest.mark.slow
def test_interrupted_run_is_not_resumed_with_an_outdated_upload(
    installation: Installation, warrener: Warrener, project: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    control = tmp_path_factory.mktemp("control")
    wait = f"mkdir -p {control}/begun; until [ -d {control}/gate ]; do sleep 0.05; done"
    tasks = {"copy": {"outputs": "out", "shell": f"cp genome.bin out; {wait}"}}
    (project / "w.yaml").write_text(json.dumps({"workflow": "gated", "publish": ["out"], "tasks": tasks}))
    for headline in ("Started run", "Resuming run"):
        (command := installation.start(["run", "w.yaml"], project)).wait(until=(control / "begun").is_dir)
        command.send_signal(signal.SIGINT)
        command.wait()
        assert headline in command.output
        (control / "begun").rmdir()
    (project / "genome.bin").write_text("new")
    (control / "gate").mkdir()
    assert "is not resumed, because genome.bin changed" in warrener("run w.yaml")
    assert (project / "results/out").read_text() == "new"


def test_python_workflow_gets_the_file_of_its_argument(warrener: Warrener, project: Path) -> None:
    assert "Returned: 6" in warrener("run loud.py -p path=texts/b.txt")
    assert (project / "results/upper.txt").read_text() == "THREE\n"


@pytest.mark.slow
def test_python_calls_get_the_files_that_the_code_names(warrener: Warrener, project: Path) -> None:
    assert r"Returned: ['one two\n', '1\n', 4]" in warrener("run calls.py")
    assert (project / "results/counts/a").read_text() == "2\n"
    assert "looked for *.yaml, but its host cannot see" in warrener("run calls.py -p unsent=workflow", 1)
    assert "looked for token.txt, but its host cannot see" in warrener("run calls.py -p unsent=test", 1)
    assert "looked for more/*.txt, but its host cannot see" in warrener("run calls.py -p unsent=MORE", 1)
    assert "No such file or directory: 'token.txt'" in warrener("run calls.py -p unsent=TOKEN.TXT", 1)


@pytest.mark.slow
def test_deployment_keeps_its_files(installation: Installation, warrener: Warrener, project: Path) -> None:
    warrener = partial(warrener, WARRENER_TOKEN=installation._server_env["WARRENER_TOKEN"])  # Ada may not deploy.
    warrener("deploy words.yaml")
    assert "is unchanged" in warrener("deploy words.yaml")
    (project / "texts/a.txt").unlink()
    warrener("workflows trigger words")
    warrener("status last --watch")
    assert (project / "results/total.txt").read_text() == "3\n"


@pytest.mark.slow
def test_schedule_gets_a_copy_of_data_only_if_that_is_chosen(
    installation: Installation, warrener: Warrener, project: Path
) -> None:
    warrener = partial(warrener, WARRENER_TOKEN=installation._server_env["WARRENER_TOKEN"])
    (project / "scheduled.py").write_text(SCHEDULED)
    question = warrener("deploy scheduled.py", 2)
    assert re.findall(r"copy of (\S+)\.", question) == ["texts/a.txt", "genome.bin"]
    assert "Pin this copy: warrener deploy scheduled.py --choose pin-data" in question
    assert "yearly is deployed as version 1" in warrener("deploy scheduled.py --choose pin-data")
    assert "one two" in warrener("workflows trigger yearly --watch")


def test_directory_with_a_token_is_not_uploaded(warrener: Warrener) -> None:
    assert "token.txt contains a Warrener token" in warrener("submit words.yaml --dir .", 2)


def test_touch_keeps_results_but_cannot_adopt_files(warrener: Warrener, project: Path) -> None:
    text = "workflow: touched\ntasks: {a: {outputs: a.txt, shell: echo a > a.txt}}"
    (project / "w.yaml").write_text(text)
    (project / "a.txt").write_text("a")
    assert "cannot see the workflow's directory" in warrener("run w.yaml --touch", exit_code=1)
    warrener("run w.yaml")
    (project / "w.yaml").write_text(text.replace("echo a", "echo 'a'"))
    assert "kept its last result" in warrener("run w.yaml --touch")


@pytest.mark.slow
def test_workers_build_the_environment_of_a_uv_project(warrener: Warrener, project: Path) -> None:
    (project / "pyproject.toml").write_text('[project]\nname = "lab"\nversion = "1"\nrequires-python = ">=3.11"\n')
    (project / "locked.yaml").write_text(
        "workflow: locked\npublish: [version]\ntasks:\n"
        "  a: {outputs: version, shell: python -c 'import six; print(six.__version__)' > version}\n"
    )

    def run_with(requirement: str) -> str:
        command = [find_uv_bin(), "add", "--no-sync", "--system-certs", "--python", sys.executable, requirement]
        subprocess.run(command, cwd=project, check=True)
        return warrener("run locked.yaml --dry-run") + warrener("run locked.yaml")

    run_with("six==1.15.0")
    assert (project / "results/version").read_text() == "1.15.0\n"
    assert "the package six changed from 1.15.0 to 1.16.0" in run_with("six==1.16.0")
    assert (project / "results/version").read_text() == "1.16.0\n"
