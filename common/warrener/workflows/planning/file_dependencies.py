"""Infers dependencies from files: a task that reads a path depends on the tasks that write it.

A missed edge gives a wrong result, and an unnecessary one only costs parallelism. Every overlap of an input and an
output therefore becomes an edge, unless something more certain orders the two tasks the other way. From the most to the
least certain, these are:

1. The dependencies that the author declared, with `needs` or by referring to a task's result.
2. Inputs that are an output, or are inside one.
3. Inputs that include an output, such as a directory or a pattern with `*`.
4. Inputs that match an output only for some values of their wildcards.

A cycle within the first three levels is an error. A cycle within the last level is broken in favour of the order in
which the tasks are written.

Paths that use parameters are compared by their text when the workflow is parsed, and again by their values when a run
is planned.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import accumulate, filterfalse, pairwise
from typing import Final, NamedTuple

from warrener.core.shell_and_paths import is_external_path, normalize_path
from warrener.files.patterns import skips
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import JsonPath, ValidationProblem
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskRole
from warrener.scheduling.critical_paths import find_downstream
from warrener.scheduling.joins import ON_ANY_PRODUCER, ON_EACH, ON_FINISHED, ON_NOT_FAILED, EdgeCondition, JoinMode
from warrener.workflows.planning.companions import CompanionFinder
from warrener.workflows.planning.graph import (
    MAX_SEARCH_STEPS,
    Ancestry,
    Reachability,
    TaskEdges,
    TaskTemplateReferences,
    are_mutually_exclusive,
    compute_reachability,
    find_cycle,
    get_guaranteed_edges,
)
from warrener.workflows.planning.item_paths import list_variables
from warrener.workflows.planning.item_rules import describe_unexplained_item
from warrener.workflows.planning.map_items import MAX_ITEMS_CHARS, ItemLink, bind_item, resolve_values
from warrener.workflows.planning.path_patterns import (
    Overlap,
    PathIndex,
    PathParser,
    PathPattern,
    Unknown,
    compare_paths,
    has_unknowns,
    is_late,
    is_same_item,
    join_patterns,
    to_stars,
)
from warrener.workflows.planning.shared_outputs import order_shared_outputs
from warrener.workflows.spec.control_flow import TABLES
from warrener.workflows.spec.declared_paths import (
    DeclaredPath,
    group_listed_inputs,
    list_declared_paths,
    list_passed_logs,
)
from warrener.workflows.spec.directory import iter_mentioned_paths, to_wildcards
from warrener.workflows.spec.globs import to_star_pattern
from warrener.workflows.spec.task import TaskSpec
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import compile_expression, compile_template
from warrener.workflows.templates.filters import TemplateError, TemplateOutputBudget, check_cpu_limit

_MAX_COMPARISONS: Final = 2_000_000
"""The maximum number of pairs of an input and an output that are examined."""
_MAX_EXPANDED_ITEMS: Final = 10_000
"""The items of a longer list are treated as unknown."""
_MAX_NAMED_WRITERS: Final = 10
"""The maximum number of writers of one path that are compared with each command that names the path."""
_MAX_CYCLE_STEPS: Final = 10
"""The maximum number of dependencies that the error message about a cycle describes."""


@dataclass(slots=True)
class TaskFileDependencies:
    """What the files of one task add to the workflow's graph."""

    edges: dict[int, EdgeCondition | None] = field(default_factory=dict)
    """The edges to add, or to use instead of the declared ones if a map is read item by item or as a whole."""
    writers: set[int] = field(default_factory=set)
    """The earlier tasks that may write a file that the task reads, including those that need no additional edge."""
    followed: dict[int, EdgeCondition | None] = field(default_factory=dict)
    """The maps that the task follows item by item, each with the condition of the edges between their items."""
    produced: tuple[str, ...] = ()
    """See `JobSpec.produced`."""
    links: list[ItemLink] = field(default_factory=list)
    """The tasks whose items decide which items the task has, or which files they get."""
    by_item: set[int] = field(default_factory=set)
    """The linked maps of which each item of the task reads only the items that it needs."""
    checked: list[str] = field(default_factory=list)
    """The inputs that must be an output of a linked item, which may be skipped or may not write it."""
    alternatives: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """For each input that may drop out of its list, the entries of which one must exist, including itself."""
    optional_gathers: list[str] = field(default_factory=list)
    """The gathered inputs that skips may leave without files, because they depend on an optional output."""
    required_results: tuple[tuple[str, tuple[int, ...]], ...] = ()
    """See `StageTaskSpec.required_results`."""
    unordered_outputs: dict[str, str] = field(default_factory=dict)
    """For a map over a generated table, the outputs that its cells must not name, each with its task."""
    may_be_empty: tuple[int, ...] = ()
    """See `StageTaskSpec.may_be_empty`."""
    temporary_writers: set[int] = field(default_factory=set)
    """The writers whose temporary outputs the task may read."""
    produced_listings: frozenset[str] = frozenset()
    """The glob or the files of the task's `for_each` that come only from other tasks."""
    certain_writers: set[int] = field(default_factory=set)
    """The `writers` without those whose outputs match an input only for some values of their wildcards."""
    upstream_outputs: tuple[str, ...] = ()
    """See `JobSpec.upstream_outputs`."""
    companion_outputs: tuple[str, ...] = ()
    """See `JobSpec.companion_outputs`."""
    index_hint: str = ""
    """See `JobSpec.index_hint`."""
    wildcard_readers: list[tuple[str, str, list[str]]] = field(default_factory=list)
    """Each output of a map that is read with `*` for some variables, with that pattern and the other variables."""
    earlier_writers: set[int] = field(default_factory=set)
    """The jobs that this one waits for only because they may write its outputs too. See `shared_outputs.py`."""


class FileDependencies(NamedTuple):
    """The dependencies that follow from the files of a workflow.

    Attributes:
        by_task: The dependencies by task number. Tasks without any may be left out.
        needs_params: Whether the result may be different once the parameters of a run are known.
    """

    by_task: Mapping[int, TaskFileDependencies]
    needs_params: bool


def infer_file_dependencies(
    tasks: Sequence[TaskSpec], references: Sequence[TaskTemplateReferences], declared: Sequence[TaskEdges],
    known: Mapping[str, Json] | None, problems: list[ValidationProblem],
) -> FileDependencies:  # fmt: skip
    """Return the dependencies that follow from the inputs and outputs of valid tasks.

    Args:
        tasks: The tasks, after `infer_item_rules`.
        references: The names that each task's templates refer to.
        declared: The edges that the author declared. They must not contain a cycle.
        known: The values of `params` and `run`, or None if there is no run yet.
        problems: Receives the errors, such as a cycle.
    """
    try:
        matcher = _FileMatcher(tasks, references, known)
        builder = _EdgeBuilder(tasks, declared, matcher, problems)
        by_task = builder.build()
        problems.extend(_find_unproduced_results(tasks, matcher))
        problems.extend(builder.find_results_read_back())
    except _TooComplexError:
        message = "too many inputs and outputs may refer to the same files to work out the dependencies between them"
        problems.append(ValidationProblem(("tasks",), f"{message}; give the files of each step their own directory"))
        return FileDependencies({}, needs_params=False)
    for n, forms in matcher.other_items.items():
        if tasks[n].kind is TaskKind.JOB:
            result = by_task.setdefault(n, TaskFileDependencies())
            result.upstream_outputs += tuple(sorted(forms.difference(result.upstream_outputs)))
    edges = [{**needs, **by_task[n].edges} if n in by_task else needs for n, needs in enumerate(declared)]
    for n, writers in order_shared_outputs(tasks, edges, matcher.parser).items():
        by_task.setdefault(n, TaskFileDependencies()).earlier_writers = writers
    for n, outputs, index_hint in CompanionFinder(tasks, known, Ancestry(edges).is_before).iter_jobs():
        result = by_task.setdefault(n, TaskFileDependencies())
        result.companion_outputs = outputs
        result.index_hint = index_hint
    return FileDependencies(by_task, matcher.parser.needs_params)


def _find_unproduced_results(tasks: Sequence[TaskSpec], matcher: _FileMatcher) -> Iterator[ValidationProblem]:
    """Yield a problem for each entry of `publish` that no task writes in time. The publish task is the last one."""
    is_open = any(task.policy.is_workflow_function for task in tasks)
    if not tasks or tasks[-1].role is not TaskRole.PUBLISH or is_open:
        return
    uses = [*matcher.iter_inputs(len(tasks) - 1)]
    for use in () if matcher.parser.needs_params else uses:  # Otherwise this is checked when a run is planned.
        writers = [tasks[match.written.n].policy for match in matcher.iter_matches(use)]
        if writers and all(policy.is_finally for policy in writers):
            message = f"only a finally task produces {use.path.text[:200]}, which is too late to publish it"
            yield ValidationProblem(use.path.location, f"{message}; deliver it with a stage task")
        elif not writers:
            outputs = [path.text for task in tasks for path in list_declared_paths(task, "outputs")]
            names = {*outputs, *(text.partition("/")[0] for text in outputs)}
            message = f"no task produces {use.path.text[:200]}; only declared outputs can be published"
            yield ValidationProblem(use.path.location, message, use.path.text, sorted(names))


class _TooComplexError(Exception):
    """The analysis has exceeded its maximum number of steps."""


# ── Matching inputs with outputs ────────────────────────────────────────────────────────────────────────────


class _PathUse(NamedTuple):
    """A path that task number `n` reads or writes. `is_listing` marks the glob or a file of its `for_each`."""

    n: int
    path: DeclaredPath
    pattern: PathPattern
    is_listing: bool = False


class _Match(NamedTuple):
    """An output that overlaps with an input."""

    read: _PathUse
    written: _PathUse
    overlap: Overlap
    is_same_item: bool


class _FileMatcher:
    """Finds the outputs of other tasks that overlap with the inputs of a task."""

    def __init__(
        self, tasks: Sequence[TaskSpec], references: Sequence[TaskTemplateReferences], known: Mapping[str, Json] | None
    ) -> None:
        self._tasks = tasks
        self._references = references
        self.parser = PathParser(known)
        self._list_owners = {task.item_rule.list_id: n for n, task in enumerate(tasks) if not task.inherits_items}
        self._items: dict[str, list[dict[str, Json]] | None] = {}
        self._expansions: dict[tuple[str, str], tuple[Sequence[PathPattern], PathIndex] | None] = {}
        self._overlaps: dict[PathPattern, list[tuple[PathPattern, Overlap]]] = {}
        self._comparisons = 0
        self.other_items: defaultdict[int, set[str]] = defaultdict(set)
        """For each task, the forms of the outputs that it would read if their maps had other items."""
        outputs = {n: paths for n, task in enumerate(tasks) if (paths := list_declared_paths(task, "outputs"))}
        self.logs = {n: paths for n, task in enumerate(tasks) if (paths := list_passed_logs(task))}
        """The logs of the tasks without outputs. They count as optional outputs, but only for `publish`."""
        outputs |= self.logs
        self.inputs = {n: uses for n in range(len(tasks) if outputs else 0) if (uses := [*self.iter_inputs(n)])}
        # The tasks that update a file in place are kept apart, because they are not compared with each other.
        self._creators: defaultdict[PathPattern, list[_PathUse]] = defaultdict(list)
        self._updaters: defaultdict[PathPattern, dict[int, _PathUse]] = defaultdict(dict)
        for n, paths in outputs.items() if self.inputs else ():
            read = {use.pattern for use in self.inputs.get(n, ())}
            for use in self._parse(n, paths):
                if use.pattern in read:
                    self._updaters[use.pattern][n] = use
                else:
                    self._creators[use.pattern].append(use)
        self._index = PathIndex([*self._creators, *self._updaters])

    def has_same_items(self, n: int, other: int) -> bool:
        """Return whether two tasks are maps over one list."""
        return self._tasks[n].item_rule.list_id == self._tasks[other].item_rule.list_id != ""

    def _parse(self, n: int, paths: Iterable[DeclaredPath]) -> Iterator[_PathUse]:
        for path in paths:
            yield from (
                _PathUse(n, path, pattern)
                for pattern in self.parser.parse(path.text, self._tasks[n].item_rule.variables)
            )

    def iter_inputs(self, n: int) -> Iterator[_PathUse]:
        """Yield the paths in the run directory that a task reads."""
        return (use for use in self.list_all_inputs(n) if not is_external_path(to_stars(use.pattern[:16])))

    def list_all_inputs(self, n: int) -> list[_PathUse]:
        """Return the paths that a task reads, including absolute ones and URLs."""
        task = self._tasks[n]
        # A path that is just the result of a task is a file of that task, on which this one already depends.
        paths = (path for path in list_declared_paths(task, "inputs") if not is_task_result(path.text))
        uses = [*self._parse(n, paths)]
        if task.for_each is not None and not task.inherits_items:
            for text in filter(None, (task.for_each.glob, *(file for _, file in task.for_each.files))):
                listing = DeclaredPath(text, (*task.task_path, "for_each"))
                patterns = () if is_task_result(text) else self.parser.parse(to_star_pattern(text), None)
                uses += (_PathUse(n, listing, pattern, is_listing=True) for pattern in patterns)
        return uses

    def is_updater(self, use: _PathUse) -> bool:
        """Return whether the task both reads and writes this path."""
        return use.n in self._updaters.get(use.pattern, ())

    def iter_matches(self, read: _PathUse) -> Iterator[_Match]:
        """Yield the outputs that overlap with an input. For a glob, this includes those of the task itself."""
        for pattern, overlap in self._get_overlaps(read.pattern):
            updaters = self._updaters.get(pattern, {})
            for written in (*self._creators.get(pattern, ()), *(() if read.n in updaters else updaters.values())):
                self._count_comparison()
                if written.n == read.n and not read.is_listing:
                    continue
                if written.n in self.logs and self._tasks[read.n].role is not TaskRole.PUBLISH:
                    continue
                same_item = is_same_item(read.pattern, pattern) and self.has_same_items(read.n, written.n)
                if exact := overlap if same_item else self._refine(read, written, overlap):
                    yield _Match(read, written, exact, same_item)
                elif not read.is_listing and self._expand(written) is not None:
                    self.other_items[read.n].add(to_stars(pattern))

    def _count_comparison(self) -> None:
        self._comparisons += 1
        if self._comparisons > _MAX_COMPARISONS:
            raise _TooComplexError

    def _get_overlaps(self, read: PathPattern) -> list[tuple[PathPattern, Overlap]]:
        if read not in self._overlaps:
            self._overlaps[read] = [*self._iter_overlaps(read, self._index)]
        return self._overlaps[read]

    def _iter_overlaps(self, read: PathPattern, index: PathIndex) -> Iterator[tuple[PathPattern, Overlap]]:
        for written in index.iter_candidates(read):
            self._count_comparison()
            if overlap := compare_paths(read, written):
                yield written, overlap

    def _refine(self, read: _PathUse, written: _PathUse, overlap: Overlap) -> Overlap:
        """Decide a merely possible overlap by comparing the paths of all items, as far as those are known."""
        is_undecided = overlap is Overlap.POSSIBLE or (overlap is Overlap.SAME_SHAPE and has_unknowns(read.pattern))
        if not is_undecided:
            return overlap
        inputs = self._expand(read)
        outputs = self._expand(written)
        if inputs is not None or outputs is not None:
            index = PathIndex([written.pattern]) if outputs is None else outputs[1]
            found = [
                max((exact for _, exact in self._iter_overlaps(pattern, index)), default=Overlap.NONE)
                for pattern in ([read.pattern] if inputs is None else inputs[0])
            ]
            # If only some items read the output, the others read files from elsewhere.
            overlap = min(found, default=Overlap.NONE) or min(max(found, default=Overlap.NONE), Overlap.CONTAINS)
        is_common_source = overlap is Overlap.POSSIBLE and any(
            use.pattern == read.pattern and not use.is_listing and not self.is_updater(use)
            for use in self.inputs.get(written.n, ())
        )
        return Overlap.NONE if is_common_source and "*" not in to_stars(read.pattern) else overlap

    def _expand(self, use: _PathUse) -> tuple[Sequence[PathPattern], PathIndex] | None:
        """Return the path of each item, or None if the path does not depend on known items."""
        list_id = self._tasks[use.n].item_rule.list_id
        if not list_id or use.is_listing or not has_unknowns(use.pattern):
            return None
        key = (use.path.text, list_id)
        if key not in self._expansions:
            self._expansions[key] = None
            if (items := self._get_items(list_id)) is not None:
                patterns = [pattern for item in items for pattern in self.parser.render(use.path.text, item)]
                self._expansions[key] = patterns, PathIndex(patterns)
        return self._expansions[key]

    def _get_items(self, list_id: str) -> list[dict[str, Json]] | None:
        """Return the variables of each item of a map, or None if they are not known before the run."""
        n = self._list_owners.get(list_id)
        if n is None or (for_each := self._tasks[n].for_each) is None or for_each.glob or for_each.files:
            return None
        if list_id not in self._items:
            self._items[list_id] = None
            context = self.parser.get_context(self._references[n].items)
            if context is not None:
                fields = {name: value for name, value in for_each.to_fields().items() if name != "key"}
                budget = TemplateOutputBudget(MAX_ITEMS_CHARS)
                try:
                    items = resolve_values(fields | {"max_items": _MAX_EXPANDED_ITEMS}, context, budget)
                except TemplateError:
                    return None
                self._items[list_id] = [bind_item(fields, item) for item in items]
        return self._items[list_id]


def _list_item_sources(pattern: PathPattern) -> set[str]:
    """Return the `source` of each item variable in a pattern."""
    return set() if isinstance(pattern, str) else {p.source for p in pattern if isinstance(p, Unknown) and p.source}


def _can_stand_in(task: TaskSpec, other: str, text: str) -> bool:
    """Return whether an input is of the same kind as another, unlike a shared index beside the reads of a sample."""
    names = {*list_variables(text)}
    other_names = {*list_variables(other)}
    if task.for_each is None:
        return bool(other_names or "*" in other) or not (names or "*" in text)
    return not names or (bool(names & other_names) and names.intersection(task.item_rule.keys) <= other_names)


def _list_inputs(matches: Iterable[_Match]) -> list[str]:
    return [*dict.fromkeys(match.read.path.text for match in matches)]


def _includes_result(read: PathPattern, published: PathPattern) -> bool:
    """Return whether an input certainly takes a file that is published to a path."""
    overlap = compare_paths(read, published)
    return overlap > Overlap.POSSIBLE and not (overlap is Overlap.SAME_SHAPE and has_unknowns(read))


def _list_star_paths(job: Mapping[str, Json], field_name: str) -> set[str]:
    return {normalize_path(to_wildcards(text)) for text in job.get(field_name, ()) if isinstance(text, str)}


def _is_whole_template(text: str) -> bool:
    return text.startswith(TEMPLATE_OPEN) and len(compile_template(text).pieces) == 1


def is_task_result(text: str) -> bool:
    """Return whether a declared path is nothing but a template that uses the result of a task."""
    return _is_whole_template(text) and bool(compile_template(text).references.tasks)


# ── Turning matches into edges ──────────────────────────────────────────────────────────────────────────────


class _EdgeBuilder:
    """Selects the matches that are dependencies, and chooses the conditions of their edges."""

    def __init__(
        self, tasks: Sequence[TaskSpec], declared: Sequence[TaskEdges], matcher: _FileMatcher,
        problems: list[ValidationProblem],
    ) -> None:  # fmt: skip
        self._tasks = tasks
        self._declared = declared
        self._matcher = matcher
        self._problems = problems
        self._declared_order = Ancestry(declared)
        self._results: defaultdict[int, TaskFileDependencies] = defaultdict(TaskFileDependencies)
        self._matches: Sequence[_Match] = ()
        self._by_reader: defaultdict[int, list[_Match]] = defaultdict(list)
        self._skippable: set[int] = set()

    @cached_property
    def _reachability(self) -> Sequence[Reachability] | None:
        return compute_reachability(self._tasks, self._declared, [])

    @cached_property
    def _success_order(self) -> Ancestry:
        return Ancestry([*map(get_guaranteed_edges, self._tasks, self._declared)])

    @cached_property
    def _has_branches(self) -> bool:
        """Whether any task or item can be skipped. If none can, all edges can be ordinary ones."""
        return any(task.when is not None or "optional" in task.spec for task in self._tasks) or any(
            condition not in (None, ON_EACH) for edges in self._declared for condition in edges.values()
        )

    def _find_skippable(self, matches: Sequence[_Match]) -> set[int]:
        """Return the tasks that may be skipped as a whole. A map is not if only its items are."""
        found = {m.read.n for m in matches if self._is_optional(m) and self._tasks[m.read.n].for_each is None}
        for n, task in enumerate(self._tasks):
            names = task.item_rule.names if task.for_each else ()
            has_when = task.when is not None and compile_expression(task.when).references.names.isdisjoint(names)
            if has_when or {*self._declared[n].values()} - {None, ON_EACH}:
                found.add(n)
        return find_downstream(found, self._successors.__getitem__)

    @cached_property
    def _successors(self) -> defaultdict[int, list[int]]:
        successors: defaultdict[int, list[int]] = defaultdict(list)
        for n, needs in enumerate(self._extend(self._declared, self._matches)):
            for need in needs:
                successors[need].append(n)
        return successors

    def _has_condition(self, n: int) -> bool:
        """Return whether a task has `when`, or runs only in one branch of another task."""
        return self._tasks[n].when is not None or bool({*self._declared[n].values()} - {None, ON_EACH})

    @cached_property
    def _conditional(self) -> set[int]:
        """The tasks that may be skipped, as a whole or item by item."""
        if not self._has_branches:
            return set()
        found = {*filter(self._has_condition, range(len(self._tasks)))}
        found.update(match.read.n for match in self._matches if self._is_optional(match))
        return find_downstream(found, self._successors.__getitem__)

    @cached_property
    def _allowed_skips(self) -> set[int]:
        """The tasks without a condition of their own that may be skipped for lack of an optional output."""
        readers = {
            match.read.n
            for match in self._matches
            if self._is_declared_optional(match)
            if match.read.path.text not in self._results[match.read.n].alternatives
            or all(map(self._is_declared_optional, self._list_alternative_matches(match.read)))
        }
        return find_downstream(
            filterfalse(self._has_condition, readers), lambda n: filterfalse(self._has_condition, self._successors[n])
        )

    def _list_alternative_matches(self, read: _PathUse) -> list[_Match]:
        texts = self._results[read.n].alternatives[read.path.text]
        return [match for match in self._by_reader[read.n] if match.read.path.text in texts]

    def _is_declared_optional(self, match: _Match) -> bool:
        """Return whether an output is optional. A split is not for those who can read any number of its files."""
        writer = self._tasks[match.written.n]
        text = match.written.path.text
        is_split = bool(writer.item_rule.wildcards) and "*" in text
        takes_any_number = self._is_source(match) or self._tasks[match.read.n].role is TaskRole.PUBLISH
        is_optional = text in writer.spec.get("optional", ()) or match.written.n in self._matcher.logs
        return is_optional and not (is_split and takes_any_number)

    def _may_be_left_out(self, match: _Match) -> bool:
        """Return whether the workflow allows skips to leave out an output."""
        return self._is_declared_optional(match) or match.written.n in self._allowed_skips

    @cached_property
    def _numbers(self) -> dict[str, int]:
        return {task.name: n for n, task in enumerate(self._tasks)}

    def build(self) -> dict[int, TaskFileDependencies]:
        found = [
            match for uses in self._matcher.inputs.values() for use in uses for match in self._matcher.iter_matches(use)
        ]
        matches = self._select_acyclic([*filter(self._can_precede, found)])
        if matches is None:
            return {}
        self._matches = matches
        self._skippable = self._find_skippable(matches) if self._has_branches else set()
        by_reader = self._by_reader
        for match in matches:
            by_reader[match.read.n].append(match)
        for n, task in enumerate(self._tasks):
            if n in by_reader or task.inherits_items or task.item_rule.sources:
                check_cpu_limit()
                self._add_dependencies(n, by_reader[n])
        self._check_named_files()
        self._mark_optional_results(matches)
        self._mark_wildcard_readers(matches)
        if self._has_branches:
            self._mark_optional_gathers()
            self._mark_required_results()
        cells = [
            m
            for m in found
            if m.read.n in by_reader and self._results[m.read.n].produced_listings and self._is_listed_path(m.read)
        ]
        order = Ancestry(self._extend(self._declared, matches) if cells else ())
        for read, written, *_ in cells:
            if not order.is_before(read.n, written.n) and not order.is_before(written.n, read.n):
                self._results[read.n].unordered_outputs[to_stars(written.pattern)] = self._tasks[written.n].name
        return dict(self._results)

    def _mark_optional_results(self, matches: Sequence[_Match]) -> None:
        """Find the entries of `publish` for which no file at all is a result, so that earlier files must go."""
        readers: defaultdict[int, list[int]] = defaultdict(list)
        for match in matches:
            readers[match.written.n].append(match.read.n)
        optional = find_downstream({n for n in readers if "optional" in self._tasks[n].spec}, readers.__getitem__)
        optional.update(self._matcher.logs)
        for read, written, *_ in matches:
            task = self._tasks[read.n]
            if task.role is TaskRole.PUBLISH and written.n in optional and self._tasks[written.n].when is None:
                self._results[read.n].may_be_empty += (int(read.path.location[-1]),)

    def _mark_wildcard_readers(self, matches: Sequence[_Match]) -> None:
        for read, written, *_ in matches:
            has_same_form = "*" in read.pattern and to_stars(read.pattern) == to_stars(written.pattern)
            if has_same_form and has_unknowns(written.pattern) and self._tasks[written.n].for_each is not None:
                entry = (written.path.text, read.path.text, list_variables(read.path.text))
                self._results[written.n].wildcard_readers.append(entry)

    def _mark_optional_gathers(self) -> None:
        for n, matches in self._by_reader.items():
            gathered = filter(self._is_source, matches)
            self._results[n].optional_gathers = _list_inputs(filter(self._may_be_left_out, gathered))

    def _list_published(self) -> Sequence[_Match]:
        """Return the outputs that the entries of `publish` match. The publish task is the last one."""
        has_publish = bool(self._tasks) and self._tasks[-1].role is TaskRole.PUBLISH
        return self._by_reader.get(len(self._tasks) - 1, ()) if has_publish else ()

    def _mark_required_results(self) -> None:
        """Find the results that skips may leave out although the workflow does not allow that.

        Each entry of `publish` is such a result. So is each output inside an entry, unless its task has a condition of
        its own: that says plainly that the directory need not have the file.
        """
        entries: defaultdict[str, list[_Match]] = defaultdict(list)
        outputs: defaultdict[str, list[_Match]] = defaultdict(list)
        for match in self._list_published():
            entries[to_stars(match.read.pattern)].append(match)
            if match.overlap is Overlap.CONTAINS:
                outputs[to_stars(match.written.pattern)].append(match)
        inherited = {
            path: matches
            for path, matches in outputs.items()
            if not any(self._has_condition(match.written.n) for match in matches)
        }
        for path, matches in (inherited | entries).items():
            writers = {match.written.n for match in matches}
            if writers <= self._conditional and not all(map(self._may_be_left_out, matches)):
                self._results[matches[0].read.n].required_results += ((path, tuple(sorted(writers))),)

    def find_results_read_back(self) -> Iterator[ValidationProblem]:
        """Yield a problem for each input from which the next run would read a result that was made from it."""
        published = [match for match in self._list_published() if match.overlap > Overlap.POSSIBLE]
        if not published:
            return
        sources = self._list_source_inputs()
        index = PathIndex(sources)
        order = Ancestry(self._extend(self._declared, self._matches))
        reported = set[JsonPath]()
        for match in published if sources else ():
            writer = match.written.n
            for path in self._list_destinations(match):
                for pattern in index.iter_candidates(path):
                    for read in sources[pattern] if _includes_result(pattern, path) else ():
                        if skips(to_stars(pattern), to_stars(path), self._tasks[read.n].spec.get("results_dir", "")):
                            continue
                        if read.path.location not in reported and (read.n == writer or order.is_before(read.n, writer)):
                            reported.add(read.path.location)
                            message = (
                                f"{read.path.text[:200]} would include {to_stars(path)[:200]}, which is published from "
                                f"'{self._tasks[writer].name}', so each run would read the result of the one before; "
                                "name only your own files here, or write `publish: {to: DIRECTORY, files: [...]}` with "
                                "a directory that no input covers"
                            )
                            yield ValidationProblem(read.path.location, message)

    def _list_source_inputs(self) -> dict[PathPattern, list[_PathUse]]:
        """Return the inputs of jobs and the listings of maps that can take files from outside the run."""
        produced = {match.read for match in self._matches if self._is_produced(match)}
        sources: dict[PathPattern, list[_PathUse]] = {}
        for n, task in enumerate(self._tasks):
            for use in self._matcher.list_all_inputs(n):
                if use not in produced and (use.is_listing or task.kind is TaskKind.JOB):
                    sources.setdefault(use.pattern, []).append(use)
        return sources

    def _list_destinations(self, match: _Match) -> Iterator[PathPattern]:
        """Yield the path to which an output is published, as an input would name it."""
        spec = self._tasks[match.read.n].spec
        path = match.read.pattern if match.overlap is Overlap.INSIDE else match.written.pattern
        for to in self._matcher.parser.parse(spec["publish"].get("to", "results"), None):
            is_inside = (*match.read.pattern, "/")[: len(to) + 1] == (*to, "/")  # See `PublishSpec.destination`.
            destination = path if is_inside else join_patterns(to, path)
            yield destination
            if directory := spec.get("directory"):  # An input can name the same file by a relative or an absolute path.
                if tuple(destination[: len(directory) + 1]) == (*directory, "/"):
                    yield destination[len(directory) + 1 :]
                elif not is_external_path(to_stars(destination)):
                    yield join_patterns(directory, destination)

    def _check_named_files(self) -> None:
        """Handle the outputs of other jobs that a command names without declaring them, and so without an edge.

        If the two jobs can run in any order, the command gets no file of that name. It would otherwise get either the
        output or a file that is left over in the workflow's directory, depending on which job starts first.
        """
        jobs = {n: task.spec for n, task in enumerate(self._tasks) if task.kind is TaskKind.JOB}
        writers: defaultdict[str, list[int]] = defaultdict(list)
        for n, spec in jobs.items():
            for path in _list_star_paths(spec, "outputs"):
                writers[path].append(n)
        inferred = {n: result.edges for n, result in self._results.items()}
        order = Ancestry([{*needs, *inferred.get(n, ())} for n, needs in enumerate(self._declared)] if writers else ())
        for n, spec in jobs.items() if writers else ():
            check_cpu_limit()
            named = {word.text for word in iter_mentioned_paths(spec) if "{" not in word.text}
            for path in sorted(named - _list_star_paths(spec, "inputs") - _list_star_paths(spec, "outputs")):
                parents = accumulate(path.split("/"), lambda parent, name: f"{parent}/{name}")
                for writer in (w for parent in parents for w in writers.get(parent, ())[:_MAX_NAMED_WRITERS] if w != n):
                    lead = self._get_phase(n) - self._get_phase(writer)
                    is_ordered = lead or order.is_before(n, writer) or order.is_before(writer, n)
                    if not is_ordered and not self._are_exclusive(n, writer):
                        self._results[n].produced = tuple(dict.fromkeys((*self._results[n].produced, path)))

    def _get_phase(self, n: int) -> int:
        """Return 0 for a regular task and 1 for a `finally` task, which run in this order."""
        return int(self._tasks[n].policy.is_finally)

    def _can_precede(self, match: _Match) -> bool:
        """Return whether the declared structure of the workflow lets the writer run before the reader."""
        reader = match.read.n
        writer = match.written.n
        if match.read.is_listing:  # A map does not wait for the tasks that run for its own items.
            own = self._tasks[reader].item_rule.variables[0].source
            if self._matcher.has_same_items(reader, writer) or own in _list_item_sources(match.written.pattern):
                return self._declared_order.is_before(writer, reader)
        elif match.overlap < Overlap.INSIDE and self._is_listed_path(match.read):
            return self._declared_order.is_before(writer, reader)
        reader_phase = self._get_phase(reader)
        writer_phase = self._get_phase(writer)
        if reader_phase != writer_phase:
            return writer_phase < reader_phase
        if self._declared_order.is_before(reader, writer):
            return False
        return not self._are_exclusive(reader, writer)

    def _is_listed_path(self, read: _PathUse) -> bool:
        """Return whether an input is nothing but a cell or a line of a file. It would overlap with every output."""
        for_each = self._tasks[read.n].for_each
        sources = _list_item_sources(read.pattern)
        is_listed = TABLES in sources or bool(sources and for_each and for_each.files)
        return is_listed and not to_stars(read.pattern).strip("*/")

    def _are_exclusive(self, first: int, second: int) -> bool:
        reachability = self._reachability if self._has_branches else None
        return reachability is not None and are_mutually_exclusive(reachability[first], reachability[second])

    def _select_acyclic(self, matches: Sequence[_Match]) -> list[_Match] | None:
        """Return the matches that more certain ones do not contradict, or report a cycle and return None."""
        if not matches or not find_cycle(self._extend(self._declared, matches)):
            return [*matches]
        selected: list[_Match] = []
        edges: Sequence[Collection[int]] = self._declared
        for level in ((Overlap.SAME, Overlap.INSIDE), (Overlap.SAME_SHAPE, Overlap.CONTAINS)):
            order = Ancestry(edges)
            selected += (m for m in matches if m.overlap in level and not order.is_before(m.read.n, m.written.n))
            edges = self._extend(self._declared, selected)
            if cycle := find_cycle(edges):
                self._report_cycle(cycle, selected)
                return None
        return [*selected, *_iter_acyclic([m for m in matches if m.overlap is Overlap.POSSIBLE], edges)]

    @staticmethod
    def _extend(edges: Sequence[Collection[int]], matches: Iterable[_Match]) -> list[set[int]]:
        extended = [{*needs} for needs in edges]
        for match in matches:
            extended[match.read.n].add(match.written.n)
        return extended

    def _report_cycle(self, cycle: Sequence[int], matches: Iterable[_Match]) -> None:
        by_pair = {(match.read.n, match.written.n): match for match in matches}
        steps = [
            f"'{self._tasks[reader].name}' reads {match.read.path.text[:200]}, "
            f"which '{self._tasks[writer].name}' writes"
            if (match := by_pair.get((reader, writer)))
            else f"'{self._tasks[reader].name}' needs '{self._tasks[writer].name}'"
            for reader, writer in pairwise(cycle)
        ]
        shown = "; ".join(steps[:_MAX_CYCLE_STEPS]) + "; …" * (len(steps) > _MAX_CYCLE_STEPS)
        advice = "Rename one of the files. To overwrite a file after it was read, add the reader to the writer's needs"
        first = next(by_pair[pair] for pair in pairwise(cycle) if pair in by_pair)
        self._problems.append(
            ValidationProblem(first.read.path.location, f"dependency cycle through files: {shown}. {advice}")
        )

    def _add_dependencies(self, n: int, matches: Sequence[_Match]) -> None:
        task = self._tasks[n]
        declared = self._declared[n]
        result = self._results[n]
        result.writers = {match.written.n for match in matches}
        result.certain_writers = {m.written.n for m in matches if m.overlap > Overlap.POSSIBLE or m.is_same_item}
        result.produced = self._list_produced(n, matches)
        result.upstream_outputs = self._list_upstream_outputs(n, matches)
        result.produced_listings = frozenset(
            m.read.path.text for m in matches if m.read.is_listing and self._is_produced(m)
        )
        result.temporary_writers = self._find_temporary_writers(n, matches)
        # A `finally` task waits for the regular tasks without ordinary edges.
        matches = [match for match in matches if self._get_phase(match.written.n) == self._get_phase(n)]
        result.alternatives = self._find_alternatives(n, matches)
        conditions = self._choose_conditions(n, matches)
        result.followed = self._choose_followed(n, matches, conditions)
        self._add_links(n, matches, conditions)
        needed = {need.task for need in task.needs}
        links = {link.n: link for link in result.links}
        # The items of a map decide among alternative writers, unless one of those may have no items at all.
        certain = result.by_item - self._skippable
        alternatives = {writer for writer, condition in conditions.items() if condition == ON_ANY_PRODUCER}
        certain -= alternatives if alternatives - certain else set()
        for writer, condition in conditions.items():
            is_by_item = writer in certain or (writer in result.by_item and links[writer].on is None)
            # The files of a split are known when all of its items have ended, even if some of them have failed.
            each = ON_FINISHED if is_by_item and links[writer].splits else ON_EACH
            if self._tasks[writer].name in needed:
                if declared[writer] == ON_EACH and (writer not in result.by_item or each != ON_EACH):
                    result.edges[writer] = None
            elif is_by_item and (writer in result.followed or writer not in declared):
                result.edges[writer] = each
            elif writer not in declared and (writer in links or not self._is_guaranteed(writer, n)):
                result.edges[writer] = self._adapt_to_join(n, condition)
        sources = task.item_rule.sources if task.inherits_items or task.for_each is None else ()
        if sources and not result.followed and not any(link.sources for link in result.links):
            path = next(path for path in list_declared_paths(task, "inputs") if path.text == sources[0].input)
            message = "a finally task cannot use the variables of other tasks; write a pattern with * instead"
            message = message if task.policy.is_finally else describe_unexplained_item(path.text)
            self._problems.append(ValidationProblem(path.location, message))
        if task.policy.join is JoinMode.ANY and result.edges:
            self._check_join_any(n, matches)

    def _find_alternatives(self, n: int, matches: Sequence[_Match]) -> dict[str, tuple[str, ...]]:
        """Return `TaskFileDependencies.alternatives`. Only the outputs of tasks stand in for each other."""
        task = self._tasks[n]
        if not self._has_branches or task.kind is not TaskKind.JOB:
            return {}
        produced = {*self._results[n].produced}
        uncertain = {m.read.path.text for m in matches if m.written.n in self._conditional or self._is_optional(m)}
        uncertain -= {m.read.path.text for m in matches if not self._can_check(m)}
        found = {}
        for texts in group_listed_inputs(task):
            written = [text for text in texts if text in produced]
            by_kind: dict[tuple[object, ...], tuple[str, ...]] = {}
            for text in (text for text in written if text in uncertain):
                kind = ("*" in text, *list_variables(text))
                if kind not in by_kind:
                    by_kind[kind] = tuple(other for other in written if _can_stand_in(task, other, text))
                if len(by_kind[kind]) > 1:
                    found[text] = by_kind[kind]
        return found

    def _can_check(self, match: _Match) -> bool:
        """Return whether a link can tell `select_inputs` if the writer of an input has run."""
        if self._tasks[match.written.n].for_each is None or self._is_read_by_item(match):
            return True
        reader = self._tasks[match.read.n]
        is_unknown = is_late(match.read.path.text) or is_late(match.written.path.text)
        return reader.for_each is None and reader.policy.join is JoinMode.ALL_SUCCEEDED and not is_unknown

    def _add_links(self, n: int, matches: Sequence[_Match], conditions: TaskEdges) -> None:
        """Link a task to the writers whose items its own items are built from, or wait for."""
        task = self._tasks[n]
        result = self._results[n]
        by_writer: dict[int, list[_Match]] = {writer: [] for writer in result.followed}
        optional = {m.read for m in matches if self._is_optional(m) or m.read.path.text in result.alternatives}
        if task.for_each is None and not optional and not task.item_rule.sources:
            return
        for match in matches:
            by_writer.setdefault(match.written.n, []).append(match)
        linked: set[_Match] = set()
        for writer, found in by_writer.items():
            is_map = self._tasks[writer].for_each is not None
            is_followed = writer in result.followed
            has_optional = any(match.read in optional for match in found)
            same = [match for match in found if is_followed and match.is_same_item]
            by_path = [
                match
                for match in found
                if match not in same
                if match.read.path.text in result.alternatives
                or (self._is_read_by_item(match) if is_map else has_optional)
            ]
            if is_map and task.for_each and len(same) + len(by_path) == len(found):
                result.by_item.add(writer)
            sources = [source for source in task.item_rule.sources if source.writer == writer]
            is_needed = writer in result.by_item and self._declared[n].get(writer) is None
            if not (is_followed or sources or is_needed or any(match.read in optional for match in by_path)):
                result.by_item.discard(writer)
                continue
            linked.update(same, by_path)
            condition = result.followed[writer] if is_followed else conditions[writer]
            if result.alternatives and condition == ON_ANY_PRODUCER:
                condition = ON_NOT_FAILED  # `select_inputs` decides for each item whether it has enough inputs.
            link = ItemLink(
                self._tasks[writer].name, writer, is_map, is_followed, condition.on if condition else None,
                followed_inputs=_list_inputs(same), inputs=_list_inputs(by_path),
                optional_inputs=_list_inputs(filter(self._is_optional, found)),
                sources={source.input: [*source.variables] for source in sources},
                splits={source.input: source.split for source in sources if source.split},
            )  # fmt: skip
            result.links.append(link)
        unlinked = _list_inputs(m for m in matches if m not in linked and m.overlap > Overlap.POSSIBLE)
        texts = {text for link in result.links for text in (*link.inputs, *link.optional_inputs)}
        if result.alternatives:
            texts.update(text for link in result.links for text in link.followed_inputs)
        produced = _list_inputs(match for match in matches if match in linked and self._is_produced(match))
        result.checked = [text for text in produced if text in texts and text not in unlinked]

    def _is_read_by_item(self, match: _Match) -> bool:
        """Return whether the items that write an input can be found for each item of its reader, before it starts."""
        has_own_join = self._tasks[match.read.n].policy.join is not JoinMode.ALL_SUCCEEDED
        is_unknown = is_late(match.read.path.text) or is_late(match.written.path.text)
        is_one_file = match.overlap is Overlap.POSSIBLE and "*" not in match.read.pattern and not match.read.is_listing
        is_narrow = _list_item_sources(match.read.pattern) or (is_one_file and self._tasks[match.read.n].for_each)
        return bool(is_narrow) and not has_own_join and not is_unknown

    def _is_optional(self, match: _Match) -> bool:
        """Return whether an input is an output that its job need not write."""
        is_optional = match.written.path.text in self._tasks[match.written.n].spec.get("optional", ())
        is_input = not match.read.is_listing and self._tasks[match.read.n].role is not TaskRole.PUBLISH
        return is_optional and is_input and (match.overlap >= Overlap.SAME_SHAPE or self._is_source(match))

    def _is_source(self, match: _Match) -> bool:
        return any(
            one[:2] == (match.read.path.text, match.written.n) for one in self._tasks[match.read.n].item_rule.sources
        )

    def _find_temporary_writers(self, n: int, matches: Sequence[_Match]) -> set[int]:
        task = self._tasks[n]
        found = set[int]()
        for match in matches:
            writer = self._tasks[match.written.n]
            text = match.written.path.text
            if text not in writer.spec.get("temporary", ()):
                continue
            found.add(match.written.n)
            if task.role is TaskRole.PUBLISH and match.overlap > Overlap.POSSIBLE and "is_requested" not in task.spec:
                message = f"{text[:200]} is published, so it cannot be temporary; remove it from temporary or publish"
                self._problems.append(ValidationProblem((*writer.spec_path, "temporary"), message))
            elif match.read.is_listing and task.for_each and task.for_each.files and self._is_produced(match):
                message = f"the file with the items of '{task.name}' cannot be temporary, because every run reads it"
                self._problems.append(ValidationProblem((*writer.spec_path, "temporary"), message))
        return found

    def _list_produced(self, n: int, matches: Sequence[_Match]) -> tuple[str, ...]:
        if self._tasks[n].kind is not TaskKind.JOB:
            return ()
        produced = {match.read for match in matches if not match.read.is_listing and self._is_produced(match)}
        # A template that makes up a whole entry may give a list, of which only some paths are produced.
        texts = (use.path.text for use in self._matcher.inputs.get(n, ()) if use in produced)
        return tuple(dict.fromkeys(text for text in texts if not _is_whole_template(text)))

    def _list_upstream_outputs(self, n: int, matches: Sequence[_Match]) -> tuple[str, ...]:
        """Return the outputs that need not exist for every name of their form, so that leftovers can be ignored."""
        found = []
        for match in matches:
            writer = self._tasks[match.written.n]
            pattern = to_stars(match.written.pattern)
            are_jobs = self._tasks[n].kind is writer.kind is TaskKind.JOB
            if not are_jobs or match.read.is_listing or self._matcher.is_updater(match.written):
                continue
            is_gathered = self._is_source(match) and not match.is_same_item and pattern.strip("*/")
            is_open = "*" in pattern or match.written.path.text in writer.spec.get("optional", ())
            is_open |= match.written.n in self._skippable
            if is_open and (is_gathered or match.read.path.text not in self._results[n].produced):
                found.append(pattern)
        return tuple(dict.fromkeys(found))

    def _is_produced(self, match: _Match) -> bool:
        """Return whether all files of an input must come from the writer, and none from the workflow's directory."""
        read = match.read
        written = match.written
        is_staged = self._tasks[written.n].kind is TaskKind.STAGE
        if self._matcher.is_updater(written) or (is_staged and written.path.text.endswith("/")):
            return False
        if self._is_source(match) and match.overlap is not Overlap.CONTAINS and not match.is_same_item:
            return True
        if match.overlap is Overlap.SAME_SHAPE:
            if TABLES in _list_item_sources(read.pattern):
                return True
            return not (has_unknowns(written.pattern) and (read.is_listing or has_unknowns(read.pattern)))
        return match.overlap >= Overlap.INSIDE

    def _choose_conditions(self, n: int, matches: Sequence[_Match]) -> dict[int, EdgeCondition | None]:
        """Return the condition for each writer, so that the reader is skipped only if an input will be missing."""
        if not self._has_branches:
            return dict.fromkeys(match.written.n for match in matches)
        alternatives = self._results[n].alternatives
        by_input: defaultdict[_PathUse | None, set[int]] = defaultdict(set)
        by_text: defaultdict[str, set[int]] = defaultdict(set)
        for match in matches:
            is_source = (match.read.is_listing or self._matcher.is_updater(match.written)) and not self._is_produced(
                match
            )
            if (match.overlap > Overlap.POSSIBLE or match.is_same_item) and not is_source:
                # A final report runs as long as it has anything to gather.
                is_gathered = self._tasks[n].for_each is None and self._is_source(match)
                by_input[None if is_gathered else match.read].add(match.written.n)
                by_text[match.read.path.text].add(match.written.n)
        groups = {texts: {writer for text in texts for writer in by_text[text]} for texts in {*alternatives.values()}}
        for read in by_input:
            if read is not None and read.path.text in alternatives:
                by_input[read] = groups[alternatives[read.path.text]]
        required = {writer for writers in by_input.values() if len(writers) == 1 for writer in writers}
        conditions: dict[int, EdgeCondition | None] = {match.written.n: ON_NOT_FAILED for match in matches}
        for writers in by_input.values():
            if not any(w in required or w in self._declared[n] or self._is_guaranteed(w, n) for w in writers):
                conditions |= dict.fromkeys(writers, ON_ANY_PRODUCER)
        return conditions | dict.fromkeys(required)

    def _choose_followed(
        self, n: int, matches: Sequence[_Match], conditions: TaskEdges
    ) -> dict[int, EdgeCondition | None]:
        """Return the maps whose items the task's items wait for, with the conditions of the edges between the items."""
        task = self._tasks[n]
        declared = self._declared[n]
        writers = dict.fromkeys(match.written.n for match in matches if match.is_same_item)
        if task.inherits_items:
            explicit = {need: None for need, condition in declared.items() if condition == ON_EACH}
            return explicit | {writer: None if writer in declared else conditions[writer] for writer in writers}
        if task.for_each is None or task.policy.join is not JoinMode.ALL_SUCCEEDED:
            return {}
        read_whole = {match.written.n for match in matches if not match.is_same_item}
        # A map with its own `for_each` follows another one only if that cannot change what it means.
        followed = {
            writer: conditions[writer]
            for writer in writers
            if writer not in read_whole and writer not in declared and conditions[writer] != ON_NOT_FAILED
            if (other := self._tasks[writer].for_each) is not None and task.for_each.key in (None, other.key)
        }
        alternatives = {writer for writer, condition in conditions.items() if condition == ON_ANY_PRODUCER}
        return followed if alternatives <= followed.keys() else dict.fromkeys(sorted(followed.keys() - alternatives))

    def _is_guaranteed(self, writer: int, reader: int) -> bool:
        """Return whether the declared dependencies let the reader start only after the writer has succeeded."""
        if self._tasks[reader].policy.join is not JoinMode.ANY:
            return self._success_order.is_before(writer, reader)
        needs = self._declared[reader]
        return bool(needs) and all(self._success_order.is_before(writer, need) for need in needs)

    def _adapt_to_join(self, n: int, condition: EdgeCondition | None) -> EdgeCondition | None:
        """An explicit `join` applies to the task's `needs`, or to the writers of its inputs if it has no `needs`."""
        if self._tasks[n].policy.join is JoinMode.ALL_SUCCEEDED:
            return condition
        return ON_NOT_FAILED if self._declared[n] else None

    def _check_join_any(self, n: int, matches: Sequence[_Match]) -> None:
        """Report a task that `join: any` could start before one of its inputs is written."""
        edges = self._results[n].edges
        by_input: defaultdict[_PathUse, set[int]] = defaultdict(set)
        for match in matches:
            if match.written.n in edges:
                by_input[match.read].add(match.written.n)
        for read, writers in by_input.items():
            if self._declared[n] or len(writers) < len(edges) or (self._results[n].followed and len(edges) > 1):
                message = (
                    f"with join: any, the task could start before '{self._tasks[min(writers)].name}' has written "
                    f"{read.path.text[:200]}; use another join"
                )
                self._problems.append(ValidationProblem(read.path.location, message))
                return


def _iter_acyclic(matches: Sequence[_Match], edges: Sequence[Collection[int]]) -> Iterator[_Match]:
    """Yield the matches whose edges can be added without a cycle, preferring writers that precede their readers."""
    extended = [{*needs} for needs in edges]
    steps = 0
    for match in sorted(matches, key=lambda match: match.written.n > match.read.n):
        reader = match.read.n
        writer = match.written.n
        pending = [] if writer in extended[reader] else [writer]
        seen = {writer}
        while pending and reader not in seen:
            needs = extended[pending.pop()]
            steps += 1 + len(needs)
            pending += needs - seen
            seen |= needs
        if steps > MAX_SEARCH_STEPS:
            raise _TooComplexError
        if reader not in seen:
            extended[reader].add(writer)
            yield match
