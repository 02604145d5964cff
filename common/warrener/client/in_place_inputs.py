"""Finds the inputs of a workflow that runs in place, so that they are sent even if Git ignores them.

Only Snakemake knows all inputs of a Snakefile, and only this machine has the files that they depend on. If it has no
Snakemake, or lacks some of the data, the paths that stand literally in the rules count instead.
"""

from __future__ import annotations

import json
import posixpath
import re
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

from warrener.client.in_place.tree import ENVIRONMENT_MARKERS, OWN_NAMES
from warrener.files.patterns import PathPatterns, match_source_paths
from warrener.formats.json_utils import Json
from warrener.packaging.call_sources import list_call_sources
from warrener.packaging.source_trees import list_tree_files
from warrener.packaging.uploads import list_declared_files
from warrener.workflows.sources import list_sources

if TYPE_CHECKING:
    from warrener.client.workflow_files import LoadedWorkflow

_SECTION_PATTERN = re.compile(r"^([ \t]*)(input|output|configfile):(.*(?:\n(?:\1[ \t].*)?$)*)", re.MULTILINE)
_STRING_PATTERN = re.compile(r"""#.*|(["'])(.*?)\1""")
_WILDCARD_PATTERN = re.compile(r"\{\{?(?:[^{}]|\{\d+,?\d*\})*\}\}?")


class WorkflowInputs:
    """The inputs of some runs of a workflow. The methods return paths that are relative to `project`."""

    def __init__(
        self, workflow: LoadedWorkflow, param_sets: Sequence[Mapping[str, Json] | None], project: Path
    ) -> None:
        self._workflow = workflow
        self._param_sets = param_sets
        self._project = project
        self._directory = Path(str(workflow.definition.directory))
        self._modules = workflow.package.modules if workflow.package else {}
        self._is_snakefile = bool(workflow.function and workflow.function.__module__.startswith("warrener."))

    def list_declared(self) -> list[str]:
        """Return the paths that `inputs` names itself, and not by a directory or a pattern.

        A rule's path counts only if Snakemake has planned a job that reads it, because the rule may never run.
        """
        declared = list_declared_files(self._workflow.definition, self._param_sets, self._modules)
        read_by_rules = {*self._locate(self._rule_paths["input"])}.intersection(self._locate(self._plan[0]))
        return [*self._locate(declared), *read_by_rules]

    def list_all(self) -> list[str]:
        """Return the files and directories that the runs are known to read, and do not produce."""
        entries = [entry for params in self._param_sets for entry in list_sources(self._workflow.definition, params)]
        entries += list_call_sources(self._modules, str(self._directory))
        paths = [entry.path for entry in entries if entry.kind != "directory"]
        planned, is_complete = self._plan
        if not is_complete:
            outputs = PathPatterns(self._rule_paths["output"])
            patterns = (text for text in self._rule_paths["input"] if text.strip("*/.") and text[0] != "/")
            matches = (path for pattern in patterns for path in match_source_paths(self._directory, pattern))
            paths += (path for path in matches if not outputs.overlaps(path))
        return self._locate([*paths, *planned])

    def _locate(self, paths: Iterable[str]) -> list[str]:
        return [posixpath.relpath(self._directory / path, self._project) for path in paths]

    @cached_property
    def _rule_paths(self) -> dict[str, set[str]]:
        """The strings under `input` and `output` in the project's Snakefiles, with `*` for each wildcard."""
        found: dict[str, set[str]] = {"input": set(), "output": set()}
        if not self._is_snakefile and not any(b"run_snakefile" in module for module in self._modules.values()):
            return found
        files = list_tree_files(self._directory, exclude=OWN_NAMES, markers=ENVIRONMENT_MARKERS)
        names = {name for name in files if name.endswith(("Snakefile", ".smk"))}
        names.update([self._workflow.params["snakefile"]] if self._is_snakefile else [])
        for name in names:
            for _, key, body in _SECTION_PATTERN.findall((self._directory / name).read_text(errors="replace")):
                texts = (_WILDCARD_PATTERN.sub("*", text) for _, text in _STRING_PATTERN.findall(body) if text)
                found["output" if key == "output" else "input"].update(map(posixpath.normpath, texts))
        return found

    @cached_property
    def _plan(self) -> tuple[list[str], bool]:
        """The sources in the plan of this machine's Snakemake, and whether the run can have no others."""
        if not self._is_snakefile:
            return [], False
        from warrener.client.local_snakemake import run_local_snakemake
        from warrener.sdk.snakefile.snakemake_command import DRY_RUN_OPTION, SnakemakeCommand

        params = self._workflow.params
        options = [*params["options"], DRY_RUN_OPTION]
        command = SnakemakeCommand(
            params["snakefile"], params["targets"], params["config"], options, on_cluster=params["on_cluster"]
        )
        with TemporaryDirectory(prefix="warrener-") as scratch:
            path = Path(scratch, "sources.json")
            run_local_snakemake(command, output=subprocess.DEVNULL, sources_file=str(path))
            sources, is_complete = json.loads(path.read_bytes()) if path.exists() else ([], False)
        return sources, is_complete
