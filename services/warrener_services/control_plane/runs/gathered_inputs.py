"""Decides which of its files an item gets, once it is known which upstream items have run and what they wrote."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from warrener.formats.json_utils import Json, dump_json
from warrener.formats.validation_messages import format_name
from warrener.model.task_states import TaskState
from warrener.workflows.planning.item_builder import ItemResult
from warrener.workflows.planning.item_paths import UNKNOWN, OutputIndex
from warrener.workflows.planning.map_items import (
    InputFile,
    ItemLink,
    MapItem,
    list_links,
    parse_alternatives,
)
from warrener.workflows.templates.filters import (
    TemplateError,
)

ResultLoader = Callable[[ItemLink, list[int]], Sequence[ItemResult]]
"""Returns the results of some items of a linked task, given their indexes."""


class SelectedInputs(NamedTuple):
    """The result of `select_inputs`.

    Attributes:
        gathered: For each entry of `inputs` that is gathered or absent, the variables for each of its files.
        skip_reason: Why the task is skipped, if it is.
        error: Why the task fails, unless its `when` condition skips it.
    """

    gathered: dict[str, list[Mapping[str, Json]]]
    skip_reason: str = ""
    error: str = ""

    def build_spec_fields(self, spec: Mapping[str, Json], item: MapItem) -> dict[str, Json]:
        """Return the fields that put the selected files, and the item's variables, into a task's unresolved spec."""
        return {"gathered": self.gathered, "item": {**spec.get("item", {}), **item.variables}}


def select_inputs(fields: Mapping[str, Json], item: MapItem, load_results: ResultLoader) -> SelectedInputs:
    """Decide which of its `files` an item gets, once the items that it needs have ended.

    A gather leaves out what was not written. So does a list, if one of the input's `alternatives` exists, such as the
    single read of a sample that has no pair. The item is skipped if any other input was not written.

    An item of a map is also skipped if skips have left it nothing to gather. Any other gather that skips have emptied
    is an error, unless its files are optional.

    Raises:
        TemplateError: If the task uses a gathered variable whose values differ between its inputs.
    """
    if unknown := [name for name, value in item.variables.items() if value == UNKNOWN]:
        return SelectedInputs({}, f"there is no {unknown[0]}, because the split has written no files")
    links = list_links(fields)
    gathered = dict[str, list[Mapping[str, Json]]]()
    absent = dict[str, str]()
    emptied = list[str]()
    for text, files in item.files.items():
        present, is_skipped = _list_written(text, files, links, load_results)
        if not files or files[0][1]:
            gathered[text] = present
            emptied += [text] if is_skipped else []
        elif not present:
            gathered[text] = []
            name = format_name(files[0][0])
            absent[text] = (
                f"the task that writes {name} was skipped"
                if is_skipped
                else f"the optional output {name} was not written"
            )
    missing = {text for text, files in gathered.items() if not files}
    dropped = {text for text, others in parse_alternatives(fields).items() if not missing.issuperset(others)}
    for text, reason in absent.items():
        if text not in dropped:
            return SelectedInputs({}, reason)
    emptied = [text for text in emptied if text not in dropped]
    if emptied and missing == gathered.keys() and "files" in fields:
        return SelectedInputs({}, "all items that it gathers were skipped")
    for name in fields.get("labels", ()):
        lists = {
            dump_json([file[name] for file in files]): text
            for text, files in gathered.items()
            if files and name in files[0]
        }
        if len(lists) > 1:
            raise TemplateError(
                f"{{{{ {name} }}}} is ambiguous, because {' and '.join(lists.values())} gather different values of it; "
                "take the names from the paths, or gather these inputs in separate tasks"
            )
    for text in emptied:
        if text not in fields.get("optional_gathers", ()):
            return SelectedInputs(gathered, error=_describe_empty_gather(text, item.files[text], links))
    return SelectedInputs(gathered)


def _describe_empty_gather(text: str, files: Sequence[InputFile], links: Sequence[ItemLink]) -> str:
    _, values, writers, _ = files[0]
    link = links[writers[0][0]]
    variable = next(iter(values))
    message = (
        f"the input {text} has no files, because every item of '{link.task}' that writes it was skipped. "
        f"If that is intended, skip this task with `when: {variable} | length > 0`"
    )
    return message if link.splits else f"{message}, or let it run by adding `optional: true` to '{link.task}'"


def _list_written(
    text: str, files: Sequence[InputFile], links: Sequence[ItemLink], load_results: ResultLoader
) -> tuple[list[Mapping[str, Json]], bool]:
    """Return the `values` of those files of an input that exist, and whether all their writers were skipped."""
    results: dict[tuple[int, int], tuple[TaskState | None, OutputIndex]] = {}
    for position, link in enumerate(links):
        indexes = sorted({n for _, _, writers, _ in files for of, n in writers if of == position})
        for n, (state, found) in zip(indexes, load_results(link, indexes) if indexes else (), strict=True):
            index = OutputIndex()
            results[position, n] = state, index
            index.add(0, found)
    present = []
    skipped = 0
    for path, values, writers, _ in files:
        ran = [(links[of], *results[of, n]) for of, n in writers if results[of, n][0] is not TaskState.SKIPPED]
        is_written = any(text not in link.optional_inputs or index.find(path) for link, _, index in ran)
        skipped += bool(writers) and not ran
        succeeded = [state is TaskState.SUCCEEDED for _, state, _ in ran]
        is_pattern = "*" in path and not values  # It matches whatever the tolerated failures have left.
        if not writers or (is_written and (any(succeeded) if is_pattern else all(succeeded))):
            present.append(values)
    return present, 0 < skipped == len(files)
