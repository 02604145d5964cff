"""A node's description and scripts become commands for a shell, in the folder where DAGMan would run them.

A node that runs a sub-DAG. With scripts it is a small workflow of its own: `pre`, `dag` and `post`.

DAGMan retries a whole node, while a retry here resumes a workflow at its failed tasks. However, a task that has been
cleaned up runs again, with everything after it. So the workflow has a cleanup task without work for its first step.
Then both scripts run in each try, a failed sub-DAG resumes, and one that its POST script rejected starts from scratch.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TypeVar

from warrener.core.json_utils import Json
from warrener.core.posix import POSIX_SHEBANG
from warrener.core.validation import printable
from warrener.fs.confined import Line
from warrener.workflow.importers.base import NOTHING, Answer, Verdicts, stand_in
from warrener.workflow.importers.dagman import submit_description
from warrener.workflow.importers.dagman.graph import Placed
from warrener.workflow.importers.dagman.models import Abort, Script, Sort, Var, below
from warrener.workflow.importers.dagman.submit_description import (
    Description,
    arguments,
    environment,
    expand,
    is_known,
    quoted,
    strange,
    with_previous_value,
)

T = TypeVar("T")

FOLDER = "DAG_FOLDER"
"""The variable with the folder of the DAG, and `params.folder` its value."""

FOLDER_ENV: dict[str, Json] = {FOLDER: "{{ params.folder }}"}
FINAL_ENV: dict[str, Json] = {
    "DAG_STATUS": "{{ 3 if run.aborted else 4 if run.cancelled else 2 if run.failed else 0 }}",
    "DAG_FAILED_COUNT": "{{ run.failed }}",
}
"""How the run went, in DAGMan's numbers, for the FINAL node."""
_ONLY_DAGMAN = frozenset({
    "$NODE_COUNT", "$QUEUED_COUNT", "$DONE_COUNT", "$FUTILE_COUNT", "$JOB_COUNT", "$JOB_ABORT_COUNT", "$SUCCESS",
    "$EXIT_CODES", "$EXIT_CODE_COUNTS",
})  # fmt: skip
_UNIVERSES = {"", "vanilla", "local", "scheduler", "5", "7", "12"}
_SIZE = re.compile(r"([0-9]{1,15})\s*(?:([kmgt])i?)?b?", re.IGNORECASE)
_SIZES = {"request_memory": ("memory", "M"), "request_disk": ("disk", "K")}
"""Our names of sizes, and the unit of each if none is written."""
_COUNTS = {"request_cpus": "cpus", "request_gpus": "gpus"}


@dataclass(frozen=True, slots=True)
class JobWriter:
    """Writes the job of one node."""

    placed: Placed
    description: Description
    verdicts: Verdicts

    def foreign_universe(self) -> tuple[Line, str] | None:
        """Return why the job cannot run here, and the line that says so; None if it can."""
        universe, line = self._value("universe"), self._line("universe")
        if universe.lower() == "standard":
            self.verdicts.judge(line, Answer.PARTLY, "this universe is no more; the job runs as a plain command")
        elif universe.lower() not in _UNIVERSES:
            return line, f"there is no universe '{printable(universe)}' here"
        return None

    def write(self) -> dict[str, Json]:
        """Return the section `job`. One without a program fails, as it does in HTCondor."""
        node = self.placed.node
        program = self._value("executable")
        if not program:
            reason = "its description names no executable"
            self.verdicts.judge(node.line, Answer.NO, reason)
            return stand_in(f"{node.name}: {reason}")
        folder = below(node.folder, self._value("initialdir") or self._value("initial_dir"))
        words = [_program(program, node.folder, folder), *map(quoted, self._read("arguments", arguments))]
        env, exports = self._environment()
        command = f"exec {' '.join(words)}{self._redirections()}"
        script = "\n".join([_preamble(folder), *exports, command, ""])
        job: dict[str, Json] = {"shell": script, "env": FOLDER_ENV | env}
        if resources := self._resources():
            job["resources"] = resources
        return job

    def _line(self, name: str) -> Line:
        """Return the line that sets a command: in the description, or else in VARS, where APPEND wins."""
        variable = self.placed.dag.of(self.placed.node, f"VARS {name}", Var)
        own = self.description.values.get(name)
        if variable and (variable[1].appended or own is None):
            return variable[0]
        return own[0] if own else self.placed.node.line

    def _value(self, name: str) -> str:
        """Return a value with its macros put in; empty if there is none."""
        try:
            text = self._look_up(name)
            if text is None:
                return ""
            value = expand(text, self._look_up)
        except ValueError as fault:
            self.verdicts.wrong(self._line(name), f"{name}: {fault}")
            return ""
        line = self._line(name)
        if foreign := strange(value):
            self.verdicts.judge(line, Answer.NO, f"only HTCondor can fill in {foreign}; it stays as it is written")
        return _as_known(value.strip(), self.placed, line, self.verdicts)

    def _look_up(self, name: str) -> str | None:
        """Return the last definition of a macro. The order is: built-in, VARS, the description, VARS with APPEND."""
        value = self.description.macro(name, self.placed.variable_before)
        variable = self.placed.dag.variable(self.placed.node, name)
        return with_previous_value(name, variable.value, value) if variable and variable.appended else value

    def _read(self, name: str, read: Callable[[str], T]) -> T:
        try:
            return read(self._value(name))
        except ValueError as fault:
            self.verdicts.wrong(self._line(name), f"{name}: {fault}")
            return read("")

    def _environment(self) -> tuple[dict[str, Json], list[str]]:
        """Return the variables for `env`, and the commands for those that only a shell can set."""
        env: dict[str, Json] = {}
        exports = []
        for name, value in self._read("environment" if self._value("environment") else "env", environment).items():
            if is_known(value) and "{" not in value and not value.startswith("secret:"):
                env[name] = value
            else:  # a template or a secret of ours, if it stood in `env`
                exports.append(f"export {name}={quoted(value)}")
        return env, exports

    def _redirections(self) -> str:
        source, output, error = (self._value(name) for name in ("input", "output", "error"))
        text = f" <{quoted(source)}" if source else ""
        text += f" >{quoted(output)}" if output else ""
        if error:
            text += " 2>&1" if error == output else f" 2>{quoted(error)}"
        return text

    def _resources(self) -> dict[str, Json]:
        found: dict[str, Json] = {}
        for name in (*_COUNTS, *_SIZES):
            value = self._value(name)
            size = _SIZE.fullmatch(value)
            if not value:
                continue
            if name in _COUNTS and value.isdecimal():
                found[_COUNTS[name]] = int(value[:9])
            elif name in _SIZES and size:
                word, unit = _SIZES[name]
                found[word] = f"{size[1]}{(size[2] or unit).upper()}iB"
            else:
                self.verdicts.judge(self._line(name), Answer.NO, "only a number can be asked for")
        return found


def write_script(script: Script, placed: Placed, line: Line, verdicts: Verdicts) -> str:
    """Return the shell's script for a PRE or POST script."""
    retries = placed.retries()
    has_pre = placed.dag.of(placed.node, "PRE", Script) is not None
    known = {
        "$JOB": placed.name, "$RETRY": submit_description.RETRY, "$JOBID": submit_description.JOB, "$CLUSTERID": submit_description.JOB,
        "$NODE": placed.name, "$DAGID": submit_description.RUN, "$DAG_STATUS": submit_description.STATUS, "$FAILED_COUNT": submit_description.FAILED,
        "$RETURN": submit_description.DAG_RETURN if placed.sub_dag else submit_description.RETURN,
        "$MAX_RETRIES": str(retries[1].times if retries else 0), "$PRE_SCRIPT_RETURN": "0" if has_pre else "-1",
    }  # fmt: skip
    program, *words = script.command.split()
    if foreign := strange(script.command) or min(_ONLY_DAGMAN.intersection(words), default=""):
        verdicts.judge(line, Answer.PARTLY, f"only DAGMan can fill in {foreign}; it stays as it is written")
    folder = placed.node.folder
    words = [_as_known(known.get(word, word), placed, line, verdicts) for word in words]
    command = " ".join([_program(program, folder, folder), *map(quoted, words)])
    if script.again is None:
        return f"{_preamble(folder)}\nexec {command}\n"
    code, pause_s = script.again
    verdicts.judge(line, Answer.PARTLY, "the task keeps its slot while the script is deferred")
    again = f'while {command}; code=$?; test "$code" = {as_in_shells(code)}; do sleep {pause_s}; done'
    return f'{_preamble(folder)}\n{again}\nexit "$code"\n'


def _as_known(text: str, placed: Placed, line: Line, verdicts: Verdicts) -> str:
    """Return a text with what its node knows of the run: before the FINAL node, all seems well."""
    if placed.node.sort is Sort.FINAL or (
        submit_description.STATUS not in text and submit_description.FAILED not in text
    ):
        return text
    verdicts.judge(line, Answer.PARTLY, "only the FINAL node learns DAG_STATUS and FAILED_COUNT; for others they are 0")
    return text.replace(submit_description.STATUS, "0").replace(submit_description.FAILED, "0")


def as_in_shells(code: int) -> int:
    """Return an exit code as shells have it; DAGMan calls the end by signal 9 -9."""
    return 128 - code if code < 0 else code


def _preamble(folder: str) -> str:
    """Return the first lines of a script. They choose /bin/sh, because the scripts handle exit codes themselves."""
    return f"{POSIX_SHEBANG}cd {_in_dag(folder)} || exit"


def _in_dag(path: str) -> str:
    """Write a path relative to the folder of the DAG for a shell."""
    if path.startswith("/"):
        return quoted(path)
    return f'"${FOLDER}"' if path in ("", ".") else f'"${FOLDER}"/{quoted(path)}'


def _program(program: str, submitted: str, folder: str) -> str:
    """Write a program for a shell: a relative one lies where the job is submitted from, not where it works."""
    if program.startswith("/"):
        return quoted(program)
    if submitted != folder:
        return _in_dag(below(submitted, program))
    return quoted(program if "/" in program else f"./{program}")


_RETURN_ENV: dict[str, Json] = {"DAG_RETURN": "{{ 0 if tasks.dag.state == 'succeeded' else 1 }}"}
_NO_CODE = "the node of a sub-DAG has no exit code here"


def running(workflow: str) -> dict[str, Json]:
    """Return the work of a task that runs one of `workflows`."""
    return {"workflow": workflow, "params": {"folder": "{{ params.folder }}"}}


def between_scripts(workflow: str, parts: Mapping[str, Json]) -> dict[str, Json]:
    """Return a definition that runs a workflow between the parts `before` and `after` of its node."""
    tasks: dict[str, Json] = {}
    if before := parts.get("before"):
        tasks["pre"] = {"job": {"shell": before["shell"], "env": dict(FOLDER_ENV)}}
        if "skip_exit" in before:
            tasks["pre"]["abort_on"] = {"exit": before["skip_exit"], "as": "succeeded"}
    tasks["dag"] = running(workflow)
    if before:  # DAGMan keeps the finished nodes of a failed sub-DAG although its PRE script runs again
        tasks["dag"] = {"needs": ["pre"], "retry": {"child": "always_resume"}, **running(workflow)}
    if after := parts.get("after"):
        job = {"shell": after["shell"], "env": FOLDER_ENV | _RETURN_ENV}
        # A cleanup task waits only for direct dependants, so `post` names `pre` too.
        needs = [*(["pre"] if before else []), {"task": "dag", "on": "done"}]
        tasks["post"] = {"needs": needs, "recovers": True, "job": job}
    first = next(iter(tasks))
    tasks["anew"] = {"description": f"Lets a retry begin with {first}", "cleanup": {"of": first}, "job": dict(NOTHING)}
    if not before:  # a failed sub-DAG is retried in any case, and must keep its finished nodes
        tasks["anew"]["when"] = "tasks.dag.state == 'succeeded'"
    return {"tasks": tasks}


def judge_sub_dag(placed: Placed, verdicts: Verdicts) -> None:
    """Say what is lost of the lines about a node because it runs a sub-DAG."""
    dag, node = placed.dag, placed.node
    if abort := dag.of(node, "ABORT", Abort):
        if 0 in (abort[1].exit, abort[1].returns):
            verdicts.judge(abort[0], Answer.NO, _NO_CODE)
        else:
            verdicts.judge(abort[0], Answer.PARTLY, f"{_NO_CODE}: it fails after its retries, and other nodes go on")
    if (retries := placed.retries()) and retries[1].unless:
        verdicts.judge(retries[0], Answer.PARTLY, f"{_NO_CODE}: it is tried again after every failure")
    if (priority := dag.of(node, "PRIORITY", int)) and priority[1]:
        verdicts.judge(priority[0], Answer.PARTLY, "it is not added to the priorities within the sub-DAG")
    post = dag.of(node, "POST", Script)
    if retries and post and "$RETRY" in post[1].command.split() and dag.of(node, "PRE", Script):
        verdicts.judge(post[0], Answer.PARTLY, "$RETRY does not count the tries whose PRE script failed")
