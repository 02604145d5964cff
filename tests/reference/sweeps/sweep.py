"""Draws a sweep, writes it as a workflow and as a bash script, and compares their results before and after a change."""

from __future__ import annotations

import csv
import io
import json
import shlex
import shutil
import subprocess
from pathlib import Path
from random import Random

import yaml

from tests.reference.files.installation import Installation
from tests.reference.histories.pipeline import Files, read_files, write_files

_LABELS = ["cold", "heat shock", "5 mg/L", "a(2)", "O'Brien", "$HOME", "007", "-1", "50%"]
_SPELLINGS = {0.1: ["0.1", "0.10", "1e-1", ".1"], 2: ["2", "2.0", "+2"], -0.5: ["-0.5", "-.50"], 300: ["300", "3E2"]}
_COLUMNS = ("label", "rate", "model", "seed")


class Sweep:
    """The project of one seed. The sheet has the columns `label` and `note`, and `rate` if it is joined by that."""

    def __init__(self, seed: int) -> None:
        self._random = random = Random(f"sweep {seed}")
        self._name = f"sweep-{seed}"
        self._rates = random.sample([*_SPELLINGS], 2)
        self._models = random.sample(["m1", "m-2", "m.3"], random.randint(1, 2))
        self._seeds = random.randint(1, 2)
        self._is_joined = random.random() < 0.5
        labels = random.sample(_LABELS, 2 + self._is_joined)
        self._rows = [
            (label, f"n{n} & more", random.choice(_SPELLINGS[self._rates[n % 2]])) for n, label in enumerate(labels)
        ]
        self._excluded = random.choice([None, {"label": labels[0], "seed": 1}, {"rate": self._rates[1], "seed": 1}])
        self._included = random.choice([None, {"label": labels[1], "rate": self._rates[1], "model": "x", "seed": 9}])
        self._keys = sorted(random.sample(_COLUMNS, random.randint(1, 3)), key=_COLUMNS.index)
        self._has_follower = random.random() < 0.5
        self._has_written_sheet = random.random() < 0.25
        self._has_template_file = random.random() < 0.5
        self._delimiter = random.choice(",;\t")

    def check(self, installation: Installation) -> list[str]:
        """Run the sweep, and again with one more seed. Return what differs from bash."""
        directory = installation.directory / self._name
        simulations = set[str]()
        for _ in range(2):
            write_files(directory, self._format_project())
            command = installation.start(["run", "sweep.yaml", *installation.run_options], directory)
            if not command.wait() or command.exit_code:
                return [command.output]
            expected = self._run_bash(directory / "bash")
            if (found := read_files(directory / "results")) != expected:
                return [f"{path}: {found.get(path)!r} instead of {text!r}" for path, text in expected.items()]
            new = {path for path in expected if path.startswith("runs/")} - simulations
            simulations |= new
            listing = installation.start(["tasks", "list", "last", "--json"], directory)
            listing.wait()
            tasks = json.loads(listing.output)["tasks"]
            executed = [
                task["name"] for task in tasks if task["name"].startswith("simulate[") and not task["cache_hit"]
            ]
            if len(executed) != len(new):
                return [f"the new simulations are {sorted(new)}, but {executed} have run"]
            self._seeds += 1
        shutil.rmtree(directory)
        return []

    def _format_sheet(self) -> str:
        width = 3 if self._is_joined else 2
        text = io.StringIO()
        rows = [("Label", "note", "RATE"), *self._rows]
        csv.writer(text, delimiter=self._delimiter, lineterminator="\n").writerows(row[:width] for row in rows)
        return text.getvalue()

    def _format_project(self) -> Files:
        def to_path(directory: str, names: list[str] | tuple[str, ...]) -> str:
            return "/".join([directory, *(f"{{{{ {name} }}}}" for name in names)]) + ".txt"

        deck = "{{ note }}|{{ rate }}|{{ '%03d' % seed }}\n"
        table = "written.csv" if self._has_written_sheet else "sheet.csv"
        matrix = {"rate": "params.rates", "model": self._models, "seed": "range(1, params.seeds + 1)"}
        entries = {"exclude": self._excluded, "include": self._included}
        last = to_path("scaled" if self._has_follower else "runs", _COLUMNS)
        tasks: dict[str, object] = {
            "simulate": {
                "for_each": {"table": table, "matrix": matrix, **{name: [one] for name, one in entries.items() if one}},
                "templates": {"deck.in": "deck.template" if self._has_template_file else deck},
                "outputs": to_path("runs", _COLUMNS),
                "shell": 'echo "{{ label }} $(( {{ seed }} * 2 ))" | cat deck.in - > {{ outputs }}',
            },
            "mean": {
                "inputs": last,
                "outputs": to_path("means", self._keys),
                "shell": "cat {{ inputs }} > {{ outputs }}",
            },
            "all": {
                "inputs": to_path("means", self._keys),
                "outputs": "all.txt",
                "shell": "cat {{ inputs }} > all.txt",
            },
        }
        if self._has_follower:
            command = "sed 's/^/{{ seed }}:/' {{ inputs }} > {{ outputs }}"
            tasks["scale"] = {"inputs": to_path("runs", _COLUMNS), "outputs": last, "shell": command}
        if self._has_written_sheet:
            tasks["write"] = {"inputs": "sheet.csv", "outputs": table, "shell": "cp sheet.csv written.csv"}
        params = {"rates": self._rates, "seeds": self._seeds}
        workflow = {"workflow": self._name, "params": params, "publish": ["runs/", "means/", "all.txt"], "tasks": tasks}
        return {
            "sweep.yaml": yaml.safe_dump(workflow, sort_keys=False),
            "sheet.csv": self._format_sheet(),
            "deck.template": deck,
        }

    def _run_bash(self, directory: Path) -> Files:
        """Run the sweep as nested loops, in which awk compares the numbers."""
        key = "/".join(f"${name}" for name in self._keys)
        scale = 'sed "s/^/$seed:/"' if self._has_follower else "cat"
        excluded = " && ".join(
            f'[ "${name}" = {shlex.quote(str(one))} ]' for name, one in (self._excluded or {}).items()
        )
        partner = 'awk "BEGIN {exit !($cell == $rate)}"' if self._is_joined else "true"
        script = f"""
        simulate() {{
            run="runs/$label/$rate/$model/$seed.txt"; mean="means/{key}.txt"
            mkdir -p -- "${{run%/*}}" "${{mean%/*}}"
            printf '%s|%s|%03d\\n%s %d\\n' "$note" $rate $seed "$label" $((seed * 2)) > "$run"
            [ -e "$mean" ] || means+=("$mean")
            {scale} "$run" >> "$mean"
        }}
        while IFS='|' read -r label note cell; do
            for rate in {" ".join(map(str, self._rates))}; do for model in {" ".join(self._models)}; do
                for seed in $(seq {self._seeds}); do
                    if {partner} && ! {{ {excluded or "false"}; }}; then simulate; fi
                done
            done; done
        done
        """
        if self._included:
            script += "".join(f"{name}={shlex.quote(str(value))}; " for name, value in self._included.items())
            script += f"note={shlex.quote(self._rows[1][1])}; simulate\n"
        script += 'cat "${means[@]}" > all.txt'
        directory.mkdir()
        rows = "".join("|".join(row) + "\n" for row in self._rows)
        subprocess.run(["bash", "-euc", script], cwd=directory, input=rows, text=True, check=True)
        files = read_files(directory)
        shutil.rmtree(directory)
        return files
