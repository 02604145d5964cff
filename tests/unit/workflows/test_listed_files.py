"""What follows from the directories, the patterns and the variables that a job's scripts name."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support.notebooks import format_notebook
from warrener.core.errors import TaskFailedError
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import Entry, FileView, Manifest
from warrener.workflows.job_inputs import InputResolver, JobInputs, SourceReader
from warrener.workflows.loader import set_directory
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.sources import find_missing_inputs
from warrener.workflows.spec.task_kinds import JobSpec

FILES = ("data/a.csv", "data/b.csv", "data/deep/c.csv", "meta/notes.json", "results/old.csv", "w.yaml")
IMPORTS = "import argparse, glob, os, subprocess, sys, tempfile\nimport polars as pl\nfrom pathlib import Path\n"
HELPERS = """
from pathlib import Path
DATA = Path(__file__).parent / "data"
def load_all(): return [*DATA.glob("*.csv")]
def add(a, b): return a + b
"""


@pytest.fixture
def project(tmp_path: Path) -> Path:
    for name in FILES:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    (tmp_path / "helpers.py").write_text(HELPERS)
    return tmp_path


def resolve(project: Path, code: str, name="run.py", *, is_private=True, upstream=(), **job: Any) -> JobInputs:
    (project / name).write_text(IMPORTS + code if name.endswith(".py") else code)
    command = {"script": name} if name.endswith(".ipynb") or "params" in job else {"shell": f"./{name}"}
    spec = JobSpec(**{**command, "outputs": ["total.csv"], "directory": str(project), **job})
    view = FileView([(0, Manifest(Entry(path, "file") for path in upstream))])
    reader = SourceReader(LocalAccess(trusts_workflows=True), None, {"RAW": "meta"})
    return InputResolver(spec, view, reader).resolve(is_private=is_private)


def get_advice(project: Path, code: str, name: str = "run.py", **job: Any) -> str:
    with pytest.raises(TaskFailedError, match=f"^{name} lists") as raised:
        resolve(project, code, name, **job)
    return str(raised.value).partition("add to its inputs: ")[2]


@pytest.mark.parametrize(("code", "entry"), [
    ("glob.glob('data/*.csv')", "data/*.csv"),
    ("from glob import iglob as find\nfind(os.path.join('data', '?.csv'))", "data/*.csv"),
    ("glob.glob('*.csv', root_dir='data')", "data/*.csv"),
    ("glob.glob('data/**/*.csv', recursive=True)", "data/**/*.csv"),
    ("os.listdir('data')", "data/"),
    ("os.scandir(path='./data/')", "data/"),
    ("for root, _, names in os.walk('data'): pass", "data/"),
    ("Path('data').iterdir()", "data/"),
    ("Path().rglob('*.csv')", "**/*.csv"),
    ("(Path.cwd() / 'data').glob('*.csv')", "data/*.csv"),
    ("def main():\n  folder = Path(__file__).parent / 'data'\n  folder.glob('*.csv')", "data/*.csv"),
    ("if __name__ == '__main__':\n  D = 'data'\n  glob.glob(f'{D}/*.csv')", "data/*.csv"),
    ("def read(folder='data'): os.listdir(folder)\nread()", "data/"),
    ("for name in ['none', 'data']: os.listdir(name)", "data/"),
    ("CONFIG = {'in': 'data', 'other': 'meta'}\nos.listdir(CONFIG['in'])", "data/"),
    ("class A:\n  def __init__(self): self.root = 'data'\n  def f(self): os.listdir(self.root)", "data/"),
    ("import helpers\nhelpers.load_all()", "data/*.csv"),
    ("from helpers import DATA\nDATA.iterdir()", "data/"),
    ("glob.glob(f'data/{sys.argv[1]}*.csv')", "data/*.csv"),
    ("glob.glob(os.environ.get('IN', 'data') + '/*.csv')", "data/*.csv"),
    ("p = argparse.ArgumentParser()\np.add_argument('-i', default='data')\nos.listdir(p.parse_args().i)", "data/"),
    ("pl.scan_csv('data/*.csv')", "data/*.csv"),
    ("pl.sql(\"select * from 'data/*.csv'\")", "data/*.csv"),
    ("subprocess.run('cat data/*.csv | wc -l', shell=True)", "data/*.csv"),
    ("glob.glob((sys.argv[1] if sys.argv[1:] else 'data') + '/**/*.csv')", "data/**/*.csv"),
    ("class S:\n  def __init__(s, d): s.d = Path(d)\n  def f(s): s.d.rglob('*.csv')\nS('data')", "data/**/*.csv"),
    ("open('data/a.csv'), glob.glob('data/*.csv')", "data/*.csv"),
])  # fmt: skip
def test_python_script_that_would_find_nothing_stops(project: Path, code: str, entry: str) -> None:
    assert get_advice(project, code) == f'["{entry}"]'
    assert resolve(project, code, inputs=[entry]).undeclared == []


@pytest.mark.parametrize(("code", "entry"), [
    ("list.files('data', pattern = '[.]csv$', full.names = TRUE)", "data/*.csv"),
    ('folder <- "data"\nfor (f in dir(path = folder)) print(f)', "data/"),
    ('Sys.glob(file.path("data", "*.csv"))', "data/*.csv"),
    ("list.files(pattern = 'csv$', path = 'data', recursive = TRUE)", "data/"),
    ("'data' |> list.files(recursive = TRUE)", "data/"),
    ('d = "data"\nSys.glob(paste0(d, "/*.csv"))', "data/*.csv"),
])  # fmt: skip
def test_r_script_that_would_find_nothing_stops(project: Path, code: str, entry: str) -> None:
    assert get_advice(project, code, "run.R") == f'["{entry}"]'


@pytest.mark.parametrize(("code", "job"), [
    ("glob.glob('data/*.csv')", {"inputs": ["data/a.csv"]}),
    ("glob.glob('data/*.csv')", {"shell": "./run.py data/a.csv"}),
    ("glob.glob('data/*.csv')", {"outputs": ["data/"]}),
    ("glob.glob('data/*.txt'), os.listdir('none'), os.listdir('results'), os.listdir('/usr/share')", {}),
    ("import helpers\nhelpers.add(1, 2)", {}),
    ("import fnmatch\nfnmatch.fnmatch('a', 'data/*.csv'), print('data/*.csv')", {}),
    ("def read(folder='data'): os.listdir(folder)\nread('meta')", {"inputs": ["meta/"]}),
    ("os.listdir(sys.argv[1] if sys.argv[1:] else 'data')", {"shell": "./run.py meta"}),
    ("os.listdir(snakemake.input[0]), table['data']", {"inputs": ["meta/"]}),
    ("os.listdir(tempfile.mkdtemp()), table['data']", {}),
    ("os.chdir(sys.argv[1]), glob.glob('data/*.csv')", {}),
    ("Path(sys.argv[1]).parent.glob('*.yaml')", {"shell": "./run.py meta/notes.json"}),
    ("Path(os.getenv('D', 'results')).rglob('*.csv')", {"shell": "D=data ./run.py", "inputs": ["data/**/*.csv"]}),
    ("print(os.listdir())", {"inputs": ["data/a.csv"]}),
])  # fmt: skip
def test_correct_job_is_not_stopped(project: Path, code: str, job: dict[str, Any]) -> None:
    assert resolve(project, code, **job).undeclared == []


def test_single_output_at_the_top_does_not_excuse_a_listing_there(project: Path) -> None:
    assert resolve(project, "glob.glob('*.csv')").undeclared == []
    (project / "a.csv").touch()
    assert get_advice(project, "glob.glob('*.csv')") == '["*.csv"]'


def test_outputs_of_an_upstream_task_must_be_declared_too(project: Path) -> None:
    code = "glob.glob('counts/*.txt')"
    assert resolve(project, code, upstream=["counts/a.txt"]).undeclared == []
    assert get_advice(project, code, upstream=["counts/a.txt"], inputs=["meta/"]) == '["counts/*.txt"]'


def test_files_that_are_listed_in_place_count(project: Path) -> None:
    code = "glob.glob('data/*.csv'), os.listdir('/lab/reference'), os.listdir('/proc'), os.listdir('out')"
    assert resolve(project, code, is_private=False, outputs=["out/"]).listed == ["/lab/reference/*", "data/*.csv"]


def test_directory_may_come_from_the_job(project: Path) -> None:
    code = "Path(snakemake.params.d).rglob('*.csv')"
    assert get_advice(project, code, params={"d": "data"}) == '["data/**/*.csv"]'
    notebook = format_notebook("import os\nd = 'example'\nos.listdir(d)")
    assert get_advice(project, notebook, "a.ipynb", params={"d": "data"}) == '["data/"]'
    inherited = resolve(project, "os.listdir(os.environ['RAW'])", is_private=False)
    assert inherited.listed == ["meta/*"]


@pytest.mark.parametrize(("command", "pattern"), [
    ("cat data/{deep,other}/*.csv", "data/*/*.csv"),
    ("cat data/{a,b}.csv", "data/*.csv"),
    ('for d in deep; do cat "data/${d}"/*.csv; done', "data/*/*.csv"),
])  # fmt: skip
def test_computed_pattern_of_a_command_is_a_listing(project: Path, command: str, pattern: str) -> None:
    assert resolve(project, "", shell=command, is_private=False).listed == [pattern]
    assert resolve(project, "", shell=command, inputs=[pattern]).undeclared == []
    with pytest.raises(TaskFailedError, match="its command lists"):
        resolve(project, "", shell=command)


@pytest.mark.parametrize("output", ["clean/**/*.csv", "clean/", "clean/a.csv"])
def test_listing_of_what_an_unrelated_task_writes_stops(project: Path, output: str) -> None:
    (project / "run.py").write_text("import glob\nglob.glob('clean/**/*.csv', recursive=True)")
    tasks = {"a": {"shell": "true", "outputs": output}, "b": {"shell": "python run.py"}}
    definition = WorkflowDefinition.parse(set_directory({"workflow": "w", "tasks": tasks}, project))
    assert [problem.path for problem in find_missing_inputs(definition, {})] == [("tasks", "b")]


@pytest.mark.parametrize(
    ("writer", "reader", "problems"),
    [
        ({}, {}, 1),
        ({"workdir": "project"}, {"when": "params.go"}, 1),
        ({}, {"inputs": "data/*.csv"}, 0),
        ({}, {"needs": ["a"]}, 0),
        ({"needs": ["b"]}, {}, 0),
        ({"outputs": "meta/x.csv"}, {}, 0),
    ],
)
def test_job_in_the_project_lists_nothing_that_is_written_meanwhile(project: Path, writer, reader, problems) -> None:
    (project / "run.py").write_text("import glob\nglob.glob('data/*.csv')")
    tasks = {
        "a": {"shell": "true", "outputs": "data/x.csv"} | writer,
        "b": {"shell": "python run.py", "workdir": "project"} | reader,
    }
    workflow = set_directory({"workflow": "w", "params": {"go": True}, "tasks": tasks}, project)
    found = find_missing_inputs(WorkflowDefinition.parse(workflow), {})
    assert ["another task may write" in problem.message for problem in found] == [True] * problems


@pytest.mark.parametrize(("first", "problems"), [("meta/x", 1), ("data/x.csv", 0)])
def test_stop_comes_before_the_first_job(project: Path, first: str, problems: int) -> None:
    (project / "run.py").write_text("import glob\nglob.glob('data/*.csv')")
    tasks = {"a": {"shell": "true", "outputs": first}, "b": {"needs": ["a"], "shell": "python run.py"}}
    definition = WorkflowDefinition.parse(set_directory({"workflow": "w", "tasks": tasks}, project))
    assert [problem.path for problem in find_missing_inputs(definition, {})] == [("tasks", "b")] * problems


@pytest.mark.parametrize(("name", "code", "variables"), [
    ("run.py", "os.environ['SEED'], os.getenv('rate', 'X'), 'FAST' in os.environ", "FAST SEED rate"),
    ("run.py", "from os import environ\nfor name in ('A', 'B'): environ.get(name)\nprint('C')", "A B"),
    ("run.py", "os.environ['OWN'] = 'x'\nos.environ[f'APP_{sys.argv[1]}']", "APP_*"),
    ("run.py", "settings = dict(os.environ)\nsettings['SEED'], table['column']", "SEED"),
    ("run.py", "os.system('tool --seed $SEED')", "SEED"),
    ("run.py", "class S(BaseSettings):\n  model_config = dict(env_prefix='a_')\n  seed: int", "A_SEED A_SEED__*"),
    ("run.py", "'{SEED}'.format(**os.environ), [k for k in os.environ if k.startswith('APP_')]", "APP_* SEED"),
    ("run.py", "for name in {'seed': 0}: os.getenv(name.upper())", "SEED"),
    ("run.sh", "N=2\necho $((SEED + N * i)) DONE", "SEED"),
    ("run.sh", "printenv SEED", "SEED"),
    ("run.sh", "awk 'BEGIN { print ENVIRON[\"SEED\"] }'", "BEGIN ENVIRON SEED"),
    ("run.R", "Sys.getenv('SEED', 'OTHER') # Sys.getenv('NOT')", "SEED"),
    ("run.sh", 'own=1\nRATE=${RATE:-2}\nfor f in *; do echo "$f $own $1 ${SEED} $RATE"; done', "RATE SEED"),
])  # fmt: skip
def test_variables_that_a_script_reads_are_found(project: Path, name: str, code: str, variables: str) -> None:
    words = resolve(project, code, name).words
    assert " ".join(sorted(word.text for word in words if word.use == "variable")) == variables


@pytest.mark.parametrize("code", ["table.sink_parquet('data/a.csv')", "import joblib\njoblib.dump(x, 'data/a.csv')"])
def test_target_of_a_writer_is_no_input(project: Path, code: str) -> None:
    assert [entry.path for entry in resolve(project, code).entries] == ["run.py"]


def test_deep_code_is_scanned(project: Path) -> None:
    chain = "".join(f"def f{n}(p): return f{n + 1}(p)\n" for n in range(1_000))
    code = chain + "def f1000(p): return open(f'{p}/notes.json')\nf0('meta')"
    assert [entry.path for entry in resolve(project, code).entries] == ["meta/notes.json", "run.py"]
    code = "x <- " + "file.path(" * 3_000 + "'meta/notes.json'" + ")" * 3_000
    assert [entry.path for entry in resolve(project, code, "run.R").entries] == ["meta/notes.json", "run.R"]


def test_r_listing_for_other_suffixes_is_not_stopped(project: Path) -> None:
    assert resolve(project, r"list.files('data', pattern = '^t[0-9]+\\.(dat|bin)$')", "run.R").undeclared == []


def test_cost_does_not_explode_with_reassignments(project: Path) -> None:
    code = "p = 'data'\n" + "p = p + 'a' + p\nq = p / q / p\n" * 100 + "open('meta/notes.json')"
    assert [entry.path for entry in resolve(project, code).entries] == ["meta/notes.json", "run.py"]


@pytest.mark.parametrize("cell", ["!cat data/*.csv | wc -l", "n = !ls data/*.csv", "%%bash\nwc data/*.csv"])
def test_shell_command_of_a_notebook_lists_files_too(project: Path, cell: str) -> None:
    assert get_advice(project, format_notebook(cell), "a.ipynb") == '["data/*.csv"]'


@pytest.mark.parametrize("path", ["~/a.csv", "$HOME/a.csv", '"${HOME}/a.csv"'])
def test_file_in_the_home_directory_is_an_input(project: Path, monkeypatch: pytest.MonkeyPatch, path: str) -> None:
    monkeypatch.setenv("HOME", str(project / "data"))
    inputs = resolve(project, "", shell=f"cat {path} ~/.netrc")
    found = SourceReader(LocalAccess(trusts_workflows=True), None).list_absolute(inputs.absolute, "")
    assert [entry.path for entry in found] == [str(project / "data/a.csv")]
