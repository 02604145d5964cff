"""Reads the dependencies and run times of a recorded execution in WfFormat 1.5 (https://wfcommons.org/format)."""

from __future__ import annotations

import json
from dataclasses import dataclass
from graphlib import CycleError, TopologicalSorter
from typing import Any

SCHEMA_VERSION = "1.5"


@dataclass(frozen=True, slots=True)
class RecordedExecution:
    """The tasks of an execution, numbered in the order of the document.

    Attributes:
        needs: The numbers of each task's dependencies, which have no cycles.
        durations_s: The run time of each task.
    """

    needs: list[list[int]]
    durations_s: list[float]


def parse_execution(text: str) -> RecordedExecution:
    """Parse a WfFormat document. Its commands and files are ignored.

    Raises:
        ValueError: If the text is not a complete execution in WfFormat 1.5.
    """
    document = json.loads(text)
    if not isinstance(document, dict) or document.get("schemaVersion") != SCHEMA_VERSION:
        raise ValueError(f"it is not a document in WfFormat {SCHEMA_VERSION}")
    try:
        execution = _read_workflow(document["workflow"])
        TopologicalSorter(dict(enumerate(execution.needs))).prepare()
    except KeyError as error:
        raise ValueError(f"the field, task or run time {error} is missing") from error
    except CycleError as error:
        raise ValueError("the dependencies have a cycle") from error
    return execution


def _read_workflow(workflow: dict[str, Any]) -> RecordedExecution:
    tasks = workflow["specification"]["tasks"]
    numbers = {task["id"]: number for number, task in enumerate(tasks)}
    # Either end of a dependency may declare it.
    needs = [{numbers[parent] for parent in task.get("parents", ())} for task in tasks]
    for number, task in enumerate(tasks):
        for child in task.get("children", ()):
            needs[numbers[child]].add(number)
    durations_s = {task["id"]: float(task["runtimeInSeconds"]) for task in workflow["execution"]["tasks"]}
    return RecordedExecution([sorted(parents) for parents in needs], [durations_s[task["id"]] for task in tasks])
