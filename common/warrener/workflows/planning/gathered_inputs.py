"""Decides which of its files an item gets, once it is known which upstream items have run and what they wrote."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from warrener.core.json_utils import Json, dump_json
from warrener.core.task_states import TaskState
from warrener.core.validation_messages import format_name
from warrener.workflows.planning.item_builder import ItemResult
from warrener.workflows.planning.item_paths import UNKNOWN, OutputIndex
from warrener.workflows.planning.map_items import (
    InputFile,
    ItemLink,
    MapItem,
    list_links,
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
    """

    gathered: dict[str, list[Mapping[str, Json]]]
    skip_reason: str = ""


def select_inputs(fields: Mapping[str, Json], item: MapItem, load_results: ResultLoader) -> SelectedInputs:
    """Decide which of its `files` an item gets, once the items that it needs have ended.

    A gather leaves out what was not written. So does a list that has another output of the same task, such as the first
    read of a single-end sample. The item is skipped if any other input was not written.

    Raises:
        TemplateError: If the task uses a gathered variable whose values differ between its inputs.
    """
    if missing := [name for name, value in item.variables.items() if value == UNKNOWN]:
        return SelectedInputs({}, f"there is no {missing[0]}, because the split has written no files")
    links = list_links(fields)
    gathered = dict[str, list[Mapping[str, Json]]]()
    absent = dict[str, str]()
    are_skipped: list[bool] = []
    for text, files in item.files.items():
        present, is_skipped = _list_written(text, files, links, load_results)
        if not files or files[0][1]:
            gathered[text] = present
            are_skipped.append(is_skipped)
        elif is_skipped:
            return SelectedInputs({}, f"the task that writes {format_name(files[0][0])} was skipped")
        elif not present:
            gathered[text] = []
            absent[text] = files[0][0]
    if are_skipped and all(are_skipped) and "files" in fields:
        return SelectedInputs({}, "all items that it gathers were skipped")
    for text, path in absent.items():
        siblings = {
            one for link in links if text in link.optional_inputs for one in (*link.inputs, *link.followed_inputs)
        }
        if not any(text in group and siblings & {*group} - absent.keys() for group in fields.get("lists", ())):
            return SelectedInputs({}, f"the optional output {format_name(path)} was not written")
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
    return SelectedInputs(gathered)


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
        if not writers or (is_written and all(state is TaskState.SUCCEEDED for _, state, _ in ran)):
            present.append(values)
    return present, 0 < skipped == len(files)
