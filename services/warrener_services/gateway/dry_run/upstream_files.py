"""Predicts which files a task would find when it starts."""

from __future__ import annotations

import sys
from bisect import bisect_left, insort
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

from warrener.messages.files import Layer
from warrener.model.task_states import TaskRole
from warrener.workflows.planning.item_paths import OutputIndex
from warrener.workflows.planning.plan import TaskPlan
from warrener.workflows.sources import may_create_any_file
from warrener_services.control_plane.runs.layers import DependencyGraph
from warrener_services.gateway.dry_run.context import DryRunContext
from warrener_services.gateway.dry_run.outcomes import Outcomes
from warrener_services.gateway.dry_run.paths import may_overlap
from warrener_services.gateway.dry_run.predictions import ANY_FILE, Prediction, is_uncertain


@dataclass(slots=True)
class _Upstream:
    """The files upstream of a task. An item gets `layers[0]`, what it needs of `followed[0]`, `layers[1]`, and so on.

    Attributes:
        whole: The upstream tasks that are not followed item by item.
        followed: The number of each of the others, and whether an edge leads from there to the task.
        writers: The results of `_WriterIndex.find` so far.
    """

    whole: set[int]
    layers: list[list[Layer]]
    followed: list[tuple[int, bool]]
    writers: dict[tuple[str, ...], list[Prediction]] = field(default_factory=dict)


@dataclass(slots=True)
class _WriterIndex:
    """Finds the tasks that write a path. They are indexed by the part of each pattern before its first `*`."""

    by_prefix: dict[str, list[tuple[str, int, Prediction]]] = field(default_factory=dict)
    prefixes: list[str] = field(default_factory=list)

    def add(self, n: int, prediction: Prediction) -> None:
        for pattern in prediction.changed_paths:
            if (prefix := pattern.partition("*")[0]) not in self.by_prefix:
                insort(self.prefixes, prefix)
            self.by_prefix.setdefault(prefix, []).append((pattern, n, prediction))

    def find(self, inputs: Sequence[str], upstream: Collection[int], *, only_names: bool = False) -> list[Prediction]:
        """Return the predictions of the upstream tasks and items that may change these inputs, or their names."""
        found: dict[Prediction, None] = {}
        for name in inputs:
            own = name.partition("*")[0]
            longer = self.prefixes[
                bisect_left(self.prefixes, own) : bisect_left(self.prefixes, own + chr(sys.maxunicode))
            ]
            for prefix in (*(own[:length] for length in range(len(own))), *longer):
                for pattern, n, prediction in self.by_prefix.get(prefix, ()):
                    is_same = name in prediction.unchanged or (only_names and name in prediction.same_matches)
                    if n in upstream and not is_same and may_overlap(pattern, name):
                        found[prediction] = None
        return [*found]


class UpstreamFiles:
    """Knows the outputs of the cached tasks so far, and the paths that the other tasks may write."""

    def __init__(self, dry_run: DryRunContext, graph: DependencyGraph, outcomes: Outcomes) -> None:
        self._dry_run = dry_run
        self._graph = graph
        self._outcomes = outcomes
        self._writers = _WriterIndex()
        self._latest: tuple[int, _Upstream] | None = None

    def add_writer(self, n: int, prediction: Prediction) -> None:
        """Record a task, or an item of it, that would run or may."""
        self._writers.add(n, prediction)

    def list_layers(self, task: TaskPlan, index: int | None, reads: Sequence[str] | None) -> list[Layer] | Prediction:
        """Return the layers of a task or item, or an uncached upstream one that may write `reads`, or anything."""
        upstream = self._get_upstream(task)
        if (key := (ANY_FILE,) if reads is None else tuple(reads)) not in upstream.writers:
            upstream.writers[key] = self._writers.find(key, upstream.whole)
        if reads is None and upstream.writers[key]:
            return upstream.writers[key][0]
        layers = [*upstream.layers[0]]
        writers = [*upstream.writers[key]]
        needed = {} if index is None else self._graph.list_upstream_items(task.n, index, self._outcomes.get_needs)
        uncached = list[Prediction]()
        outputs = OutputIndex()
        for (n, is_direct), following in zip(upstream.followed, upstream.layers[1:], strict=True):
            items = [self._outcomes[n].predictions[one] for one in needed.get(n, ())]
            uncached += (item for item in items if item.entry is None)
            own = [item.layer._replace(is_direct=is_direct) for item in items if item.layer]
            layers += (*self._dry_run.files.pack(own), *following)
        if reads is None:
            return uncached[0] if uncached else layers
        for position, item in enumerate(uncached):
            outputs.add(position, item.changed_paths)
        writers += (uncached[position] for name in reads if uncached for position in outputs.find(name))
        return min(writers, key=is_uncertain) if writers else layers

    def list_layers_for_glob(self, task: TaskPlan, pattern: str) -> list[Layer] | Prediction:
        """Return the layers in which a map finds its files, or an uncached upstream task that may add or drop some."""
        upstream = self._get_upstream(task)
        if writers := self._writers.find([pattern], upstream.whole, only_names=True):
            return min(writers, key=is_uncertain)
        return [layer for layers in upstream.layers for layer in layers]

    def list_planned(self, task: TaskPlan, paths: Sequence[str]) -> list[str]:
        """Return what the upstream tasks that are not cached may write among some paths of a job."""
        upstream = self._get_upstream(task)
        writers = self._writers.find(paths, {*upstream.whole, *(n for n, _ in upstream.followed)})
        return sorted({pattern for writer in writers for pattern in writer.writes})

    def may_files_appear(self, task: TaskPlan) -> bool:
        """Return whether a file that no task declares may appear between now and the start of a task."""
        if task.policy.is_dynamic:
            return True
        upstream = {one.n for one in self._graph.list_upstream(task.n)}
        return any(
            self._dry_run.has_wait(other)
            or (other is not task and may_create_any_file(self._dry_run.definition.task_templates[other.n]))
            for other in self._dry_run.plan.tasks
            if other is task or other.n in upstream
        )

    def _get_upstream(self, task: TaskPlan) -> _Upstream:
        """Return the upstream files of the task that is being predicted. All its items share this."""
        if self._latest is None or self._latest[0] != task.n:
            self._latest = (task.n, self._collect_upstream(task))
        return self._latest[1]

    def _collect_upstream(self, task: TaskPlan) -> _Upstream:
        upstream = _Upstream(set(), [], [])
        layers = list[Layer]()
        for n, is_whole, is_direct in self._graph.list_upstream(task.n):
            outcome = self._outcomes[n]
            if task.policy.is_dynamic and not is_direct:  # Its workflow function has chosen the files that it gets.
                continue
            if is_whole or outcome.items is None:
                upstream.whole.add(n)
                # For publishing, the files of a last result must not pass for files that will be made again.
                given = (one for one in outcome.predictions if not (one.is_assumed and task.role is TaskRole.PUBLISH))
                layers += (one.layer._replace(is_direct=is_direct) for one in given if one.layer)
            else:
                upstream.layers.append(self._dry_run.files.pack(layers))
                upstream.followed.append((n, is_direct))
                layers = []
        upstream.layers.append(self._dry_run.files.pack(layers))
        return upstream
