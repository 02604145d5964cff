"""Finds out, before a run, which files of its directory a workflow reads and which of them are missing.

Clients use these functions, because only they are certain to see the directory that the user means. The results cover
what is known at submission.
"""

from __future__ import annotations

import json
import math
import re
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, partial
from graphlib import TopologicalSorter
from itertools import chain, islice, product
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote

from pydantic import ValidationError

from warrener.core.errors import InvalidWorkflowError, TaskFailedError
from warrener.core.shared_lookups import share
from warrener.core.shell_and_paths import is_external_path, is_url, normalize_path
from warrener.files.local_access import NO_DIRECTORY_MESSAGE, LocalAccess
from warrener.files.manifest import Entry, FileView
from warrener.files.patterns import DEFAULT_RESULTS_DIR, has_overlap, iter_source_paths, match_source_paths
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.validation_messages import MAX_PROBLEMS, JsonPath, ValidationProblem, has_scheme
from warrener.formats.yaml_shorthands import ensure_list
from warrener.model.task_kinds import TaskKind
from warrener.scheduling.critical_paths import find_downstream
from warrener.workflows.command_words import CommandWord
from warrener.workflows.item_sources import (
    InvalidItemsError,
    TooManyItemsError,
    check_listing_size,
    list_glob_items,
    read_source_file,
)
from warrener.workflows.job_inputs import InputResolver, SourceReader, suggest_path
from warrener.workflows.listed_files import describe_undeclared
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.graph import ITEM_CHAIN_ADVICE
from warrener.workflows.planning.item_builder import LinkedItems, build_items, finish, iter_input_paths
from warrener.workflows.planning.item_paths import UNKNOWN, ItemPath, OutputIndex, list_variables
from warrener.workflows.planning.map_items import (
    ItemSourceSpec,
    ListingSpec,
    MapItem,
    build_listing,
    chunk_built_items,
    get_item_fields,
    list_links,
    parse_item_chunk,
)
from warrener.workflows.planning.path_patterns import PathIndex, PathParser, compare_paths, to_stars
from warrener.workflows.planning.plan import RunAttributes, TaskPlan
from warrener.workflows.planning.unresolved_spec import build_context, may_read_tasks, render_spec
from warrener.workflows.spec.base import UNRENDERED_CONTEXT
from warrener.workflows.spec.directory import get_glob_path, iter_mentioned_paths, to_wildcards
from warrener.workflows.spec.globs import is_glob, to_star_pattern
from warrener.workflows.spec.job_files import flatten_files, list_file_locations, list_paths, list_written_files
from warrener.workflows.spec.task_kinds import JobSpec, is_job, prefers_project_dir
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import compile_expression
from warrener.workflows.templates.filters import TemplateError

_RUN_FIELD_PATTERN = re.compile(r"logical_time|\brun\W+owner")
_CODE_PATTERN = re.compile(r'needs_directory|python|"files"|/[^ ]{0,100}(\$|\{[^{ ]*,)')
"""Matches the spec of each job that may run a script, or compute a path."""
_OWN_FILES = LocalAccess(trusts_workflows=True)
_MAX_ALWAYS_PLANNED_TASKS = 1_000
_MAX_SAMPLED_ITEMS = 20
_PATH_FIELDS = ("inputs", "shell", "argv", "script", "args")


def find_known_run(definition: WorkflowDefinition, params: Mapping[str, Json] | None) -> KnownRun:
    """Return what is known about a run. The checks of one command share the result, which takes long to build."""
    key = (KnownRun, definition.digest, definition.directory, repr(params))
    return share(key, partial(KnownRun, definition, params))


def list_sources(definition: WorkflowDefinition, params: Mapping[str, Json] | None) -> list[Entry]:
    """Return the local files and directories that a run may read, as far as they are known before the run.

    These are the declared inputs that no task produces, the files that commands name, the matches of globs in
    `for_each`, and the files that stage tasks copy from `file:` URLs. If a part of a path is not known yet, such as
    the output of a task, all files that the rest of the path matches are included.

    Args:
        definition: The workflow.
        params: The parameters of the run, or None if they are not known.

    Returns:
        Entries without digests, whose paths are as in the workflow. Absolute paths outside its directory are left out.

    Raises:
        OSError: If a file cannot be examined.
    """
    found = dict[str, Entry]()
    reader = SourceReader(_OWN_FILES, None)
    run = KnownRun(definition, params)
    directory = Path(definition.directory or "/")
    patterns = {*run.iter_copied_and_listed_paths()}
    results_dirs = (task.spec["results_dir"] for task in run.templates if "results_dir" in task.spec)
    results_dir = next(results_dirs, DEFAULT_RESULTS_DIR)
    for job in (task for task in run.templates if task.kind is TaskKind.JOB):
        is_open = False
        for item in run.list_items(job.n):
            try:
                rendered = run.render(job, item)
                is_open = is_open or TEMPLATE_OPEN in repr([rendered.get(name) for name in _PATH_FIELDS])
                spec = JobSpec.model_validate(rendered, context=UNRENDERED_CONTEXT)
                inputs = InputResolver(spec, FileView(), reader).resolve(missing_ok=True)
                found.update((entry.path, entry) for entry in inputs.entries)
            except (ValidationError, TaskFailedError):
                patterns.update(word.text for word in iter_mentioned_paths(job.spec) if not word.is_fragment)
        patterns.update(run.iter_open_paths(job) if is_open else ())
    for pattern in (one for one in patterns if not one.startswith("/") or one.startswith(f"{directory}/")):
        matches = match_source_paths(directory, pattern, results_dir, with_dangling="*" in pattern)
        files = (match for match in matches if (directory / match).is_file())
        for name in (*matches, *(name for file in files for name in reader.list_companions(file, directory))):
            found.update((entry.path, entry) for entry in reader.list_entries(name, directory / name, is_whole=True))
    return [*found.values()]


def list_declared_inputs(definition: WorkflowDefinition, params: Mapping[str, Json] | None) -> set[str]:
    """Return the entries of all `inputs`, and the paths that stage tasks and maps read, as far as they are known."""
    run = KnownRun(definition, params)
    jobs = (task for task in run.templates if task.kind is TaskKind.JOB)
    specs = (run.render(job, item) for job in jobs for item in run.list_items(job.n))
    return {*run.iter_copied_and_listed_paths(), *(path for spec in specs for path in list_paths(spec.get("inputs")))}


def estimate_copied_sources(definition: WorkflowDefinition, params: Mapping[str, Json], *, with_cached: bool) -> int:
    """Return roughly how many bytes of source files the private directories of a run's jobs get.

    Only a sample of each map's items is examined. The result is 0 for a workflow that takes long to plan.

    Args:
        definition: The workflow.
        params: The parameters of the run.
        with_cached: Whether to include the jobs whose results may be in the cache.
    """
    jobs = [
        task
        for task in definition.task_templates
        if task.kind is TaskKind.JOB and not _is_in_project(task)
        if with_cached or task.uncached_reason or not task.spec.get("outputs")
    ]
    if not jobs or len(definition.task_templates) > _MAX_ALWAYS_PLANNED_TASKS:
        return 0
    reader = SourceReader(_OWN_FILES, None)
    run = find_known_run(definition, params)
    total_bytes = 0
    for job in jobs:
        items = run.list_items(job.n)
        step = math.ceil(len(items) / _MAX_SAMPLED_ITEMS)
        for item in items[::step]:
            with suppress(ValidationError, TaskFailedError, OSError):
                spec = JobSpec.model_validate(run.render(job, item), context=UNRENDERED_CONTEXT)
                inputs = InputResolver(spec, FileView(), reader).resolve(missing_ok=True)
                total_bytes += step * sum(entry.size_bytes for entry in inputs.entries)
    return total_bytes


def find_publish_url(definition: WorkflowDefinition, params: Mapping[str, Json]) -> str | None:
    """Return the URL to which a run would publish, if any, with `*` for the parts that are not known yet."""
    publish = definition.definition.get("publish")
    if not publish or "://" not in json.dumps(
        [publish, dict(params), *map(definition.definition.get, ("params", "config", "values"))], default=str
    ):
        return None
    return next(find_known_run(definition, params).iter_publish_urls(), None)


def find_missing_inputs(
    definition: WorkflowDefinition,
    params: Mapping[str, Json] | None,
    uploaded: Collection[str] = (),
    *,
    is_remote: bool = False,
    has_gateway: bool = False,
    notes: list[str] | None = None,
) -> list[ValidationProblem]:
    """Return a problem for each input that does not exist, and that nothing in the run may still create.

    This plans the run, so the result also has the template errors that the parameters cause.

    Args:
        definition: The workflow.
        params: The parameters of the run, or None to check only the paths that do not depend on any.
        uploaded: The paths of the files that are uploaded with the workflow.
        is_remote: Whether jobs run on another host, where absolute paths may exist that do not exist here.
        has_gateway: Whether the run goes to a shared server, whose workers may have such paths too.
        notes: Gets a line for each table of which something was skipped.
    """
    if is_remote and (misplaced := [*islice(_find_jobs_in_project(definition), MAX_PROBLEMS)]):
        return misplaced
    if definition.directory is not None and not Path(definition.directory).is_dir():
        return []  # The workflow names a directory on the workers.
    tasks = definition.task_templates
    is_large = len(tasks) > _MAX_ALWAYS_PLANNED_TASKS
    if is_large and not definition.has_maps and not any(task.spec.get("inputs") for task in tasks):
        return []  # Planning a large workflow takes seconds.
    problems: dict[tuple[JsonPath, str], ValidationProblem] = {}
    run = find_known_run(definition, params)
    if notes is not None:
        notes += dict.fromkeys(run.notes)
    missing = run.find_missing_inputs(uploaded, is_remote=is_remote or has_gateway)
    for problem in chain(missing, _find_undeclared_listings(run) if definition.directory else ()):
        problems.setdefault((problem.path, problem.message), problem)
        if len(problems) > MAX_PROBLEMS:
            break
    return list(problems.values())


def _find_undeclared_listings(run: KnownRun) -> Iterator[ValidationProblem]:
    """Yield a problem for each task whose scripts list files that its jobs would not get, or would not wait for."""
    reader = SourceReader(_OWN_FILES, None)
    all_outputs = [path for task in run.templates for path in _list_output_patterns(task)]
    for task in (task for task in run.templates if task.kind is TaskKind.JOB):
        is_private = task.spec.get("workdir") != "project"
        if "function" in task.spec or (is_private and task.n in run.optional):  # A private job checks this too.
            continue
        if not _CODE_PATTERN.search(task.spec_json):
            continue
        with suppress(ValidationError, TaskFailedError, OSError):  # The job itself reports this.
            spec = JobSpec.model_validate(run.render(task, run.list_items(task.n)[0]), context=UNRENDERED_CONTEXT)
            inputs = [*spec.inputs] or (run.list_upstream_outputs(task.n) if is_private else [])
            spec = spec.model_copy(update={"inputs": tuple(map(to_wildcards, inputs))})
            planned = all_outputs if is_private else _list_concurrent_outputs(run, task.n)
            resolver = InputResolver(spec, FileView(), reader)
            if undeclared := resolver.resolve(is_private=is_private, missing_ok=True, planned=planned).undeclared:
                yield ValidationProblem(("tasks", task.name), describe_undeclared(undeclared, is_private=is_private))


def _list_output_patterns(task: TaskPlan) -> list[str]:
    outputs = (normalize_path(to_wildcards(path)) for path in list_outputs(task))
    return [path for path in outputs if path.partition("/")[0].strip("*.")]


def _list_concurrent_outputs(run: KnownRun, n: int) -> list[str]:
    """Return what a job in the project could expect from the tasks that do not wait for it, nor it for them."""
    found = []
    for task in run.list_concurrent(n):
        outputs = _list_output_patterns(task)
        if task.spec.get("workdir") != "project":  # Nearly every job has a file at the top, where it stays unseen.
            outputs = [path for path in outputs if "/" in path or "." not in path]
        found += outputs
    return found


def _find_jobs_in_project(definition: WorkflowDefinition) -> Iterator[ValidationProblem]:
    """Yield a problem for each job that would need the workflow's directory on the run's remote target."""
    message = (
        "the target has its own file system, so the task cannot have `workdir: project`; declare its files and set "
        "`workdir: private`, or give it `target: local`"
    )
    for task in definition.task_templates:
        if task.kind is TaskKind.JOB and task.spec.get("workdir") == "project" and not task.spec.get("target"):
            yield ValidationProblem(("tasks", task.name), message)


def find_source_paths(definition: Mapping[str, Json], directory: Path) -> list[str]:
    """Return the `source_paths` of a raw definition: the paths that its jobs mention and a directory has."""
    written = definition.get("tasks")
    tasks = [*written.values()] if isinstance(written, dict) else []
    jobs = {repr(task | {"needs": None}): task for task in tasks if isinstance(task, dict) and is_job(task)}.values()
    words = {word for job in jobs for word in iter_mentioned_paths(job)}
    globs = map(get_glob_path, (text for task in tasks for text in _list_written_sources(task)))
    words.update(CommandWord(glob) for glob in globs if glob.strip("*/") and not glob.startswith("/"))
    stages = [task["stage"] for task in tasks if isinstance(task, dict) and isinstance(task.get("stage"), list)]
    staged = [item.get("to") for items in stages for item in items if isinstance(item, dict)]
    written = [*(path for job in jobs for path in list_paths(job.get("outputs"))), *staged]
    not_sources = [get_glob_path(path) for path in written if isinstance(path, str)]
    not_sources += [name for job in jobs for name in list_written_files(job)]
    index = PathIndex([*filter(None, not_sources), "results", ".warrener"])
    found = set[str]()
    for word in words:
        for match in iter_source_paths(directory, word.text):
            is_written = has_overlap([match], map(str, index.iter_candidates(match)))
            if not is_written and not (word.is_fragment and (directory / match).is_dir()):
                found.add(word.text)
                break
    return sorted(found)


def _list_written_sources(task: Json) -> list[str]:
    """Return the glob or the files in the `for_each` of a task as it is written, which need not be valid."""
    for_each = task.get("for_each") if isinstance(task, dict) else None
    fields = for_each if isinstance(for_each, dict) else {"over": for_each}
    texts = ((name, text) for name in ("table", "lines", "json_lines") for text in list_paths(fields.get(name)))
    return [
        text
        for name, text in (("over", fields.get("over")), *texts)
        if isinstance(text, str) and text.isprintable() and (name != "over" or is_glob(text))
    ]


class DirectoryUse(NamedTuple):
    """A task that certainly needs the workflow's directory. `subject` says what for, as the start of a sentence."""

    path: JsonPath
    task: TaskPlan
    subject: str


def list_directory_uses(definition: WorkflowDefinition) -> list[DirectoryUse]:
    """Return the tasks of a workflow that need its directory. No file is accessed."""
    return [
        DirectoryUse(("publish",) if "publish" in task.spec else ("tasks", task.name), task, subject)
        for task in definition.task_templates
        if (subject := _describe_directory_use(task))
    ]


def find_uses_without_directory(definition: WorkflowDefinition) -> list[ValidationProblem]:
    """Return a problem for each task that needs the workflow's directory, if the workflow has none."""
    uses = list_directory_uses(definition) if definition.directory is None else []
    return [ValidationProblem(use.path, f"{use.subject}, but {NO_DIRECTORY_MESSAGE}") for use in uses[:MAX_PROBLEMS]]


def _describe_directory_use(task: TaskPlan) -> str:
    if task.spec.get("needs_directory"):
        return "the job reads files from the workflow's directory"
    if task.spec.get("workdir") == "project":
        return "the job has `workdir: project`"
    if task.kind is not TaskKind.STAGE:
        return ""
    if "publish" in task.spec:
        to = task.spec["publish"].get("to", "results")
        is_elsewhere = to.startswith(("/", TEMPLATE_OPEN)) or is_url(to) or "code" in task.spec
        return "" if is_elsewhere else f"{to} is relative to the workflow's directory"
    sides = ("to",) if "code" in task.spec else ("from", "to")
    locations = (item.get(side) for item in task.spec["items"] if isinstance(item, dict) for side in sides)
    for url in (str(location) for location in locations):
        if url.startswith("file:") and not url.startswith(("file:/", f"file:{TEMPLATE_OPEN}")):
            return f"{url[:200]} is relative to the workflow's directory"
    return ""


class KnownRun:
    """What is known about the tasks of a run at submission.

    Attributes:
        templates: The tasks, with their templates not rendered.
        planned: The tasks of the run's plan, or the `templates` if it cannot be planned.
        known: The values of `params` and `run`, if it can.
        incomplete: The tasks that may get items for which none of their `items` stands.
        listings: The matches of the globs, and the texts of the tables.
        notes: What was skipped in those tables.
        preceded: The numbers of the tasks before which a file may appear that no task declares.
        optional: The numbers of the tasks that a condition may skip.
        items: The items of the maps, and of the tasks that gather. A value that is not known yet is `UNKNOWN`.
    """

    def __init__(self, definition: WorkflowDefinition, params: Mapping[str, Json] | None) -> None:
        self._definition = definition
        self.templates = definition.task_templates
        self.planned: Sequence[TaskPlan] = self.templates
        self.known: dict[str, Json] | None = None
        self._planning_problems: list[ValidationProblem] = []
        with suppress(InvalidWorkflowError):  # Invalid parameters are reported at submission.
            if params is not None and (
                any(map(self._reads_files, self.templates))
                or any(map(_list_written_sources, definition.definition["tasks"].values()))
            ):
                plan = definition.plan(
                    params, run=RunAttributes(id="0" * 16, owner=""), problems=self._planning_problems
                )
                self.planned = plan.tasks
                self.known = {"params": plan.params, "run": {}}
        self._parser = PathParser(self.known)
        self.items: dict[int, list[MapItem]] = {}
        self._partial = set[int]()
        self.incomplete = set[int]()
        self.listings: list[Json] = []
        self.notes: list[str] = []
        self._item_problems: list[ValidationProblem] = []
        self.preceded = set[int]()
        self.optional = set[int]()
        self._follow_dependencies()

    @staticmethod
    def _reads_files(task: TaskPlan) -> bool:
        return task.kind is TaskKind.JOB or bool(task.spec.get("items"))

    def _follow_dependencies(self) -> None:
        raw = self._definition.definition
        creators: set[int] = set()
        for n in TopologicalSorter({task.n: task.needs for task in self.planned}).static_order():
            task = self.planned[n]
            written = raw["tasks"].get(self.planned[n].name, {})
            is_waiting = "awaits" in written or raw.get("awaits") or task.policy.approve or task.policy.delay_s
            if is_waiting or task.policy.is_finally or not creators.isdisjoint(task.needs):
                self.preceded.add(n)
            if n in self.preceded or may_create_any_file(self.templates[n]):
                creators.add(n)
            has_condition = "when" in written if self.known is None else _has_open_condition(task)
            if has_condition or task.kind is TaskKind.SWITCH or not self.optional.isdisjoint(task.needs):
                self.optional.add(n)
            if self.known is not None and task.is_unresolved and get_item_fields(task.spec):
                self._build_items(task)

    def _build_items(self, task: TaskPlan) -> None:
        fields = get_item_fields(task.spec)
        links = list_links(fields)
        linked = [
            LinkedItems(self.items[link.n], (), link.n in self._partial) if link.is_map else LinkedItems()
            for link in links
        ]
        self.items[task.n] = [MapItem("", {})]
        try:
            listed, is_complete = self._list_source(task)
            self.listings += [listed] if "source" in fields else []
            if not is_complete or any(link.splits or link.n in self._partial for link in links):
                self._partial.add(task.n)
            may_grow = not is_complete and ("table" not in fields or task.n in self.preceded)
            if may_grow or any(link.n in self.incomplete for link in links):
                self.incomplete.add(task.n)
            builder = build_items(
                task.spec, {}, linked, listed=listed, is_partial=task.n in self._partial, notes=self.notes
            )
            items = finish(builder)
            deque(chunk_built_items(items), maxlen=0)  # Check their size, as a scheduler will.
            self.items[task.n] = items
        except (TemplateError, InvalidItemsError) as error:
            self._partial.add(task.n)
            is_certain = not (task.n in self.preceded or task.n in self.optional or self._item_problems)
            if is_certain and not _RUN_FIELD_PATTERN.search(task.spec_json):
                field = "for_each" if "for_each" in self._definition.definition["tasks"][task.name] else "inputs"
                self._item_problems.append(ValidationProblem(("tasks", task.name, field), str(error)))

    def _list_source(self, task: TaskPlan) -> tuple[Iterable[Json] | None, bool]:
        """Return what is known of the `listed` for `build_items`, and whether that is all."""
        fields = get_item_fields(task.spec)
        if "size" in fields:
            return (item for _, chunk in task.items for item in parse_item_chunk(chunk)), True
        has_open_matrix = may_read_tasks([fields.get(name) for name in ("matrix", "include", "exclude")])
        if "source" not in fields:
            return None, not has_open_matrix and "over" not in fields
        with_upstream = task.n in self.preceded
        try:
            if (listing := self._get_listing(task.n)) is None:
                return None, False
            if not (source := listing.source).files:  # Upstream tasks may add matches to those in the directory.
                matches = None if with_upstream and source.in_run else self._list_matches(listing)
                return matches, matches is not None and not source.in_run
            names = [name for n, name in enumerate(source.files) if n not in source.produced]
            texts = [(name, read_source_file(source, name, _OWN_FILES)) for name in names]
            check_listing_size(source, (text for _, text in texts))
        except InvalidItemsError:
            raise
        except (TaskFailedError, OSError):
            return None, False
        return texts or None, not (source.produced or with_upstream or has_open_matrix)

    def _list_matches(self, listing: ListingSpec) -> list[Json] | None:
        """Return the items of a glob, or None if there are too many, but an upstream task may replace them."""
        source = listing.source
        try:
            return [*list_glob_items(source, None, _OWN_FILES, max_items=listing.max_items).values()]
        except TooManyItemsError:
            outputs = (to_wildcards(text) for task in self.templates for text in list_outputs(task))
            if source.in_run and has_overlap(outputs, _list_source_paths(source)):
                return None
            raise

    def knows_all_items(self, n: int) -> bool:
        """Return whether the `items` of a task, and their names, are those that it will have."""
        return n in self.items and n not in self._partial

    def list_items(self, n: int) -> list[Mapping[str, Json]]:
        """Return the known variables for each instance of a task. One without any stands for the unknown ones."""
        found = [*self._iter_items(n)]
        return [*found, {}] if not found or n in self._partial else found

    def get_first_item(self, n: int) -> Mapping[str, Json]:
        """Return the first result of `list_items`."""
        return next(self._iter_items(n), {})

    def _iter_items(self, n: int) -> Iterator[Mapping[str, Json]]:
        for item in (item for item in self.items.get(n, ()) if not item.is_skipped):
            gathered = {
                text: [file.values for file in files]
                for text, files in item.files.items()
                if not files or files[0].values
            }
            variables = {name: value for name, value in item.variables.items() if value != UNKNOWN}
            yield build_context({"known": {}, "gathered": gathered}, {}, variables)

    def list_upstream_outputs(self, n: int) -> list[str]:
        """Return what the tasks before one may write, which a job without `inputs` gets."""
        upstream = [self.templates[m] for m in find_downstream({n}, lambda m: self.planned[m].needs) if m != n]
        return ["*"] if any(map(may_create_any_file, upstream)) else [*chain(*map(list_outputs, upstream))]

    def _get_source(self, n: int) -> ItemSourceSpec | None:
        return listing.source if (listing := self._get_listing(n)) else None

    def _get_listing(self, n: int) -> ListingSpec | None:
        task = self.planned[n]
        with suppress(TemplateError):
            if self.known is not None and task.is_unresolved and "source" in get_item_fields(task.spec):
                return build_listing(task.spec, self.known)
        return None

    def render(self, task: TaskPlan, item: Mapping[str, Json]) -> dict[str, Json]:
        """Return the spec of a task as far as it can be rendered, or else unrendered."""
        problems: list[ValidationProblem] = []
        context = {"params": {}, "run": {}, **(self.known or {}), "attempt": 1, **item}
        spec = render_spec(task.kind, task.spec, context, (), problems, keep_deferred=True)
        return task.spec if problems else spec

    def iter_copied_and_listed_paths(self) -> Iterator[str]:
        """Yield the local paths or patterns that stage tasks copy from, and that maps list."""
        for task in self.templates:
            if (source := self._get_source(task.n)) is None:
                paths = map(get_glob_path, _list_written_sources(self._definition.definition["tasks"].get(task.name)))
                yield from (path for path in paths if path.strip("*/") and path[0] != "/")
            elif source.directory or not source.in_run:
                yield from _list_source_paths(source)
            yield from (name for _, name, _ in self._iter_inputs(task) if task.n in self._partial and "*" not in name)
            for item in self.list_items(task.n) if task.kind is TaskKind.STAGE else ():
                transfers = self.render(task, item).get("items", ())
                urls = (str(transfer.get("from")) for transfer in transfers if isinstance(transfer, dict))
                local = (unquote(url[5:].removeprefix("//localhost")) for url in urls if url.startswith("file:"))
                yield from (path for path in map(to_wildcards, local) if path.strip("*/"))

    def iter_open_paths(self, job: TaskPlan) -> Iterator[str]:
        """Yield the patterns for a job's source files, with `*` for each value that is not known before the run."""
        texts = (text for text in job.spec.get("inputs", ()) if text not in job.spec.get("produced", ()))
        paths = [to_stars(pattern) for text in texts for pattern in self._parser.render(text, {})]
        paths += (word.text for word in iter_mentioned_paths({**job.spec, "inputs": ()}) if not word.is_fragment)
        written = {to_wildcards(text) for text in (*job.spec.get("produced", ()), *job.spec.get("outputs", ()))}
        yield from (path for path in paths if "*" in path and path.strip("*/") and path not in written)
        raw = self._definition.definition
        for fields in (raw, raw["tasks"].get(job.name, {})):  # The unknown values may be the matches of a sensor.
            awaited = (one.get("file") for one in ensure_list(fields.get("awaits") or []) if isinstance(one, dict))
            for text in filter(None, awaited):
                yield from map(to_stars, self._parser.render(text.removeprefix("file://"), {}))

    def find_missing_inputs(self, uploaded: Collection[str], *, is_remote: bool) -> Iterator[ValidationProblem]:
        """Yield a problem for each declared input of a job, and each glob of a map, that matches nothing."""
        # The client knows neither the logical time nor the owner.
        if self._planning_problems and not _RUN_FIELD_PATTERN.search(dump_json(self._definition.definition)):
            yield from self._planning_problems
        yield from self._item_problems
        yield from islice(chain(self._find_conflicts(), self._find_replaced_directories()), 1)
        if chained := next(self._find_chained_items(), None):
            yield chained
            return
        directory = self._definition.directory
        outputs = [
            (task.n, pattern)
            for task in self.templates
            for text in list_outputs(task)
            for pattern in self._parser.parse(text, None)
        ]
        index = PathIndex(pattern for _, pattern in outputs)
        writers = dict[object, set[int]]()
        for n, pattern in outputs:
            writers.setdefault(pattern, set()).add(n)
        checked = set[tuple[int, str]]()
        matched = set[JsonPath]()
        missing = list[tuple[JsonPath, str, str]]()
        for task in (task for task in self.templates if task.n not in self.preceded and task.n not in self.optional):
            for location, name, origin in self._iter_inputs(task):
                if is_url(name) or (task.n, name) in checked or len(missing) > MAX_PROBLEMS:
                    continue
                checked.add((task.n, name))
                if origin and (writer := self.find_unordered_writer(task.n, name)):
                    message = f"{origin}: {name} is an output of '{writer}'; to wait for it, add needs: [{writer}]"
                    yield ValidationProblem(location, message)
                    break
                if (directory or name.startswith("/")) and any(iter_source_paths(Path(directory or "/"), name)):
                    matched.add(location)
                elif not (
                    has_overlap(uploaded, [name])
                    or any(writers[one] != {task.n} and compare_paths(name, one) for one in index.iter_candidates(name))
                    or (name.startswith("/") and (is_remote or self._may_exist_only_on_workers(name)))
                ):
                    missing.append((location, name, origin))
        for location, name, origin in missing:
            # An entry that names an existing file for another item is not misspelled, but a cell may be.
            message = _describe_missing(name, directory, suggest=bool(origin) or location not in matched)
            yield ValidationProblem(location, f"{origin}: {message}" if origin else message)

    def _find_chained_items(self) -> Iterator[ValidationProblem]:
        """Yield a problem for each input of an item that another item of the same task writes."""
        for n, items in self.items.items():
            task = self.templates[n]
            active = [item for item in items if not item.is_skipped]
            if task.kind is not TaskKind.JOB or n in self.optional or len(active) <= 1:
                continue
            outputs = [*map(to_wildcards, list_outputs(task))]
            paths = [
                ItemPath(text, self.known or {})
                for text in task.spec.get("inputs", ())
                if list_variables(text) and has_overlap(outputs, [to_wildcards(text)])
            ]
            writers = {path: item for item in active for path in item.outputs if "*" not in path} if paths else {}
            for item, path in product(active, paths):
                for name, _ in iter_input_paths(item, path):
                    if name in writers and name not in item.outputs:
                        writer = f"{task.name}[{writers[name].key}]"
                        message = f"{task.name}[{item.key}] reads {name}, which {writer} writes, {ITEM_CHAIN_ADVICE}"
                        yield ValidationProblem((*task.spec_path, "inputs"), message)

    def _find_conflicts(self) -> Iterator[ValidationProblem]:
        """Yield a problem for each output of a row that another task may write at the same time."""
        maps = [n for n in self.items if n not in self.optional and "when" not in get_item_fields(self.planned[n].spec)]
        for n, m in product(self._partial.intersection(maps) - self.incomplete, maps):
            shared = {*list_outputs(self.templates[n])}.intersection(list_outputs(self.templates[m]))
            if shared and not self._are_ordered(n, m):
                message = (
                    f"'{self.planned[m].name}' may write {min(shared)} for the same item; rename one of the outputs"
                )
                yield ValidationProblem((*self.planned[n].spec_path, "outputs"), message)
        for task in (self.planned[n] for n in self.items if n not in self.optional):
            for item in (item for item in self.items[task.n] if item.origin and not item.is_skipped):
                for path in (path for path in item.outputs if "*" not in path):
                    if writer := self.find_unordered_writer(task.n, path):
                        message = (
                            f"{item.origin}: '{writer}' may write {path} at the same time; rename one of the outputs"
                        )
                        yield ValidationProblem((*task.spec_path, "outputs"), message)

    def _find_replaced_directories(self) -> Iterator[ValidationProblem]:
        """Yield a problem for each directory that two jobs share because both of their conditions are true."""
        certain = {
            task.n: task
            for task in self.templates
            if task.n not in self.optional and task.n not in self.items and not _is_in_project(task)
        }
        for task in (task for task in certain.values() if task.spec.get("inputs")):
            for first in (certain[n] for n in task.inferred_needs - task.file_needs if n in certain):
                for name in (one for one in list_outputs(task) if one.endswith("/") and one in list_outputs(first)):
                    message = (
                        f"'{first.name}' runs too, and {name} is replaced as a whole, which would drop its files; "
                        f"list {name} in inputs too, or give each task its own outputs"
                    )
                    yield ValidationProblem((*task.spec_path, "outputs"), message)

    def find_unordered_writer(self, n: int, name: str) -> str | None:
        """Return a task that writes a path at any time relative to this one. A cell alone creates no dependency."""
        return next((self.planned[m].name for m in self._known_outputs.find(name) if not self._are_ordered(n, m)), None)

    def list_concurrent(self, n: int) -> list[TaskPlan]:
        """Return the tasks that may run at any time relative to one."""
        upstream = find_downstream({n}, lambda m: self.planned[m].needs)
        downstream = find_downstream({n}, lambda m: self._successors.get(m, ()))
        is_finally = self.planned[n].policy.is_finally
        others = (task for task in self.templates if task.n not in upstream and task.n not in downstream)
        return [task for task in others if task.policy.is_finally == is_finally]

    @cached_property
    def _successors(self) -> dict[int, list[int]]:
        successors = dict[int, list[int]]()
        for task in self.planned:
            for need in task.needs:
                successors.setdefault(need, []).append(task.n)
        return successors

    def _are_ordered(self, n: int, m: int) -> bool:
        return n == m or any(a in find_downstream({b}, lambda k: self.planned[k].needs) for a, b in ((m, n), (n, m)))

    @cached_property
    def _known_outputs(self) -> OutputIndex:
        index = OutputIndex()
        for task in (t for t in self.templates if t.n not in self.optional and not t.policy.is_finally):
            paths = [path for text in list_outputs(task) for path in self._parser.parse(text, None)]
            paths += (path for item in self.items.get(task.n, ()) if not item.is_skipped for path in item.outputs)
            index.add(task.n, (path for path in paths if isinstance(path, str) and "*" not in path))
        return index

    def iter_publish_urls(self) -> Iterator[str]:
        """Yield the destination of `publish` if it is a URL, with `*` for each unknown value."""
        for task in self.templates:
            if task.kind is TaskKind.STAGE and (publish := task.spec.get("publish")):
                yield from filter(is_url, map(to_stars, self._parser.render(publish.get("to", ""), {})))

    def _iter_inputs(self, task: TaskPlan) -> Iterator[tuple[JsonPath, str, str]]:
        """Yield the location of each input in the definition, a path that it gives, and the line that names that."""
        if (source := self._get_source(task.n)) is not None:
            yield from ((("tasks", task.name, "for_each"), path, "") for path in _list_source_paths(source))
        if (
            (script := task.spec.get("script"))
            and TEMPLATE_OPEN not in script
            and script not in list_written_files(task.spec)
        ):
            yield (*task.spec_path, "script"), normalize_path(script), ""
        if task.kind is not TaskKind.JOB or not task.spec.get("inputs"):
            return
        written = flatten_files(self._definition.definition["tasks"][task.name])
        for location, text in zip(list_file_locations(written, "inputs"), task.spec["inputs"], strict=True):
            if text in task.spec.get("produced", ()):
                continue
            if list_variables(text):
                path = ItemPath(text, self.known or {})
                items = self.items.get(task.n, ())
                found = [
                    one
                    for item in items
                    for one in iter_input_paths(item, path)
                    if one[0].count("*") <= text.count("*")
                ]
            else:
                found = [(name, "") for name in self._parser.render(text, {}) if isinstance(name, str)]
            inline = list_written_files(task.spec)
            yield from (((*task.spec_path, *location), name, at) for name, at in found if name and name not in inline)

    def _may_exist_only_on_workers(self, name: str) -> bool:
        """Return whether an absolute path may be on a file system that the workers have and this host does not."""
        shares_files = self._definition.definition.get("source_paths")
        return not shares_files and not Path(name.partition("*")[0].rpartition("/")[0] or "/").is_dir()


def _list_source_paths(source: ItemSourceSpec) -> list[str]:
    files = [name for n, name in enumerate(source.files) if n not in source.produced]
    return files if source.files else [normalize_path(to_star_pattern(source.pattern))]


def _is_in_project(task: TaskPlan) -> bool:
    return prefers_project_dir(task.spec.get("workdir"), task.spec.get("function"))


def _has_open_condition(task: TaskPlan) -> bool:
    """Return whether a task has a `when` that is not decided. That of a row is, unless it uses results."""
    fields = task.spec.get("for_each", {}) if task.is_unresolved else {}
    if "when" in fields:
        return "uses" not in fields or compile_expression(fields["when"]).references.is_deferred
    return task.is_unresolved and "when" in task.spec


def may_create_any_file(task: TaskPlan) -> bool:
    """Return whether a task may create files, in the run directory or in the workflow's, that it does not declare."""
    if task.kind is TaskKind.JOB:
        return not task.spec.get("outputs") or task.policy.is_workflow_function
    if task.kind is TaskKind.STAGE:
        items = task.spec.get("items", ())
        return any(not isinstance(item, dict) or str(item["to"]).startswith(("file:", TEMPLATE_OPEN)) for item in items)
    return task.kind is TaskKind.CALL


def list_outputs(task: TaskPlan) -> Sequence[str]:
    """Return the paths that a task declares to write, with their templates not rendered."""
    if task.kind is TaskKind.STAGE:
        destinations = (item["to"] for item in task.spec.get("items", ()) if isinstance(item, dict))
        return [to for to in destinations if not has_scheme(to)]
    outputs: Sequence[str] = task.spec.get("outputs", ()) if task.kind is TaskKind.JOB else ()
    return outputs


def _describe_missing(name: str, directory: str | None, *, suggest: bool) -> str:
    problem = f"no file matches {name}" if "*" in name else f"{name} does not exist"
    if name.startswith("~/"):
        return f"{problem}, because ~ is not expanded; write the absolute path on the host where the job runs"
    if is_external_path(name) and (directory or name.startswith("/")):
        return problem + (suggest_path(Path(directory or "/"), name) if suggest else "")
    if directory is None:
        return f"no task produces {name}, and {NO_DIRECTORY_MESSAGE}"
    return f"{problem} in {directory}, and no task produces it{suggest_path(Path(directory), name) if suggest else ''}"
