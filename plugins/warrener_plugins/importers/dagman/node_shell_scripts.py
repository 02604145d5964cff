"""Builds the shell commands for a node's job and scripts. They run in the directory that DAGMan would use.

A sub-DAG node with scripts becomes a small workflow with the tasks `pre`, `dag` and `post`. DAGMan retries the whole
node, so that workflow starts from the beginning on each attempt.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

from warrener.core.json_utils import Json
from warrener.core.shell_and_paths import POSIX_SHEBANG
from warrener.core.validation_messages import format_name
from warrener.fs.confined_reader import SourceLocation
from warrener_plugins.importers.base import ImportReport, LineImportStatus, build_failing_job
from warrener_plugins.importers.dagman import submit_description
from warrener_plugins.importers.dagman.flattening import FlattenedDagNode
from warrener_plugins.importers.dagman.models import (
    DagAbortRule,
    DagNodeScript,
    DagNodeType,
    DagNodeVariable,
    join_path,
)
from warrener_plugins.importers.dagman.submit_description import (
    CondorSubmitDescription,
    expand_macros,
    expand_self_references,
    find_unsupported_macro,
    is_constant,
    parse_arguments,
    parse_environment,
    quote_with_placeholders,
)

T = TypeVar("T")

DAG_DIR_ENV_VAR = "DAG_DIR"
"""The environment variable that holds the DAG's directory. Its value comes from `params.source_dir`."""

DAG_DIR_ENV: dict[str, Json] = {DAG_DIR_ENV_VAR: "{{ params.source_dir }}"}
FINAL_ENV: dict[str, Json] = {
    "DAG_STATUS": "{{ 3 if run.aborted else 4 if run.cancelled else 2 if run.failed else 0 }}",
    "DAG_FAILED_COUNT": "{{ run.failed }}",
}
"""The status of the run in DAGMan's numeric codes, for the FINAL node."""
_UNSUPPORTED_SCRIPT_MACROS = frozenset({
    "$NODE_COUNT", "$QUEUED_COUNT", "$DONE_COUNT", "$FUTILE_COUNT", "$JOB_COUNT", "$JOB_ABORT_COUNT", "$SUCCESS",
    "$EXIT_CODES", "$EXIT_CODE_COUNTS",
})  # fmt: skip
_SUPPORTED_UNIVERSES = {"", "vanilla", "local", "scheduler", "5", "7", "12"}
_SIZE_PATTERN = re.compile(r"([0-9]{1,15})\s*(?:([kmgt])i?)?b?", re.IGNORECASE)
_SIZE_RESOURCES = {"request_memory": ("memory", "M"), "request_disk": ("disk", "K")}
"""Maps each size request to the Warrener resource name and to the default unit."""
_COUNT_RESOURCES = {"request_cpus": "cpus", "request_gpus": "gpus"}


@dataclass(frozen=True, slots=True)
class DagNodeJobBuilder:
    """Builds the Warrener job for one DAGMan node from its HTCondor submit description."""

    graph_node: FlattenedDagNode
    description: CondorSubmitDescription
    report: ImportReport

    def find_unsupported_universe(self) -> tuple[SourceLocation, str] | None:
        """Return the source line and a reason if the job's HTCondor `universe` (type of execution) is unsupported."""
        universe, line = self._get_value("universe"), self._get_location("universe")
        if universe.lower() == "standard":
            self.report.set_status(
                line, LineImportStatus.PARTIAL, "this universe is obsolete; the job runs as a plain command"
            )
        elif universe.lower() not in _SUPPORTED_UNIVERSES:
            return line, f"the universe '{format_name(universe)}' is not supported"
        return None

    def build(self) -> dict[str, Json]:
        """Return the job. A job without an executable fails, as it does in HTCondor."""
        node = self.graph_node.node
        executable = self._get_value("executable")
        if not executable:
            reason = "the submit description has no executable"
            self.report.set_status(node.line, LineImportStatus.UNSUPPORTED, reason)
            return build_failing_job(f"{node.name}: {reason}")
        directory = join_path(node.directory, self._get_value("initialdir") or self._get_value("initial_dir"))
        args = [
            _quote_executable(executable, node.directory, directory),
            *map(quote_with_placeholders, self._parse_value("arguments", parse_arguments)),
        ]
        env, exports = self._build_environment()
        command = f"exec {' '.join(args)}{self._build_redirections()}"
        script = "\n".join([_build_preamble(directory), *exports, command, ""])
        job: dict[str, Json] = {"shell": script, "env": DAG_DIR_ENV | env}
        if resources := self._build_resources():
            job["resources"] = resources
        return job

    def _get_location(self, name: str) -> SourceLocation:
        """Return the source line that gives a submit command, such as `executable`, its final value.

        A line in the submit description overrides a VARS line in the DAG file, unless that has APPEND.
        """
        variable = self.graph_node.dag.get_option(self.graph_node.node, f"VARS {name}", DagNodeVariable)
        own = self.description.values.get(name)
        if variable and (variable[1].appended or own is None):
            return variable[0]
        return own[0] if own else self.graph_node.node.line

    def _get_value(self, name: str) -> str:
        """Return the value of a submit command with its macros expanded, or an empty string if it is not set."""
        try:
            text = self._lookup_macro(name)
            if text is None:
                return ""
            value = expand_macros(text, self._lookup_macro, self.report.budget)
        except ValueError as error:
            self.report.add_problem(self._get_location(name), f"{name}: {error}")
            return ""
        line = self._get_location(name)
        if unsupported := find_unsupported_macro(value):
            self.report.set_status(
                line, LineImportStatus.UNSUPPORTED, f"only HTCondor can expand {unsupported}, so it is left unchanged"
            )
        return _resolve_status_macros(value.strip(), self.graph_node, line, self.report)

    def _lookup_macro(self, name: str) -> str | None:
        """Return the unexpanded value of an HTCondor macro for this node, or None if it is undefined.

        The sources, from lowest to highest precedence, are built-in macros, VARS, the submit description and VARS
        APPEND.
        """
        budget = self.report.budget
        value = self.description.get_macro(name, partial(self.graph_node.get_initial_macro, budget), budget)
        variable = self.graph_node.dag.get_variable(self.graph_node.node, name)
        return expand_self_references(name, variable.value, value, budget) if variable and variable.appended else value

    def _parse_value(self, name: str, parse: Callable[[str], T]) -> T:
        try:
            return parse(self._get_value(name))
        except ValueError as error:
            self.report.add_problem(self._get_location(name), f"{name}: {error}")
            return parse("")

    def _build_environment(self) -> tuple[dict[str, Json], list[str]]:
        """Return the variables for `env`, and `export` commands for the variables that only a shell can set."""
        env: dict[str, Json] = {}
        exports = []
        for name, value in self._parse_value(
            "environment" if self._get_value("environment") else "env", parse_environment
        ).items():
            if is_constant(value) and "{" not in value and not value.startswith("secret:"):
                env[name] = value
            else:  # In `env`, this value could be mistaken for a template or a secret reference.
                exports.append(f"export {name}={quote_with_placeholders(value)}")
        return env, exports

    def _build_redirections(self) -> str:
        source, output, error = (self._get_value(name) for name in ("input", "output", "error"))
        text = f" <{quote_with_placeholders(source)}" if source else ""
        text += f" >{quote_with_placeholders(output)}" if output else ""
        if error:
            text += " 2>&1" if error == output else f" 2>{quote_with_placeholders(error)}"
        return text

    def _build_resources(self) -> dict[str, Json]:
        found: dict[str, Json] = {}
        for name in (*_COUNT_RESOURCES, *_SIZE_RESOURCES):
            value = self._get_value(name)
            size = _SIZE_PATTERN.fullmatch(value)
            if not value:
                continue
            if name in _COUNT_RESOURCES and value.isdecimal():
                found[_COUNT_RESOURCES[name]] = int(value[:9])
            elif name in _SIZE_RESOURCES and size:
                resource, unit = _SIZE_RESOURCES[name]
                found[resource] = f"{size[1]}{(size[2] or unit).upper()}iB"
            else:
                self.report.set_status(
                    self._get_location(name),
                    LineImportStatus.UNSUPPORTED,
                    "the resource request must be a constant number",
                )
        return found


def build_script(
    script: DagNodeScript, graph_node: FlattenedDagNode, line: SourceLocation, report: ImportReport
) -> str:
    """Return the shell script that runs a DAGMan node's PRE or POST script, with macros such as `$JOB` replaced."""
    retries = graph_node.get_retries()
    has_pre = graph_node.dag.get_option(graph_node.node, "PRE", DagNodeScript) is not None
    known = {
        "$JOB": graph_node.name,
        "$RETRY": submit_description.DAG_RETRY_PLACEHOLDER
        if graph_node.sub_dag
        else submit_description.RETRY_PLACEHOLDER,
        "$JOBID": submit_description.JOB_PLACEHOLDER,
        "$CLUSTERID": submit_description.JOB_PLACEHOLDER,
        "$NODE": graph_node.name,
        "$DAGID": submit_description.RUN_PLACEHOLDER,
        "$DAG_STATUS": submit_description.STATUS_PLACEHOLDER,
        "$FAILED_COUNT": submit_description.FAILED_PLACEHOLDER,
        "$RETURN": submit_description.DAG_RETURN_PLACEHOLDER
        if graph_node.sub_dag
        else submit_description.RETURN_PLACEHOLDER,
        "$MAX_RETRIES": str(retries[1].times if retries else 0),
        "$PRE_SCRIPT_RETURN": "0" if has_pre else "-1",
    }
    executable, *args = script.command.split()
    report.budget.charge(len(script.command) + sum(len(known.get(arg, "")) for arg in args), steps=len(args))
    if unsupported := find_unsupported_macro(script.command) or min(
        _UNSUPPORTED_SCRIPT_MACROS.intersection(args), default=""
    ):
        report.set_status(
            line, LineImportStatus.PARTIAL, f"only DAGMan can expand {unsupported}, so it is left unchanged"
        )
    directory = graph_node.node.directory
    args = [_resolve_status_macros(known.get(arg, arg), graph_node, line, report) for arg in args]
    command = " ".join([_quote_executable(executable, directory, directory), *map(quote_with_placeholders, args)])
    if script.defer is None:
        return f"{_build_preamble(directory)}\nexec {command}\n"
    code, pause_s = script.defer
    report.set_status(line, LineImportStatus.PARTIAL, "the task keeps its slot while the script is deferred")
    retry_loop = f'while {command}; code=$?; test "$code" = {to_shell_exit_code(code)}; do sleep {pause_s}; done'
    return f'{_build_preamble(directory)}\n{retry_loop}\nexit "$code"\n'


def _resolve_status_macros(text: str, graph_node: FlattenedDagNode, line: SourceLocation, report: ImportReport) -> str:
    """Replace the DAG status placeholders with 0, unless the node is the FINAL node, which gets the real values."""
    if graph_node.node.node_type is DagNodeType.FINAL or (
        submit_description.STATUS_PLACEHOLDER not in text and submit_description.FAILED_PLACEHOLDER not in text
    ):
        return text
    report.set_status(
        line, LineImportStatus.PARTIAL, "DAG_STATUS and FAILED_COUNT are always 0 except in the FINAL node"
    )
    return text.replace(submit_description.STATUS_PLACEHOLDER, "0").replace(submit_description.FAILED_PLACEHOLDER, "0")


def to_shell_exit_code(code: int) -> int:
    """Convert a DAGMan exit code to the shell convention. DAGMan reports termination by signal N as -N."""
    return 128 - code if code < 0 else code


def _build_preamble(directory: str) -> str:
    """Return the first lines of a generated script, which select /bin/sh and change to `directory`.

    The default shell would exit on errors, but these scripts handle exit codes themselves.
    """
    return f"{POSIX_SHEBANG}cd {_quote_dag_path(directory)} || exit"


def _quote_dag_path(path: str) -> str:
    """Quote a path for the shell. A relative path is resolved against the DAG's directory."""
    if path.startswith("/"):
        return quote_with_placeholders(path)
    return f'"${DAG_DIR_ENV_VAR}"' if path in ("", ".") else f'"${DAG_DIR_ENV_VAR}"/{quote_with_placeholders(path)}'


def _quote_executable(executable: str, submit_dir: str, directory: str) -> str:
    """Quote an executable for the shell. A relative path starts at the submit directory, not the working directory."""
    if executable.startswith("/"):
        return quote_with_placeholders(executable)
    if submit_dir != directory:
        return _quote_dag_path(join_path(submit_dir, executable))
    return quote_with_placeholders(executable if "/" in executable else f"./{executable}")


_RETURN_ENV: dict[str, Json] = {"DAG_RETURN": "{{ 0 if tasks.dag.state == 'succeeded' else 1 }}"}
_RETRY_ENV: dict[str, Json] = {"DAG_RETRY": "{{ params.attempt - 1 }}"}
_NO_EXIT_CODE_REASON = "an imported sub-DAG node has no exit code"


def build_sub_workflow_task(workflow: str) -> dict[str, Json]:
    """Return the fields of a task that runs the named sub-workflow, and passes the DAG's directory on to it."""
    return {"workflow": workflow, "params": {"source_dir": "{{ params.source_dir }}"}}


def wrap_with_scripts(workflow: str, parts: Mapping[str, Json]) -> dict[str, Json]:
    """Return a definition that runs a sub-workflow between the node's `before` and `after` scripts."""
    tasks: dict[str, Json] = {}
    if before := parts.get("before"):
        tasks["pre"] = {"shell": before["shell"], "env": DAG_DIR_ENV | _RETRY_ENV}
        if "skip_exit" in before:
            tasks["pre"]["abort_on"] = {"exit": before["skip_exit"], "as": "succeeded"}
    tasks["dag"] = build_sub_workflow_task(workflow)
    if before:
        tasks["dag"]["needs"] = ["pre"]
    if after := parts.get("after"):
        job = {"shell": after["shell"], "env": DAG_DIR_ENV | _RETRY_ENV | _RETURN_ENV}
        tasks["post"] = {"needs": [{"task": "dag", "on": "done"}], "handles_failure": True, **job}
    return {"params": {"attempt": 1}, "tasks": tasks}


def report_sub_dag_limits(graph_node: FlattenedDagNode, report: ImportReport) -> None:
    """Note in the import report which options of a SUBDAG node, such as ABORT-DAG-ON, cannot be fully translated."""
    dag, node = graph_node.dag, graph_node.node
    if abort := dag.get_option(node, "ABORT", DagAbortRule):
        if 0 in (abort[1].exit, abort[1].return_code):
            report.set_status(abort[0], LineImportStatus.UNSUPPORTED, _NO_EXIT_CODE_REASON)
        else:
            report.set_status(
                abort[0],
                LineImportStatus.PARTIAL,
                f"{_NO_EXIT_CODE_REASON}: it fails after its retries, and the other nodes continue",
            )
    if (retries := graph_node.get_retries()) and retries[1].unless_exit:
        report.set_status(
            retries[0], LineImportStatus.PARTIAL, f"{_NO_EXIT_CODE_REASON}: it is retried after every failure"
        )
    if (priority := dag.get_option(node, "PRIORITY", int)) and priority[1]:
        report.set_status(
            priority[0], LineImportStatus.PARTIAL, "the priority is not added to the priorities inside the sub-DAG"
        )
    if retries and retries[1].times and any(dag.get_option(node, key, DagNodeScript) for key in ("PRE", "POST")):
        reason = (
            "a retry of a sub-DAG with scripts would repeat its finished nodes, which DAGMan keeps; "
            "move RETRY or the scripts to nodes inside the sub-DAG"
        )
        report.set_status(retries[0], LineImportStatus.UNSUPPORTED, reason)
