"""The graph of a DAG becomes a definition.

A DAG file becomes a definition, with a verdict for each line.

DAGMan's priorities are any whole numbers, ours go from 0 to 9: their order is kept.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import PurePosixPath

from warrener.core.errors import InvalidWorkflow
from warrener.core.json_utils import Json
from warrener.core.validation import printable
from warrener.fs.confined import Folder, Line, Missing, Unreadable
from warrener.scheduling.ordering import DEFAULT_PRIORITY
from warrener.workflow.importers.base import (
    MAX_LINES,
    NOTHING,
    Answer,
    Imported,
    Verdicts,
    free_name,
    stand_in,
    task_names,
    workflow_name,
)
from warrener.workflow.importers.dagman.graph import Graph, Placed, apply_rescue, category_of, put_together
from warrener.workflow.importers.dagman.jobs import (
    FINAL_ENV,
    FOLDER_ENV,
    JobWriter,
    as_in_shells,
    between_scripts,
    judge_sub_dag,
    running,
    write_script,
)
from warrener.workflow.importers.dagman.models import Abort, Block, Dag, Retries, Script, Sort, below, numbered
from warrener.workflow.importers.dagman.parser import DagReader
from warrener.workflow.importers.dagman.submit_description import Description, read_description
from warrener.workflow.spec.workflow import MAX_BYTES, MAX_WORKFLOWS

LEVELS = 10


def levels(priorities: Iterable[int]) -> dict[int, int]:
    """Return the level of each priority; only more than ten different ones share levels.

    DAGMan's usual priority 0 becomes ours if there is room on both sides.
    """
    order = sorted({*priorities})
    if len(order) > LEVELS:
        return {priority: n * LEVELS // len(order) for n, priority in enumerate(order)}
    below = sum(priority < 0 for priority in order)
    usual = DEFAULT_PRIORITY if 0 in order else DEFAULT_PRIORITY + 1
    first = max(0, min(usual - below, LEVELS - len(order)))
    return {priority: first + n for n, priority in enumerate(order)}


MOST_RETRIES = 100
_PARTS = {"PRE": "before", "POST": "after"}
_USUAL_CAUSES = ("exit", "error", "timeout", "stage", "env")


@dataclass
class Translation:
    """Translates the DAGs of one import."""

    folder: Folder
    verdicts: Verdicts
    workflows: dict[str, Json] = field(default_factory=dict)
    """The definitions of sub-DAGs, and of their nodes with scripts, by name."""
    _bytes_left: int = MAX_BYTES
    _lines_left: int = 5 * MAX_LINES
    _names: dict[int, str] = field(default_factory=dict)
    """The names of sub-DAGs, by the identities of their DAGs."""
    _lines: dict[tuple[str, int], Block | None] = field(default_factory=dict)
    _descriptions: dict[tuple[str, int], Description] = field(default_factory=dict)

    def workflow(self, graph: Graph) -> dict[str, Json]:
        """Return the definition of a graph without its name."""
        return self._with_folder(_Tasks(self, graph).definition())

    def sub_dag(self, dag: Dag) -> str:
        """Return the name of a sub-DAG among `workflows`; each DAG is translated once."""
        if id(dag) not in self._names:
            definition = _Tasks(self, put_together(dag, self.verdicts)).definition()
            for task in definition["tasks"].values():
                if task.get("group") not in definition.get("groups", {}):
                    task.pop("group", None)  # its categories are its own, even if the outer DAG bounds the same name
            self._names[id(dag)] = self.add(PurePosixPath(dag.file).stem, definition)
        return self._names[id(dag)]

    def add(self, wanted: str, definition: dict[str, Json]) -> str:
        """Add a definition to `workflows` and return its name; raises InvalidWorkflow if there are too many."""
        if len(self.workflows) >= MAX_WORKFLOWS:
            says = f"its sub-DAGs, and their nodes with scripts, make more than {MAX_WORKFLOWS} workflows"
            raise InvalidWorkflow([f"{says}: put some of them in with SPLICE"])
        name = free_name(workflow_name(wanted, "dag"), self.workflows)
        self.workflows[name] = self._with_folder(definition)
        return name

    def _with_folder(self, definition: dict[str, Json]) -> dict[str, Json]:
        folder = {"type": "string", "default": str(self.folder.path), "description": "The folder of the DAG"}
        return {"params": {"folder": folder}, **definition}

    def count(self, *scripts: str) -> None:
        """Count what was written; raises InvalidWorkflow once it is more than a workflow may have."""
        self._bytes_left -= sum(map(len, scripts))
        if self._bytes_left < 0:
            raise InvalidWorkflow([f"its jobs have more than {MAX_BYTES // 1024**2} MiB with their arguments"])

    def description(self, placed: Placed) -> Description | None:
        """Return the description of a node's job; None if there is none. It is read once, unless it says `if`."""
        node = placed.node
        block = node.block or placed.dag.descriptions.get(node.source)
        key = (below(node.folder, node.source), id(block))
        known = self._descriptions.get(key)
        if known and not known.has_branches:
            return known
        if key not in self._lines:
            self._lines[key] = block if block is not None else self._read(key[0], node.line)
        lines = self._lines[key]
        if lines is None:
            return None
        self._lines_left -= len(lines)
        if self._lines_left < 0:
            raise InvalidWorkflow([f"{node.line}: descriptions that say 'if' are too long to be read for each node"])
        found = self._descriptions[key] = read_description(lines, placed.variable_before, self.verdicts)
        if not found.has_branches:
            del self._lines[key]
        return found

    def _read(self, file: str, asked: Line) -> Block | None:
        try:
            return tuple(numbered(self.folder.read(file), self.folder.place(file).file))
        except Missing:
            return None
        except Unreadable as fault:
            self.verdicts.wrong(asked, str(fault))
            return None


class _Tasks:
    """Writes the tasks of one graph."""

    def __init__(self, whole: Translation, graph: Graph) -> None:
        self._whole, self._graph = whole, graph
        self._verdicts = whole.verdicts
        self._names = task_names(node.name for node in graph.nodes)
        self._has_work = any(node.node.sort is not Sort.FINAL for node in graph.nodes)
        """False if the FINAL node is the only one. It is then an ordinary task: `finally` needs a task before it."""
        self._lost: set[str] = set()
        """The nodes whose jobs could not be carried over."""
        self._levels = levels(self._priorities())
        self._groups = task_names(dict.fromkeys(said[1] for node in graph.nodes if (said := _category(node))))

    def definition(self) -> dict[str, Json]:
        tasks = {self._names[node.name]: self._task(node) for node in self._graph.nodes}
        definition: dict[str, Json] = {}
        if limits := self._limits():
            definition["groups"] = limits
        final = next((node for node in self._graph.nodes if node.node.sort is Sort.FINAL), None)
        if final and self._has_work:
            definition["finally"] = [self._names[final.name]]
        return {**definition, "tasks": tasks}

    # ── one task ────────────────────────────────────────────────────────────────────────────────────────────

    def _task(self, placed: Placed) -> dict[str, Json]:
        name, node = self._names[placed.name], placed.node
        task: dict[str, Json] = {} if name == placed.name else {"description": placed.name}
        if placed.done:
            return {**task, "job": dict(NOTHING)}
        if placed.needs:
            task["needs"] = self._needs(placed)
        if node.sort is Sort.JOIN:
            return {**task, "job": dict(NOTHING)}
        self._policy(placed, task)
        if node.sort is Sort.FINAL and self._has_work:
            task["decides"] = True
        return task | (self._sub_dag(placed, placed.sub_dag) if placed.sub_dag else self._job(placed))

    def _needs(self, placed: Placed) -> list[Json]:
        needs: list[Json] = []
        for number, weak in placed.needs.items():
            parent = self._names[self._graph.nodes[number].name]
            if weak:
                reason = "a parent that could not run holds its child back, too"
                self._verdicts.judge(weak, Answer.PARTLY, reason)
            needs.append({"task": parent, "on": "done"} if weak else parent)
        return needs

    def _policy(self, placed: Placed, task: dict[str, Json]) -> None:
        """Add the priority, the group, the retries and the exit code that ends the run."""
        level = self._levels.get(_priority(placed)[1], DEFAULT_PRIORITY)
        if level != DEFAULT_PRIORITY:
            task["priority"] = level
        category = _category(placed)
        if category:
            task["group"] = self._groups[category[1]]
        if retries := placed.retries():
            self._retry(*retries, placed, task)
        if not placed.sub_dag and (abort := placed.dag.of(placed.node, "ABORT", Abort)):
            line, (code, returns) = abort
            succeeds = (code if returns is None else returns) == 0
            if returns is not None and returns > 1:
                self._verdicts.judge(line, Answer.PARTLY, f"the run fails, and nobody learns the code {returns}")
            task["abort_on"] = {"exit": as_in_shells(code), "as": "succeeded" if succeeds else "failed"}

    def _retry(self, line: Line, retries: Retries, placed: Placed, task: dict[str, Json]) -> None:
        """Add the retries: DAGMan tries a node again whichever of its parts failed, so `on` names the scripts."""
        count = min(retries.times, MOST_RETRIES)
        if count < retries.times:
            self._verdicts.judge(line, Answer.PARTLY, f"a task is tried again at most {MOST_RETRIES} times")
        if not count:
            return
        retry: dict[str, Json] = {"count": count}
        scripts = {
            "before": placed.dag.of(placed.node, "PRE", Script),
            "after": placed.dag.of(placed.node, "POST", Script),
        }
        for word, script in scripts.items():
            if script and not placed.sub_dag:
                retry["on"] = [*retry.get("on", _USUAL_CAUSES), word]
        if retries.unless and not placed.sub_dag:
            retry["not_on"] = [f"exit:{as_in_shells(retries.unless)}"]
        task["retry"] = count if len(retry) == 1 else retry

    def _scripts(self, placed: Placed) -> dict[str, Json]:
        """Return the scripts of a node, as the parts `before` and `after` of a job."""
        parts: dict[str, Json] = {}
        skip = placed.dag.of(placed.node, "PRE_SKIP", int)
        for key, word in _PARTS.items():
            said = placed.dag.of(placed.node, key, Script)
            if not said:
                continue
            line, script = said
            parts[word] = {"shell": write_script(script, placed, line, self._verdicts)}
            if word == "after" and placed.name in self._lost:
                self._verdicts.judge(line, Answer.PARTLY, "it does not decide: a task without its job must fail")
            elif word == "after":
                parts[word]["decides"] = True
            elif skip:
                parts[word]["skip_exit"] = skip[1]
        if hold := placed.dag.of(placed.node, "HOLD", Script):
            self._verdicts.judge(hold[0], Answer.NO, "no job is put on hold here")
        if skip and "before" not in parts:
            self._verdicts.judge(skip[0], Answer.LEFT_OUT, "the node has no PRE script")
        return parts

    def _sub_dag(self, placed: Placed, dag: Dag) -> dict[str, Json]:
        """Return the work of a node that runs a sub-DAG, with its scripts."""
        judge_sub_dag(placed, self._verdicts)
        name = self._whole.sub_dag(dag)
        if parts := self._scripts(placed):
            self._whole.count(*_shells(parts))
            name = self._whole.add(f"node {placed.name}", between_scripts(name, parts))
        return running(name)

    def _job(self, placed: Placed) -> dict[str, Json]:
        """Return the work of a node that runs a job, with its scripts."""
        job = self._command(placed)
        if parts := self._scripts(placed):
            job |= {"env": FOLDER_ENV | job.get("env", {}), **parts}
        if placed.node.sort is Sort.FINAL and "env" in job:
            job["env"] |= FINAL_ENV if self._has_work else dict.fromkeys(FINAL_ENV, "0")
        self._whole.count(*_shells(job))
        return {"job": job}

    def _command(self, placed: Placed) -> dict[str, Json]:
        """Return the job of a node without its scripts."""
        node = placed.node
        if node.noop:
            return dict(NOTHING)
        description = self._whole.description(placed) if node.sort is not Sort.SUBDAG else None
        if description is None:
            when = "; if a PRE script makes it, import the DAG after that" if node.sort is Sort.SUBDAG else ""
            reason = f"there is no file '{printable(below(node.folder, node.source))}'{when}"
            return self._lose(placed, node.line, reason)
        writer = JobWriter(placed, description, self._verdicts)
        if foreign := writer.foreign_universe():
            return self._lose(placed, *foreign)
        return writer.write()

    def _lose(self, placed: Placed, line: Line, reason: str) -> dict[str, Json]:
        """Return a job that fails in place of one that could not be carried over."""
        self._verdicts.judge(line, Answer.NO, reason)
        self._lost.add(placed.name)
        return stand_in(f"{placed.name}: {reason}")

    # ── all tasks ───────────────────────────────────────────────────────────────────────────────────────────

    def _priorities(self) -> set[int]:
        """Return all priorities of the nodes; more than there are levels cannot be kept apart."""
        said = [(node, *_priority(node)) for node in self._graph.nodes]
        found = {priority for *_, priority in said}
        if len(found) > LEVELS:
            for _, line, _ in said:
                if line:
                    reason = f"{len(found)} priorities become {LEVELS}, in their order"
                    self._verdicts.judge(line, Answer.PARTLY, reason)
        return found if any(line for _, line, _ in said) else set()

    def _limits(self) -> dict[str, Json]:
        """Return `groups`: the limits of the categories that nodes have."""
        limits: dict[str, Json] = {}
        for category, (line, most) in self._graph.limits.items():
            if category not in self._groups:
                self._verdicts.judge(line, Answer.LEFT_OUT, "no node has this category")
            elif most == 0:
                self._verdicts.judge(line, Answer.NO, "0 would let none of its nodes run")
            else:
                limits[self._groups[category]] = {"max": most}
        return limits


def _shells(job: dict[str, Json]) -> list[str]:
    """Return all scripts of a job."""
    return [part["shell"] for part in (job, *map(job.get, _PARTS.values())) if part and "shell" in part]


def _priority(placed: Placed) -> tuple[Line | None, int]:
    return placed.dag.of(placed.node, "PRIORITY", int) or (None, 0)


def _category(placed: Placed) -> tuple[Line, str] | None:
    said = placed.dag.of(placed.node, "CATEGORY", str)
    return (said[0], category_of(placed.scope, said[1])) if said else None


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportedDag(Imported):
    """A translated DAG."""

    graph: Graph


def import_dag(file: str, folder: Folder, *, name: str | None = None, rescue: str | None = None) -> ImportedDag:
    """Translate a DAG file below a folder; raises InvalidWorkflow with all that is wrong in it and its files.

    `rescue` is a rescue file of it, in the same folder.
    """
    verdicts = Verdicts()
    dag = DagReader(folder, verdicts).read(file, folder.place(file))
    if dag is None:
        raise InvalidWorkflow([f"there is no file '{printable(file)}' in {folder.path}"])
    graph = put_together(dag, verdicts)
    if rescue:
        try:
            apply_rescue(graph, folder.read(rescue), folder.place(rescue).file, verdicts)
        except Unreadable as fault:
            verdicts.wrong(folder.place(rescue), str(fault))
    translation = Translation(folder, verdicts)
    tasks = translation.workflow(graph)
    verdicts.check()
    definition: dict[str, Json] = {"workflow": name or workflow_name(PurePosixPath(file).stem, "dag")}
    if translation.workflows:
        definition["workflows"] = translation.workflows
    return ImportedDag(definition=definition | tasks, verdicts=verdicts, counts=_counts(graph), graph=graph)


def _counts(graph: Graph) -> dict[str, int]:
    """Count the nodes, those that are done, the pairs of parent and child, and the retries."""
    nodes = [node for node in graph.nodes if node.node.sort is not Sort.JOIN]
    return {
        "nodes": len(nodes),
        "done": sum(node.done for node in nodes),
        "edges": sum(len(node.needs) for node in graph.nodes),
        "retries": sum(said[1].times for node in nodes if (said := node.retries())),
    }
