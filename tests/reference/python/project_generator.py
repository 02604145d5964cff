"""Generates a small project whose script works on shared files, databases and settings, as real scripts do.

Each step of the workflow has a number, and each call a unique tag: `t5` is the only call of step 5, `t5:a` is one of
several calls in sequence, and `t5/a` is one of several in parallel. Every line and row that a task writes starts with
its tag. Tasks read sets of lines, so that an interrupted attempt that is repeated does not change what later calls see.
"""

from __future__ import annotations

import random
import re
import textwrap
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from tests.reference.python.state_steps import OUTSIDE_FILE, write_clock_step, write_outside_step, write_variable_step

_IMPORTS = """\
import argparse, contextlib, datetime, json, os, shutil, sqlite3, subprocess, sys, tempfile, threading, time
from pathlib import Path

import helpers
from probe import execution, report_function
from warrener import now, sleep, task, workflow

LEDGER = Path("ledger.txt")
DATABASE = "sales.db"
FACTOR = 1
SETTINGS = {"unit": "kg", "limits": {"rows": 10}}

class Model:
    threshold = 0.5

class Rejected(ValueError):
    def __init__(self, reason, *, code, rows, lock):
        super().__init__(reason)
        self.code = code
        self.rows = rows
        self.lock = lock
"""
_HELPERS = """\
import contextlib, sqlite3
from pathlib import Path

LABEL = "default"
PLUGINS = []

def describe():
    return [LABEL, list(PLUGINS)]

def execute(database, statement, *values):
    with contextlib.closing(sqlite3.connect(database, timeout=60)) as connection, connection:
        connection.execute("create table if not exists lines (line)")
        return connection.execute(statement, values).fetchall()

def read(path):
    path = Path(path)
    if path.is_dir():
        return sorted({line for child in path.iterdir() for line in read(child)})
    if path.suffix == ".db":
        return sorted({row[0] for row in execute(path, "select line from lines")})
    return sorted(set(path.read_text().splitlines()))

if __name__ == "__main__":
    import sys
    execute(sys.argv[1], "insert into lines values (?)", sys.argv[2])
"""
_TASKS = {
    "append(tag, path, value)": """
        with open(path, "a") as file:
            file.write(f"{tag} {value}\\n")
        return path""",
    "append_to_ledger(tag, value)": """
        with LEDGER.open("a") as file:
            file.write(f"{tag} {value}\\n")""",
    "append_in_child(tag, path, value)": """
        subprocess.run(["sh", "-c", 'echo "$0" >> "$1"', f"{tag} {value}", path], check=True)""",
    "insert(tag, path, value)": """
        helpers.execute(path, "insert into lines values (?)", f"{tag} {value}")
        return path""",
    "insert_sale(tag, value)": """
        helpers.execute(DATABASE, "insert into lines values (?)", f"{tag} {value}")""",
    "insert_in_child(tag, path, value)": """
        subprocess.run([sys.executable, "-S", helpers.__file__, path, f"{tag} {value}"], check=True)""",
    "create_schema(tag, name)": """
        helpers.execute(name, "select 1")
        return Path(name)""",
    "prepare(tag, name)": """
        os.makedirs(name, exist_ok=True)
        return Path(name)""",
    "render(tag, directory, value)": """
        path = Path(directory, tag.replace("/", "-").replace(":", "-") + ".txt")
        path.write_text(f"{tag} {value}\\n")
        return path""",
    "add_page(tag, directory, value)": """
        Path(directory, tag.replace("/", "-").replace(":", "-") + ".page").write_text(f"{tag} {value}\\n")
        return Path(directory)""",
    "fill(tag, directory, value)": """
        target = Path(directory, tag.replace("/", "-").replace(":", "-"))
        target.mkdir(exist_ok=True)
        for index in range(5):
            (target / f"{index}.txt").write_text(f"{tag} {value} {index}\\n")
        return target""",
    "save_stamped(tag, value)": """
        STAMPED.mkdir(parents=True, exist_ok=True)
        path = STAMPED / (tag.replace("/", "-").replace(":", "-") + ".txt")
        path.write_text(f"{tag} {value}\\n")
        return path""",
    "read(tag, path)": """
        return helpers.read(path)""",
    "list_files(tag, directory)": """
        return sorted(Path(directory).iterdir())""",
    "archive(tag, path)": """
        target = Path("archive", Path(path).name)
        target.parent.mkdir(exist_ok=True)
        if not target.exists():
            shutil.move(path, target)
        return target""",
    "purge(tag, name)": """
        if not OPTIONS.dry_run:
            Path(name).unlink(missing_ok=True)
        return [OPTIONS.dry_run, OPTIONS.day]""",
    "compute(tag, value, size)": """
        return [(value * 7 + index) % 101 for index in range(size)]""",
    "add_up(tag, numbers)": """
        return sum(numbers) % 101""",
    "observe(tag)": """
        return repr([FACTOR, SETTINGS, Model.threshold, helpers.describe(), os.environ.get("REGION")])""",
    "validate(tag, size, has_lock)": """
        lock = threading.Lock() if has_lock else None
        raise Rejected(f"{tag} has bad rows", code=422, rows=[f"row {index}" for index in range(size)], lock=lock)""",
}
_CHANGES = (
    "FACTOR = {value}",
    "Model.threshold = {value}",
    "SETTINGS['unit'] = {value}",
    "SETTINGS['limits']['rows'] = {value}",
    "helpers.LABEL = str({value})",
    "helpers.PLUGINS.append({value})",
)
_ENVIRONMENT_CHANGES = ("os.environ['REGION'] = '{tag}'", "os.environ.pop('REGION', None)")


@dataclass
class Project:
    """A generated project. `python flow.py` prints the workflow's result, which is a dictionary by tag, as JSON.

    Attributes:
        sources: The modules by file name. They import a module `probe`, which the campaign provides.
        arguments: The command line of the first and of the second run.
        inputs: The files that arrive before the first and before the second run.
        redone_steps: The steps whose files the function deletes, or whose directory is new in each execution.
        volatile_steps: The steps in which the function itself reads the clock, or a file that later tasks may change.
        cached_steps: The steps that have a call with `cache=True`.
        submitting_steps: The steps with futures, where one failure ends the function while other calls are running.
        sleeps: Whether the function calls `sleep`, after which it may be replayed.
        keeps_reading: Whether it uses a reading of the clock for more than a log, so that a replay may be refused.
        outdated_argument: The argument or the variable that a task changes, and whose original the function then uses.
        reads_unchanged_part: Whether the function reads a part of such an original that the task has left alone.
    """

    sources: dict[str, str] = field(default_factory=dict)
    arguments: tuple[list[str], list[str]] = field(default_factory=lambda: ([], []))
    inputs: tuple[dict[str, str], dict[str, str]] = field(default_factory=lambda: ({}, {}))
    redone_steps: set[int] = field(default_factory=set)
    volatile_steps: set[int] = field(default_factory=set)
    cached_steps: set[int] = field(default_factory=set)
    submitting_steps: set[int] = field(default_factory=set)
    sleeps: bool = False
    keeps_reading: bool = False
    outdated_argument: str = ""
    reads_unchanged_part: bool = False


def generate_project(seed: int) -> Project:
    """Return the project for a seed."""
    return _Writer(seed).write()


class _Writer:
    def __init__(self, seed: int) -> None:
        self._seed = seed
        self._random = random.Random(seed)
        self._state_choices = random.Random(f"state {seed}")
        """Decides on the steps with clocks and variables, so that they leave the other steps of a seed as they are."""
        self._definitions: list[str] = []
        self._project = Project()
        self._step = 0
        self._has_command_line = self._chance(0.35)
        self._has_stamp = self._chance(0.2)
        self._directories: list[str] = []
        self._emptied: set[str] = set()
        self._shared: list[str] = []
        """The files and databases to which tasks have appended."""

    @property
    def _tag(self) -> str:
        return f"t{self._step}"

    def write(self) -> Project:
        writers = [self._write_step] * self._random.randint(3, 6)
        for write, probability in (
            (self._change_variable, 0.4),
            (self._wait_after_clock, 0.3),
            (self._read_outside, 0.4),
        ):
            if self._state_choices.random() < probability:
                writers.insert(self._state_choices.randint(0, len(writers)), partial(self._number, write))
        steps = [write() for write in writers]
        if self._has_stamp:
            steps.append(self._number(self._save_stamped))
        if self._has_command_line:
            steps.append(self._number(self._purge))
        main_block = self._write_main_block()
        if main_block:
            steps.append(self._number(self._observe))
        steps.append(self._number(self._read))
        if self._state_choices.random() < 0.04:
            steps.append(self._number(partial(self._change_variable, uses_original=True)))
        body = "\n".join(["global FACTOR", "report_function()", "value = day", "seen = {}", *steps, "return seen"])
        function = f"@workflow(name='flow{self._seed}')\ndef main(day):\n{_indent(body)}\n"
        day = "OPTIONS.day" if self._has_command_line else "int(Path('day.txt').read_text())"
        main_block.append(f"print('RESULT', json.dumps(main.run(day={day}), default=repr))")
        script = "if __name__ == '__main__':\n" + _indent("\n".join(main_block)) + "\n"
        parts = [_IMPORTS, self._write_top_level(), *self._definitions, *_write_tasks(body), function, script]
        self._project.sources = {"flow.py": "\n".join(parts), "helpers.py": _HELPERS}
        return self._project

    def _write_top_level(self) -> str:
        lines = []
        days = (1, self._random.choice([1, 2]))
        for day, arguments, inputs in zip(days, self._project.arguments, self._project.inputs, strict=True):
            if self._has_command_line:
                arguments += ["--day", str(day), *["--dry-run"] * self._chance(0.5)]
            else:
                inputs["day.txt"] = f"{day}\n"
        if self._has_command_line:
            lines.append("parser = argparse.ArgumentParser()")
            lines.append(f"parser.add_argument('--day', type=int, default=0, required={self._chance(0.2)})")
            lines.append("parser.add_argument('--dry-run', action='store_true')")
            lines.append("OPTIONS = parser.parse_args()")
        if self._has_stamp:
            lines.append("STAMPED = Path('runs', datetime.datetime.now().strftime('%Y%m%d-%H%M%S-%f'))")
            if self._chance(0.3):
                lines.append("STAMPED.mkdir(parents=True)")
        return "".join(f"{line}\n" for line in lines)

    def _write_main_block(self) -> list[str]:
        if not self._chance(0.25):
            return []
        return [change.format(value=77) for change in self._random.sample(_CHANGES, 2)]

    def _write_step(self) -> str:
        weights: dict[Callable[[], str], float] = {
            self._append: 10,
            self._insert: 10,
            self._load_into_schema: 4,
            self._render: 12,
            self._read: 6,
            self._compute: 6,
            self._change_settings: 8,
            self._handle_exception: 5,
            self._write_own_file: 4,
            self._append_to_own_file: 3,
            self._keep_own_file_open: 2,
            self._read_finished_file: 4,
            self._change_directory: 2,
            self._empty_inbox: 3,
            self._skip_existing: 2,
            self._use_scratch_directory: 2,
            self._read_shared_file: 1,
            self._sleep: 1,
        }
        return self._number(self._random.choices(list(weights), list(weights.values()))[0])

    def _number(self, write: Callable[[], str]) -> str:
        self._step += 1
        code = write()
        if "cache=True" in code:
            self._project.cached_steps.add(self._step)
        if ".submit(" in code:
            self._project.submitting_steps.add(self._step)
        return code

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def _spell(self, path: str) -> str:
        """Return an expression for a path, in one of the usual forms."""
        return self._random.choice([f"{path!r}", f"Path({path!r})", f"Path({path!r})", f"Path({path!r}).resolve()"])

    def _maybe_cached(self, function: str) -> str:
        return f"{function}.options(cache=True)" if self._chance(0.4) else function

    def _call(self, function: str, arguments: str) -> str:
        """Return a statement that calls a task once, in a loop, in a map, or through futures."""
        tag = self._tag
        size = self._random.randint(2, 4)
        forms = [
            f"{function}('{tag}', {arguments})",
            f"[{function}(f'{tag}:{{i}}', {arguments}) for i in range(2)]",
            f"{function}.map([f'{tag}/{{i}}' for i in range({size})], {arguments})",
            f"[f.result() for f in [{function}.submit(f'{tag}/{{i}}', {arguments}) for i in range(2)]]",
        ]
        return f"seen['{tag}'] = {self._random.choices(forms, [4, 2, 3, 1])[0]}"

    def _choose_directory(self) -> tuple[str, str]:
        """Return the statements that provide an output directory, and its name."""
        if self._directories and self._chance(0.5):
            code = ""
            name = self._random.choice(self._directories)
        else:
            name = f"out{self._step}"
            self._directories.append(name)
            code = f"os.makedirs('{name}', exist_ok=True)\n"
            if self._chance(0.2):
                self._emptied.add(name)
                code = self._random.choice([
                    f"shutil.rmtree('{name}', ignore_errors=True)\n{code}",
                    f"if os.path.exists('{name}'):\n    shutil.rmtree('{name}')\n{code}",
                    f"{code}for old in list(Path('{name}').rglob('*.*')):\n    old.unlink()\n",
                ])  # fmt: skip
        if name in self._emptied:
            self._project.redone_steps.add(self._step)
        return code, name

    def _append(self) -> str:
        return self._add_lines("ledger.txt", "append_to_ledger", ["append", "append", "append_in_child"])

    def _insert(self) -> str:
        return self._add_lines("sales.db", "insert_sale", ["insert", "insert", "insert_in_child"])

    def _add_lines(self, path: str, with_constant: str, with_argument: list[str]) -> str:
        code = ""
        if self._chance(0.25):
            self._shared.append(path)
            return self._call(with_constant, "value=value")
        if self._chance(0.25):
            code, directory = self._choose_directory()
            path = f"{directory}/{path}"
        self._shared.append(path)
        return code + self._call(self._random.choice(with_argument), f"path={self._spell(path)}, value=value")

    def _load_into_schema(self) -> str:
        self._shared.append("sales.db")
        create = f"database = create_schema.options(cache={self._chance(0.7)})('{self._tag}:schema', 'sales.db')"
        return f"{create}\n{self._call('insert', 'path=database, value=value')}"

    def _render(self) -> str:
        code, name = self._choose_directory()
        directory = self._spell(name)
        if self._chance(0.4):
            code = "" if name not in self._emptied else code
            code += f"directory = {self._maybe_cached('prepare')}('{self._tag}:prepare', '{name}')\n"
            directory = "directory"
        function = self._maybe_cached(self._random.choice(["render", "render", "add_page", "fill"]))
        return code + self._call(function, f"directory={directory}, value=value")

    def _save_stamped(self) -> str:
        return f"{self._call('save_stamped', 'value=value')}\nseen['{self._tag}:r'] = read('{self._tag}:r', STAMPED)"

    def _purge(self) -> str:
        self._project.inputs[0]["old.txt"] = "precious\n"
        return f"seen['{self._tag}'] = purge('{self._tag}', 'old.txt')"

    def _read(self) -> str:
        paths = self._shared + self._directories
        if not paths:
            return self._compute()
        path = self._random.choice(paths)
        return f"seen['{self._tag}'] = {self._maybe_cached('read')}('{self._tag}', Path('{path}'))"

    def _compute(self) -> str:
        size = self._random.choice([3, 300, 30_000])
        submit = self._random.choice(["", ".submit"])
        return (
            f"numbers = {self._maybe_cached('compute')}{submit}('{self._tag}:a', value, {size})\n"
            f"value = seen['{self._tag}'] = {self._maybe_cached('add_up')}('{self._tag}:b', numbers)"
        )

    def _observe(self) -> str:
        return f"seen['{self._tag}'] = {self._maybe_cached('observe')}('{self._tag}')"

    def _change_settings(self) -> str:
        if self._chance(0.25):
            change = self._random.choice(_CHANGES).format(value="value + i")
            return (
                f"futures = []\nfor i in range(2):\n    {change}\n"
                f"    futures.append({self._maybe_cached('observe')}.submit(f'{self._tag}/{{i}}'))\n"
                f"seen['{self._tag}'] = [future.result() for future in futures]"
            )
        changes = self._random.sample(_CHANGES + _ENVIRONMENT_CHANGES, self._random.randint(1, 2))
        lines = [change.format(value=f"value + {self._step}", tag=self._tag) for change in changes]
        return "\n".join([*lines, self._observe()])

    def _handle_exception(self) -> str:
        return (
            f"try:\n    validate('{self._tag}', {self._random.choice([2, 20_000])}, {self._chance(0.4)})\n"
            f"except {self._random.choice(['Rejected', 'ValueError'])} as error:\n"
            f"    seen['{self._tag}'] = [type(error).__name__, str(error), error.code, len(error.rows), error.rows[-1]]"
        )

    def _write_own_file(self) -> str:
        path = f"own-{self._step}.txt"
        return (
            f"Path('{path}').write_text(f'setting {{value}}\\n')\n"
            f"seen['{self._tag}'] = {self._maybe_cached('read')}('{self._tag}', Path('{path}'))"
        )

    def _append_to_own_file(self) -> str:
        return f"{self._append()}\nwith open('own.log', 'a') as log:\n    log.write('finished step {self._step}\\n')"

    def _keep_own_file_open(self) -> str:
        mode = self._random.choice("wa")
        name = f"own-{self._step}.{'txt' if mode == 'w' else 'log'}"
        flush = self._chance(0.5)
        body = f"print('before', file=log, flush={flush})\n{self._insert()}\nprint('after', value, file=log)"
        return f"with open('{name}', '{mode}') as log:\n{_indent(body)}"

    def _read_finished_file(self) -> str:
        code, name = self._choose_directory()
        call = f"{self._maybe_cached('render')}('{self._tag}', {self._spell(name)}, value)"
        return f"{code}seen['{self._tag}'] = {call}.read_text()"

    def _read_shared_file(self) -> str:
        self._project.volatile_steps.add(self._step)
        self._shared.append("ledger.txt")
        return f"append_to_ledger('{self._tag}', value)\nseen['{self._tag}'] = helpers.read(LEDGER)"

    def _change_directory(self) -> str:
        code, name = self._choose_directory()
        call = self._random.choice([("append_to_ledger", "value=value"), ("render", "directory='.', value=value")])
        return f"{code}with contextlib.chdir('{name}'):\n    {self._call(*call)}"

    def _empty_inbox(self) -> str:
        inbox = f"inbox{self._step}"
        is_parallel = self._chance(0.4)
        prefix = self._tag + ("/" if is_parallel else ":")
        for run, inputs in enumerate(self._project.inputs):
            for letter in "abc"[: 3 - run]:
                name = f"{self._tag}-{run}{letter}.txt"
                inputs[f"{inbox}/{name}"] = f"{prefix}{name} arrived\n"
        listing = self._random.choice([f"sorted(Path('{inbox}').iterdir())", f"list_files('{self._tag}', '{inbox}')"])
        if is_parallel:
            futures = f"[archive.submit('{prefix}' + path.name, path) for path in {listing}]"
            return f"for future in {futures}:\n    future.result()"
        return f"for path in {listing}:\n    archive('{prefix}' + path.name, path)"

    def _skip_existing(self) -> str:
        code, name = self._choose_directory()
        return (
            f"{code}for i in range(day + 1):\n    if not Path(f'{name}/{self._tag}-{{i}}.txt').exists():\n"
            f"        render(f'{self._tag}:{{i}}', '{name}', value)"
        )

    def _use_scratch_directory(self) -> str:
        self._project.redone_steps.add(self._step)
        body = (
            f"render.map(['{self._tag}/0', '{self._tag}/1'], directory=scratch, value=value)\n"
            f"seen['{self._tag}'] = read('{self._tag}:read', Path(scratch))"
        )
        if self._chance(0.3):
            return (
                f"scratch = 'scratch-{self._step}'\nos.makedirs(scratch, exist_ok=True)\n{body}\nshutil.rmtree(scratch)"
            )
        parent = self._random.choice([None, "."])
        return f"with tempfile.TemporaryDirectory(prefix='scratch-', dir={parent!r}) as scratch:\n{_indent(body)}"

    def _sleep(self) -> str:
        self._project.sleeps = True
        return "sleep(0.2)"

    def _change_variable(self, *, uses_original: bool = False) -> str:
        step = write_variable_step(self._state_choices, self._step, uses_original=uses_original)
        self._definitions.append(step.definitions)
        if uses_original:
            self._project.outdated_argument = f"STATE{self._step}"
        return step.code

    def _read_outside(self) -> str:
        for inputs in self._project.inputs:
            inputs[OUTSIDE_FILE] = f"rate {self._state_choices.randint(1, 3)}"
        step = write_outside_step(self._state_choices, self._step)
        self._definitions.append(step.definitions)
        return step.code

    def _wait_after_clock(self) -> str:
        self._project.sleeps = True
        self._project.keeps_reading = self._state_choices.random() < 0.5
        self._project.volatile_steps.add(self._step)
        step = write_clock_step(self._state_choices, self._step, keeps_reading=self._project.keeps_reading)
        self._definitions.append(step.definitions)
        return step.code


def _write_tasks(workflow: str) -> list[str]:
    """Return the definitions of the tasks that a workflow mentions."""
    words = set(re.findall(r"\w+", workflow))
    return [
        f"@task\ndef {signature}:\n    with execution(tag):{body}\n"
        for signature, body in _TASKS.items()
        if signature.partition("(")[0] in words
    ]


def _indent(code: str) -> str:
    return textwrap.indent(code, "    ")
