"""Layered parameters reach the jobs through every command, and a job's requests can depend on its inputs."""

import json
import random
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.servers.slurm import SlurmServer
from tests.support.terminal import Terminal
from warrener.formats.json_utils import Json
from warrener.workflows.loader import load_workflow
from warrener_services.cli.input_parsing import read_params

pytestmark = pytest.mark.slow
MIB = 1024**2
SNAKEMAKE = Path(__file__).parents[3] / ".warrener/snakemake/bin/snakemake"
LAYERED = {
    "flow.yaml": """
workflow: layered
config: config.yaml
params:
  trim: {fields: {length: 20, quality: {type: integer, max: 40, default: 30, description: The Phred score.}}}
publish: [out/]
tasks:
  show:
    for_each: params.contrasts
    outputs: out/{{ item }}
    shell: echo {{ params.contrasts[item] }} {{ params.trim.length }} {{ params.trim.quality }} > {{ outputs }}
""",
    "config.yaml": "contrasts: {heat: hot}\n",
    "one.yaml": "trim: {length: 1}\ncontrasts: {ko: knockout}\n",
    "two.yaml": "trim: {length: 2}\n",
    "flow.py": """
import json
from dataclasses import asdict, dataclass
from pathlib import Path

from pydantic import BaseModel
from warrener import workflow

@dataclass
class Trim:
    label: str = "x"
    quality: int = 30

class Model(BaseModel):
    rate: float = 0.1
    layers: int = 2

@workflow
def flow(model: Model, trim: Trim = Trim(quality=10), weights: dict = {"a": 1}):
    Path("seen.json").write_text(json.dumps([model.model_dump(), asdict(trim), weights]))

if __name__ == "__main__":
    flow.run(Model(), weights={"b": 2})
""",
}
SIZED = """
workflow: sized
params: {word: one, base: 100}
publish: [out/]
defaults:
  resources: {memory: "{{ params.base + inputs.size_mib }}MiB"}
tasks:
  make:
    inputs: small.bin
    outputs: made/big.bin
    temporary: true
    shell: test {{ resources.memory }} != 1024M && head -c 8M /dev/zero > {{ outputs }}
  all:
    inputs: [made/big.bin, data/, data/a.bin, "ABSOLUTE"]
    outputs: out/all
    shell: test -f small.bin && echo {{ params.word }} {{ resources.memory }} > {{ outputs }}
  pattern:
    inputs: data/*.bin
    workdir: project
    outputs: out/pattern
    shell: mkdir -p out && echo {{ resources.memory }} > {{ outputs }}
  each:
    for_each: [a, b]
    inputs: data/{{ item }}.bin
    cache: false
    outputs: out/{{ item }}
    shell: echo {{ resources.memory }} > {{ outputs }}
"""


def write_files(directory: Path, files: dict[str, str]) -> Terminal:
    for name, text in files.items():
        (directory / name).write_text(text)
    return Terminal.create(directory)


def read_results(terminal: Terminal) -> dict[str, str]:
    return {path.name: path.read_text().strip() for path in (terminal.directory / "results/out").iterdir()}


def build_value(rng: random.Random, depth: int) -> Json:
    """Return a value without empty mappings, which Snakemake ignores where they would replace another type."""
    if depth and rng.random() < 0.7:
        return {key: build_value(rng, depth - 1) for key in rng.sample("abc", rng.randint(1, 3))}
    return rng.choice([None, True, 7, "text", [], [1, {"a": 2}]])


@pytest.mark.slow
@pytest.mark.snakemake
def test_layers_are_merged_as_snakemake_merges_them(tmp_path: Path) -> None:
    rng = random.Random(0)
    names = [f"case{n}" for n in range(500)]
    files = {f"{file}.json": json.dumps({name: {"x": build_value(rng, 3)} for name in names}) for file in "ab"}
    files["config.json"] = json.dumps({name: {"kept": 1} for name in names})
    params = json.dumps({name: {"type": "any"} for name in names})  # Otherwise a layer cannot change a value's type.
    files["flow.yaml"] = f"workflow: w\nconfig: config.json\nparams: {params}\ntasks: {{t: {{shell: ls}}}}"
    files["Snakefile"] = 'configfile: "config.json"\nimport json\nwith open("merged", "w") as f: json.dump(config, f)'
    write_files(tmp_path, files)
    pairs = [f"{name}={{x: {{a: {{b: word}}}}}}" for name in names[::5]]
    command = [SNAKEMAKE, "--list-rules", "--configfile", "a.json", "b.json", "--config", *pairs]
    subprocess.run(command, cwd=tmp_path, check=True, timeout=120)
    definition = load_workflow(tmp_path / "flow.yaml")
    layer = read_params(definition.params, pairs, [tmp_path / "a.json", tmp_path / "b.json"])
    assert definition.resolve_params(layer) == json.loads((tmp_path / "merged").read_text())


def test_run_and_rerun_merge_their_layers(tmp_path: Path) -> None:
    terminal = write_files(tmp_path, LAYERED)
    terminal.check_output(
        "run", "flow.yaml", "--params", "one.yaml", "--params", "two.yaml", "-p", "contrasts.heat=warm"
    )
    assert read_results(terminal) == {"heat": "warm 2 30", "ko": "knockout 2 30"}
    terminal.check_output("rerun", "last", "-p", "trim.quality=5", "-p", "contrasts.ko=1.10", "--watch")
    assert read_results(terminal) == {"heat": "warm 2 5", "ko": "1.10 2 5"}


def test_options_merge_with_python_defaults_and_arguments_replace_them(tmp_path: Path) -> None:
    terminal = write_files(tmp_path, LAYERED)
    terminal.check_output("run", "flow.py", "-p", "model.layers=4", "-p", "trim.label=007", "-p", "weights.b=2")
    seen = json.loads((tmp_path / "seen.json").read_text())
    assert seen == [{"rate": 0.1, "layers": 4}, {"label": "007", "quality": 10}, {"a": 1, "b": 2}]
    subprocess.run([sys.executable, "flow.py"], cwd=tmp_path, env=terminal.environment, check=True, timeout=120)
    assert json.loads((tmp_path / "seen.json").read_text())[2] == {"b": 2}


@pytest.mark.parametrize(
    ("args", "expected"),
    [
        ("run flow.yaml --help", "trim.quality integer The Phred score. [default: 30; max: 40]"),
        ("run -j 2 flow.yaml --help", 'contrasts.heat string [default: "hot"]'),
        ("run flow.py --help", "trim.quality integer [default: 10]"),
        ("run flow.yaml --depth 4", "to set a parameter, write -p depth=4"),
        ("run flow.yaml trim.length=4", "to set a parameter, write -p trim.length=4"),
        ("submit flow.yaml depth=4", "to set a parameter, write -p depth=4"),
        ("validate flow.yaml --params one.yaml -p trim.lenght=3", "did you mean 'length'?"),
        ("validate flow.py -p model.layrs=3", "params.model.layrs: there is no such key; did you mean 'layers'?"),
    ],
)
def test_command_explains_the_parameters(tmp_path: Path, args: str, expected: str) -> None:
    done = write_files(tmp_path, LAYERED).run(*args.split())
    assert expected in " ".join((done.stdout + done.stderr).split())


def test_requests_follow_the_size_of_the_inputs(tmp_path: Path) -> None:
    project = tmp_path / "project"
    (project / "data/deep").mkdir(parents=True)
    sizes = {
        "data/a.bin": 1,
        "data/b.bin": 2,
        "data/deep/c": 4,
        "../absolute": 16,
        "../absolute.idx": 32,
        "small.bin": 64,
    }
    for name, size_mib in sizes.items():
        with (project / name).open("wb") as file:
            file.truncate(size_mib * MIB)
    terminal = write_files(project, {"flow.yaml": SIZED.replace("ABSOLUTE", str(tmp_path / "absolute"))})
    terminal.check_output("run", "flow.yaml")
    assert read_results(terminal) == {"all": "one 131M", "pattern": "103M", "a": "101M", "b": "102M"}
    assert "3 cached" in terminal.check_output("run", "flow.yaml", "-p", "base=200")
    terminal.check_output("run", "flow.yaml", "-p", "word=two")  # This must recreate the temporary file.
    assert read_results(terminal)["all"] == "two 131M"


def test_job_fails_if_its_inputs_cannot_be_measured(tmp_path: Path) -> None:
    flow = """
workflow: w
tasks:
  first: {shell: "true"}
  sized: {needs: [first], inputs: absent.txt, timeout: "{{ inputs.size_mib }}m", shell: "true"}
"""
    done = write_files(tmp_path, {"flow.yaml": flow}).run("run", "flow.yaml")
    assert "its inputs cannot be measured: the job's input absent.txt" in done.stdout + done.stderr


def test_item_is_stopped_at_its_own_timeout(tmp_path: Path) -> None:
    flow = "workflow: w\ntasks: {t: {for_each: [0.1, 60], timeout: '{{ item }}s', shell: 'sleep {{ 60 - item }}'}}"
    terminal = write_files(tmp_path, {"flow.yaml": flow})
    done = terminal.run("run", "flow.yaml")
    assert "timeout of 0.1 s" in done.stdout + done.stderr


def test_slurm_gets_the_rendered_requests(tmp_path: Path, slurm: SlurmServer) -> None:
    flow = """
workflow: w
params: {comment: rendered}
tasks:
  t:
    inputs: flow.yaml
    timeout: "{{ 6 + inputs.size_mib }}h"
    resources: {memory: "{{ 70 + inputs.size_mib }}MiB"}
    target_options: {comment: "{{ params.comment }}"}
    shell: "true"
"""
    terminal = write_files(tmp_path, {"flow.yaml": flow})
    terminal.environment.update(slurm.env)
    terminal.check_output("run", "flow.yaml", "--target", "slurm")
    assert "71M rendered 7:0" in slurm.run("squeue", "-h", "-t", "all", "-o", "%m %k %l")


def test_item_that_reads_another_item_is_pointed_to_python(tmp_path: Path) -> None:
    flow = """
workflow: w
tasks:
  solve:
    for_each: [1, 2]
    inputs: "{{ item - 1 }}.txt"
    outputs: "{{ item }}.txt"
    shell: cp {{ inputs }} {{ outputs }}
"""
    done = write_files(tmp_path, {"flow.yaml": flow, "0.txt": "", "1.txt": "left over"}).run("validate", "flow.yaml")
    assert "solve[1] reads 1.txt, which solve[0] writes" in done.stderr
    assert "a loop in a Python workflow" in done.stderr
