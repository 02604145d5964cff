"""Gives a task what has been predicted for its upstream tasks, in the forms that the planner's functions take."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from warrener.formats.json_utils import Json
from warrener.messages.files import parse_task_files
from warrener.model.task_states import TaskState
from warrener.sdk.encoding import parse_output
from warrener.workflows.planning.item_builder import ItemResult, LinkedItems
from warrener.workflows.planning.map_items import ItemLink, list_links
from warrener.workflows.planning.plan import RunPlan, TaskPlan
from warrener.workflows.planning.unresolved_spec import TaskResults
from warrener_services.control_plane.runs.required_results import is_writer
from warrener_services.gateway.dry_run.predictions import Prediction, TaskOutcome


def _list_found(prediction: Prediction) -> Sequence[str]:
    """Return the optional outputs and the files of splits that a task which would run is assumed to write."""
    if not prediction.last_found:
        return prediction.writes
    return [*dict.fromkeys([*prediction.last_found, *(path for path in prediction.writes if "*" not in path)])]


class Outcomes:
    """The outcomes of the tasks that have been visited, by task number."""

    def __init__(self, plan: RunPlan) -> None:
        self._numbers = {task.name: task.n for task in plan.tasks}
        self._by_number: dict[int, TaskOutcome] = {}

    def __getitem__(self, n: int) -> TaskOutcome:
        return self._by_number[n]

    def __setitem__(self, n: int, outcome: TaskOutcome) -> None:
        self._by_number[n] = outcome

    def has_task(self, name: str) -> bool:
        """Return whether a task has been visited."""
        return self._numbers[name] in self._by_number

    def get_needs(self, n: int, index: int) -> Sequence[Sequence[int]]:
        """Return the `needs` of an item of a map, or nothing if its items are not known."""
        items = self._by_number[n].items
        return items[index].needs if items else ()

    def list_needed(self, task: TaskPlan, index: int | None) -> list[tuple[ItemLink, list[Prediction]]]:
        """Return the links of a map to other maps, each with the upstream items that one of its items needs."""
        needs = (
            () if index is None else zip(list_links(task.spec["for_each"]), self.get_needs(task.n, index), strict=False)
        )
        return [(link, [self._by_number[link.n].predictions[n] for n in of]) for link, of in needs if link.is_map]

    def load_results(self, link: ItemLink, indexes: Iterable[int]) -> list[ItemResult]:
        """Return the results of some linked items. One that would run is assumed to write all its optional outputs."""
        return [
            ItemResult(one.state, parse_task_files(one.entry.files).found_paths if one.entry else _list_found(one))
            for one in map(self._by_number[link.n].predictions.__getitem__, indexes)
        ]

    def load_linked(self, fields: Mapping[str, Json]) -> list[LinkedItems | None] | Prediction:
        """Return what `build_items` needs as `linked`, or the prediction for a task without which that is not known."""
        found: list[LinkedItems | None] = []
        for link in list_links(fields):
            outcome = self._by_number[link.n]
            is_listed = outcome.items is not None or not link.is_map
            for one in outcome.predictions if link.splits or not is_listed else ():
                is_known = one.entry is not None or (is_listed and one.last_found)
                if not is_known and one.state in (None, TaskState.SUCCEEDED):
                    return one
            results = self.load_results(link, range(len(outcome.predictions) if link.splits else 0))
            items = outcome.items if link.is_map else LinkedItems().items
            found.append(None if items is None else LinkedItems(items, results))
        return found

    def list_upstream(self, task: TaskPlan, name: str, index: int | None) -> list[Prediction]:
        """Return the predictions for an upstream task, or only for the items that item number `index` needs."""
        needed = (items for link, items in self.list_needed(task, index) if link.task == name)
        return next(needed, self._by_number[self._numbers[name]].predictions)

    def get_results(
        self, spec: Mapping[str, Any], followed: Mapping[str, Prediction] | None = None
    ) -> tuple[TaskResults, dict[str, Prediction]]:
        """Return the upstream results for a task's templates, and the upstream tasks whose outputs are not known."""
        results: dict[str, dict[str, Json]] = {}
        pending: dict[str, Prediction] = {}
        outcomes = {name: self._by_number[n] for name, n in spec["task_numbers"].items()}
        outcomes |= {name: TaskOutcome([item]) for name, item in (followed or {}).items()}
        for name, outcome in outcomes.items():
            done = [item for item in outcome.predictions if item.state in (None, TaskState.SUCCEEDED)]
            results[name] = {"state": outcome.state}
            if (unknown := next((item for item in done if item.output is None), None)) is not None:
                pending[name] = unknown
            elif outcome.items is not None:
                outputs = [parse_output(item.output) for item in outcome.predictions]
                results[name] |= {"output": outputs, "states": [item.state for item in outcome.predictions]}
            elif done:
                results[name]["output"] = parse_output(done[0].output)
        return results, pending

    def list_after(self, task: TaskPlan, spec: Mapping[str, Any], index: int | None) -> dict[str, list[Prediction]]:
        """Return the predictions for the tasks in `cache.after`, or for those of their items that count."""
        names = spec["data"]["cache"].get("after", ())
        followed = {link.task for link, _ in self.list_needed(task, index) if link.is_followed} if names else ()
        return {
            need: [
                item
                for item in self.list_upstream(task, need, index if need in followed else None)
                if item.state is not TaskState.SKIPPED
            ]
            for need in names
        }

    def iter_writers(self, n: int, path: str) -> Iterator[tuple[str, TaskState | None]]:
        """Yield the name and the expected state of a task, or of those of its items that write a path."""
        outcome = self._by_number[n]
        for index, prediction in enumerate(outcome.predictions):
            if outcome.items is None or is_writer(outcome.items[index], path):
                yield prediction.name, prediction.state
