"""Finds the declared outputs that have the form `X.*` for a file `X` that another job reads.

`InputResolver` gives a job these *companions* of its inputs. It sees only one job, so the plan tells it which files of
the workflow's directory are leftovers of such outputs, and which index to mention if the job fails.

An output counts as an index of `X` if its task reads or writes `X`, and no task reads it without `X`. That leaves out
results such as `X.gz` and `X.stats`, which are published or processed by themselves.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final, NamedTuple

from warrener.files.manifest import iter_stems
from warrener.files.patterns import may_overlap
from warrener.formats.json_utils import Json
from warrener.model.task_kinds import TaskKind
from warrener.workflows.planning.path_patterns import PathIndex, PathParser, to_stars
from warrener.workflows.spec.declared_paths import list_declared_paths
from warrener.workflows.spec.directory import iter_mentioned_paths
from warrener.workflows.spec.task import TaskSpec
from warrener.workflows.templates.filters import check_cpu_limit

_MAX_OUTPUTS: Final = 50
"""If more outputs may be companions of one path, one pattern stands for them, and none is an index."""


class _Output(NamedTuple):
    """A path that task number `n` writes, and that would be a companion of `stem`. Unknown parts are `*`."""

    n: int
    path: str
    stem: str


class CompanionFinder:
    """Compares the paths of a workflow's tasks.

    Args:
        tasks: The tasks.
        known: The values of `params` and `run`, or None if there is no run yet.
        is_before: Says whether the second of two tasks depends on the first.
    """

    def __init__(
        self, tasks: Sequence[TaskSpec], known: Mapping[str, Json] | None, is_before: Callable[[int, int], bool]
    ) -> None:
        self._tasks = tasks
        self._parser = PathParser(known)
        self._is_before = is_before
        self._written = [self._list_paths(task, "outputs") for task in tasks]
        self._by_stem = defaultdict[str, list[_Output]](list)
        for n, paths in enumerate(self._written):
            for path in paths:
                for stem in iter_stems(path) if path.strip("*./") else ():
                    self._by_stem[stem].append(_Output(n, path, stem))
        self._read = [self._list_paths(task, "inputs") for task in tasks] if self._by_stem else []
        self._readers = defaultdict[str, set[int]](set)
        for n, paths in enumerate(self._read):
            for word in iter_mentioned_paths({**tasks[n].spec, "inputs": ()}):
                paths.setdefault(word.text, word.text)
            for path in paths:
                self._readers[path].add(n)
        self._stem_index = PathIndex(self._by_stem)
        self._read_index = PathIndex(self._readers)

    def _list_paths(self, task: TaskSpec, field: str) -> dict[str, str]:
        """Return how each of a task's declared paths is written, by its pattern."""
        texts = (path.text for path in list_declared_paths(task, field))
        return {to_stars(pattern): text for text in texts for pattern in self._parser.parse(text, None)}

    def iter_jobs(self) -> Iterator[tuple[int, tuple[str, ...], str]]:
        """Yield the number, the `companion_outputs` and the `index_hint` of each job that has any."""
        forms = defaultdict[int, set[str]](set)
        missing = defaultdict[int, dict[str, int]](dict)
        for path, readers in self._readers.items():
            check_cpu_limit()
            stems = (stem for stem in map(str, self._stem_index.iter_candidates(path)) if _may_equal(path, stem))
            outputs = [*islice((output for stem in stems for output in self._by_stem[stem]), _MAX_OUTPUTS + 1)]
            if outputs[_MAX_OUTPUTS:]:
                outputs = [_Output(-1, f"{path}.*", path)]
            indexes = [output for output in outputs if output.n >= 0 and self._is_index(output)]
            for n in (n for n in readers if outputs and self._tasks[n].kind is TaskKind.JOB):
                forms[n].update(output.path for output in outputs if output.n != n)
                missing[n] |= self._find_missing(n, path, indexes)
        yield from ((n, tuple(sorted(paths)), self._format_hint(missing[n])) for n, paths in forms.items() if paths)

    def _list_readers(self, path: str) -> set[int]:
        reads = (str(read) for read in self._read_index.iter_candidates(path))
        return {n for read in reads if read == path or _may_include(read, path) for n in self._readers[read]}

    def _is_index(self, output: _Output) -> bool:
        has_stem = output.stem in self._read[output.n] or output.stem in self._written[output.n]
        return has_stem and self._list_readers(output.path) <= {output.n, *self._list_readers(output.stem)}

    def _find_missing(self, n: int, path: str, indexes: Sequence[_Output]) -> dict[str, int]:
        """Return the entries for `inputs` that a job lacks, with their writers. One index of a file is enough."""
        text = self._read[n][path]
        if any(self._has_index(n, index) for index in indexes):
            return {}
        return {
            (text if "*" in path else path) + index.path.removeprefix(index.stem): index.n
            for index in indexes
            if not self._is_before(n, index.n) and (path != "*" or text == self._read[index.n].get(path))
        }

    def _has_index(self, n: int, index: _Output) -> bool:
        if not (self._is_before(index.n, n) or self._tasks[n].policy.is_finally):
            return n == index.n
        temporary = self._tasks[index.n].spec.get("temporary", ())
        texts = self._written[index.n]
        is_kept = texts[index.path] not in temporary or texts.get(index.stem) in temporary
        return is_kept or any(read == index.path or _may_include(read, index.path) for read in self._read[n])

    def _format_hint(self, missing: Mapping[str, int]) -> str:
        if not missing:
            return ""
        writers = " and ".join(dict.fromkeys(f"'{self._tasks[n].name}'" for n in missing.values()))
        entries = ", ".join(f'"{text}"' for text in missing)
        return f"the job did not get the files of {writers} beside its input; if it uses them, add to inputs: {entries}"


def _may_include(read: str, path: str) -> bool:
    """Return whether a path may be among those that are read. One that is entirely unknown matches nothing."""
    return "*" not in (read, path) and read.count("/") <= path.count("/") and may_overlap(read, path)


def _may_equal(first: str, second: str) -> bool:
    return first == second or (first.count("/") == second.count("/") and _may_include(first, second))
