"""Draws a small pipeline, and writes it as a Warrener workflow, as a Snakefile and as a bash script.

All three run the same shell code. Snakemake has no patterns among its outputs, so a pattern becomes a `directory()`,
and a split becomes a checkpoint. Every output has a checksum of its inputs, so a stale file shows in all later ones.
"""

from __future__ import annotations

import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path
from random import Random

import yaml

Files = dict[str, str]
"""The contents of some files, by their paths below the directory of the outputs."""

SNAKEMAKE_MARKER = ".snakemake_timestamp"
FAILURE_CODE = 17

# A job stops in the middle of its first file if a switch says so.
_FUNCTIONS = f"""\
text=$(grep -rh '' "$@" | LC_ALL=C sort); sum=$(cksum <<<"$text")
emit() {{
  echo "$job $value $sum"
  if [ -e "$switch-$job.fail" ]; then exit {FAILURE_CODE}; fi
  while [ -e "$switch-$job.hold" ]; do : > "$switch-$job.held"; sleep 0.05; done
  echo "$1"
}}
words=$(grep '^w' <<<"$text" | uniq)
"""
_WRITES = {
    "overwrite": 'emit "$word" > "$file"',
    "append": 'emit "$word" >> "$file"',
    "skip": '[ -e "$file" ] || emit "$word" > "$file"',
}


@dataclass
class Stage:
    """A task and its rule.

    Attributes:
        name: Its name, which is also that of the directory of its outputs.
        kind: `file`, `directory`, `pattern` and `split` have a job for each sample, `part` has one for each file of a
            split, and `total` has one job.
        source: The stage whose outputs it reads, unless it reads the samples.
        write: What its command does about an existing file, as a key of `_WRITES`.
        workdir: Its `workdir`.
        parameter: The parameter that it uses, if any. `n` limits the number of files in a directory.
        gather: How a `total` names its inputs in the workflow: by `key`, as a `pattern` or as a `directory`.
    """

    name: str
    kind: str
    source: Stage | None
    write: str
    workdir: str
    parameter: str
    gather: str = "key"

    @property
    def has_many_files(self) -> bool:
        return self.kind in ("directory", "pattern", "split")

    def get_output(self, sample: str, part: str = "") -> str:
        """Return the file or directory that one job writes."""
        ending = {"file": f"{sample}.txt", "part": f"{sample}/{part}.txt", "total": "all.txt"}
        return f"{self.name}/{ending.get(self.kind, sample)}"


class Pipeline:
    """A pipeline, with the samples and parameters that a history changes.

    Attributes:
        root: The directory of the outputs.
        results: The directory in which Warrener's user finds them.
        samples: The text of each sample's file.
        has_sample_list: Whether a parameter lists the samples. Otherwise they are the files that exist.
        has_old_outputs: Whether the workflow says `old_outputs: replace`.
        revision: A number in a comment of every command.
    """

    def __init__(self, seed: int) -> None:
        self._random = random = Random(f"pipeline {seed}")
        self._name = f"history-{seed}"
        self.workdir = random.choice(["private", "project", "project", "private", "mixed"])
        self.root = random.choice(["results", "results", "out"])
        self.results = "results" if self.root == "results" else "results/out"
        self.has_sample_list = random.random() < 0.5
        self.has_old_outputs = False
        self.revision = 0
        self.parameters = {"n": 2, "label": 0}
        self.samples = Files()
        self._edits = 0
        for _ in range(2):
            self.add_sample()
        self.stages = list[Stage]()
        for _ in range(random.randint(1, 2)):
            kind = random.choice(["file", "file", "directory", "pattern", "split"])
            self._add_stage(kind)
            if kind == "split":
                self._add_stage("part")
                break
        if random.random() < 0.75:
            self._add_stage("total").gather = random.choice(["key", "pattern", "directory"])

    def _add_stage(self, kind: str) -> Stage:
        random = self._random
        workdir = random.choice(["private", "project"]) if self.workdir == "mixed" else self.workdir
        source = self.stages[-1] if self.stages else None
        stage = Stage(f"{kind}{len(self.stages)}", kind, source, random.choice([*_WRITES]), workdir, "")
        stage.parameter = "n" if stage.has_many_files else random.choice(["label", "label", ""])
        self.stages.append(stage)
        return stage

    def describe(self) -> str:
        stages = (
            f"{stage.name} ({stage.workdir}, {stage.write}{f', by {stage.gather}' * (stage.kind == 'total')})"
            for stage in self.stages
        )
        return f"{self.root}/: {', '.join(stages)}"

    def add_sample(self) -> str:
        """Add a sample with a new name, and return that."""
        return self.edit_sample(f"s{self._edits}")

    def edit_sample(self, name: str) -> str:
        """Give a sample a text that none has had, and return its name."""
        self._edits += 1
        words = self._random.sample(["w1", "w2", "w3", "w4"], self._random.randint(2, 3))
        self.samples[name] = "\n".join([f"edit {self._edits}", *words, ""])
        return name

    def change_parameter(self) -> None:
        """Change a parameter that a stage uses, if there is any."""
        name = self._random.choice([stage.parameter for stage in self.stages if stage.parameter] or ["label"])
        self.parameters[name] = self._random.choice([value for value in (1, 2, 3) if value != self.parameters[name]])

    def get_job_output(self, path: str) -> str:
        """Return the output of the job that writes a file, which is a directory if the job writes several."""
        name, sample, *_ = path.split("/")
        is_directory = any(stage.name == name and stage.has_many_files for stage in self.stages)
        return f"{name}/{sample}" if is_directory else path

    def get_split_file(self, path: str) -> str | None:
        """Return the file of a split from which a result is made, if there is one."""
        name, _, rest = path.partition("/")
        sources = (stage.source for stage in self.stages if stage.name == name and stage.kind == "part")
        return next((f"{source.name}/{rest}" for source in sources if source), None)

    def _format_command(self, stage: Stage, switch: Path, inputs: str, wildcards: tuple[str, str], value: str) -> str:
        """Return a stage's shell code, given how a language writes its inputs, sample, part and parameter."""
        sample, part = wildcards
        output = f"{self.root}/{stage.get_output('$sample', '$part')}"
        lines = [f"# revision {self.revision}", f"set -- {inputs}", f"switch={switch}; value={value}"]
        lines += [f"sample={sample * (stage.kind != 'total')}; part={part * (stage.kind == 'part')}"]
        lines += [f"job={stage.name}$sample", _FUNCTIONS]
        if stage.has_many_files:
            loop = f'for word in $(head -n "$value" <<<"$words"); do file={output}/$word.txt'
            lines += [f"mkdir -p {output}", loop, _WRITES[stage.write], "done"]
        else:
            lines += [f"file={output}; word=$words", _WRITES[stage.write]]
        return "\n".join(lines) + "\n"

    def format_workflow(self, switch: Path) -> str:
        tasks = dict[str, object]()
        for stage in self.stages:
            value = f"{{{{ params.{stage.parameter} }}}}" if stage.parameter else ""
            task: dict[str, object] = {
                "inputs": self._format_input(stage),
                "outputs": self._format_output(
                    stage, "{{ sample }}", "{part}" if stage.kind == "split" else "{{ part }}"
                ),
                "workdir": stage.workdir,
                "shell": self._format_command(stage, switch, "{{ inputs }}", ("{{ sample }}", "{{ part }}"), value),
            }
            if stage.source is None:
                listed = {"over": "params.samples", "as": "sample"}
                task["for_each"] = listed if self.has_sample_list else "data/{sample}.txt"
            tasks[stage.name] = task
        parameters = self.parameters | ({"samples": [*self.samples]} if self.has_sample_list else {})
        workflow: dict[str, object] = {"workflow": self._name, "params": parameters, "tasks": tasks}
        if (self.workdir, self.root) != ("project", "results"):
            workflow["publish"] = [f"{self.root}/"]
        if self.has_old_outputs:
            workflow["defaults"] = {"old_outputs": "replace"}
        return yaml.safe_dump(workflow, sort_keys=False)

    def _format_output(self, stage: Stage, sample: str, part: str) -> str:
        ending = {"directory": "/", "pattern": "/*.txt", "split": f"/{part}.txt"}.get(stage.kind, "")
        return f"{self.root}/{stage.get_output(sample, part)}{ending}"

    def _format_input(self, stage: Stage) -> str:
        if stage.source is None:
            return "data/{{ sample }}.txt"
        if stage.gather == "directory":
            return f"{self.root}/{stage.source.name}/"
        if stage.gather == "pattern":
            return f"{self.root}/{stage.source.name}/{'*.txt' if stage.source.kind == 'file' else '*/*.txt'}"
        return self._format_output(stage.source, "{{ sample }}", "{{ part }}")

    def format_snakefile(self, switch: Path) -> str:
        listed = f"config.get('samples', {[*self.samples]})"
        lines = ["SAMPLES = " + (listed if self.has_sample_list else "glob_wildcards('data/{sample}.txt').sample")]
        lines += ["wildcard_constraints: sample='s[0-9]+', part='w[0-9]'"]
        lines += ["rule all:", f"    input: {', '.join(map(self._format_expansion, self.stages))}"]
        for stage in self.stages:
            output = repr(f"{self.root}/{stage.get_output('{sample}', '{part}')}")
            if stage.source is None:
                inputs = repr("data/{sample}.txt")
            elif stage.kind == "total":
                inputs = self._format_expansion(stage.source)
            elif stage.kind == "part":
                inputs = f"lambda w: checkpoints.{stage.source.name}.get(sample=w.sample).output[0]"
            else:
                inputs = repr(f"{self.root}/{stage.source.get_output('{sample}')}")
            names = "<input>/<wildcards.part>.txt" if stage.kind == "part" else "<input>"
            command = self._format_command(stage, switch, names, ("<wildcards.sample>", "<wildcards.part>"), "<params>")
            command = command.replace("{", "{{").replace("}", "}}")
            for name in ("input", "wildcards.sample", "wildcards.part", "params"):
                command = command.replace(f"<{name}>", f"{{{name}}}")
            lines += [
                f"{'checkpoint' if stage.kind == 'split' else 'rule'} {stage.name}:",
                f"    input: {inputs}",
                f"    output: {f'directory({output})' if stage.has_many_files else output}",
                f"    params: {str(self.parameters.get(stage.parameter, ''))!r}",
                f"    shell: {command!r}",
            ]
        return "\n".join(lines) + "\n"

    def _format_expansion(self, stage: Stage) -> str:
        """Return the Python expression for all outputs of a rule."""
        output = f"{self.root}/{stage.get_output('{sample}', '{part}')}"
        if stage.kind == "part" and stage.source:
            directory = f"checkpoints.{stage.source.name}.get(sample=sample).output[0]"
            parts = f"glob_wildcards({directory} + '/{{part}}.txt').part"
            return f"(lambda w: [f{output!r} for sample in SAMPLES for part in sorted({parts})])"
        return repr(output) if stage.kind == "total" else f"expand({output!r}, sample=SAMPLES)"

    def run_bash(self, samples: list[str]) -> Files:
        """Run all commands in order in an empty directory, and return their outputs."""
        with tempfile.TemporaryDirectory() as name:
            directory = Path(name)
            write_files(directory / "data", {f"{sample}.txt": self.samples[sample] for sample in samples})
            lines = ["set -euo pipefail"]
            for stage in self.stages:
                source = f"{self.root}/{stage.source.name}" if stage.source else "data"
                inputs = f"{self.root}/{stage.source.get_output('$s')}" if stage.source else "data/$s.txt"
                inputs = {"total": source, "part": f"{source}/$s/$p.txt"}.get(stage.kind, inputs)
                value = str(self.parameters.get(stage.parameter, ""))
                command = self._format_command(stage, directory / "switch", inputs, ("$s", "$p"), value)
                command = f"mkdir -p {self.root}/{stage.get_output('$s', '$p').rpartition('/')[0]}\n{command}"
                if stage.kind == "part":
                    command = f"for p in $(basename -s .txt {source}/$s/*); do\n{command}done\n"
                lines.append(command if stage.kind == "total" else f"for s in {' '.join(samples)}; do\n{command}done")
            subprocess.run(["bash", "-c", "\n".join(lines)], cwd=directory, check=True)
            return read_files(directory / self.root)


def read_files(directory: Path) -> Files:
    """Return the files below a directory, except for the marker that Snakemake leaves in a directory."""
    paths = (path for path in sorted(directory.rglob("*")) if path.is_file() and path.name != SNAKEMAKE_MARKER)
    return {str(path.relative_to(directory)): path.read_text() for path in paths}


def write_files(directory: Path, files: Files) -> None:
    """Write those files that differ."""
    for name, text in files.items():
        path = directory / name
        if not path.exists() or path.read_text() != text:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
