"""Orders the items of maps that follow each other item by item, so that samples finish one after another.

By its critical path alone, every sample's first step would precede any second step. No sample would be finished until
the end, and all temporary files would exist at once. The maps of a *pipeline* therefore share the longest of their
paths, so that other tasks see the pipeline as a whole. Within the pipeline, later steps go first, and first steps go in
the order of their items.

Two exceptions keep the run from taking longer:

- The last samples, the *tail*, keep their own critical paths. Otherwise, the very last one would go through all of its
  steps alone, beside idle slots.
- A map does not join the pipeline if the slowest task after the pipeline does not need it, because it can run beside
that
  task. A map that reads temporary files always joins, since the user has asked to free those.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import NamedTuple

from warrener.scheduling.critical_paths import find_downstream

_STEP_BONUS_S = 0.001
"""What each step adds to the path of an item. It only breaks ties within a pipeline."""


class GraphTask(NamedTuple):
    """What `find_pipeline_steps` needs to know about a task. `path_s` is its critical path."""

    path_s: float
    is_map: bool
    has_temporary_outputs: bool = False
    reads_temporary_files: bool = False


class PipelineStep(NamedTuple):
    """A map's place in a pipeline.

    Attributes:
        pipeline_path_s: The longest critical path of any map in the pipeline.
        depth: The number of steps that precede the map in the pipeline.
    """

    pipeline_path_s: float
    depth: int

    def get_item_path_s(self, index: int, size: int) -> float:
        """Return the path by which one of the map's `size` items is sorted. The longest goes first."""
        steps = self.depth + 1 if self.depth else 1 - index / size
        return self.pipeline_path_s + steps * _STEP_BONUS_S


def find_pipeline_steps(
    tasks: Mapping[int, GraphTask], needs: Mapping[int, Mapping[int, bool]]
) -> dict[int, PipelineStep]:
    """Return the place of each map that belongs to a pipeline, in time linear in the size of the graph.

    Args:
        tasks: The tasks of a run by number, each after its dependencies.
        needs: The dependencies of each task, each with whether the task's items need only some of its items.
    """
    after_s = _compute_paths_after_items(tasks, needs)
    neighbours = defaultdict[int, list[int]](list)
    depths = dict.fromkeys(tasks, 0)
    for n, task in tasks.items():
        for upstream, is_by_item in needs[n].items():
            frees_files = task.reads_temporary_files and tasks[upstream].has_temporary_outputs
            if is_by_item and tasks[upstream].is_map and (frees_files or after_s[n] >= after_s[upstream]):
                neighbours[n].append(upstream)
                neighbours[upstream].append(n)
                depths[n] = max(depths[n], depths[upstream] + 1)
    steps: dict[int, PipelineStep] = {}
    for n in neighbours:
        if n not in steps:
            pipeline = find_downstream([n], neighbours.__getitem__)
            path_s = max(tasks[member].path_s for member in pipeline)
            steps |= {member: PipelineStep(path_s, depths[member]) for member in pipeline}
    return steps


def _compute_paths_after_items(
    tasks: Mapping[int, GraphTask], needs: Mapping[int, Mapping[int, bool]]
) -> dict[int, float]:
    """Return, for each task, the longest critical path that cannot begin until all of its items have finished."""
    after_s = dict.fromkeys(tasks, 0.0)
    for n in reversed([*tasks]):
        for upstream, is_by_item in needs[n].items():
            path_s = after_s[n] if is_by_item else tasks[n].path_s
            after_s[upstream] = max(after_s[upstream], path_s)
    return after_s


def is_in_tail(index: int, size: int, slots: int) -> bool:
    """Return whether an item is among the last ones, which go through their steps together.

    If all items take equally long, the last round that fills all slots and the incomplete one after it are enough.
    Otherwise the rounds drift apart, the more so the more slots there are, and the tail needs nearly two of them.
    """
    tail = max(slots + size % slots, 2 * (slots - 1)) if slots > 1 else 0
    return index >= size - tail
