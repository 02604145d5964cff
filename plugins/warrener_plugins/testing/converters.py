"""The conformance suite for format converters."""

from __future__ import annotations

import json

import pytest

from warrener.core.json_utils import Json
from warrener.external.base import CONVERTERS, FormatConverter
from warrener.workflows.planning.definition import WorkflowDefinition

_OUTPUT = "tasks['writer'].output"


class FormatConverterTestSuite:
    """Tests that a converter builds a usable task. Override the fixture `name`."""

    @pytest.fixture
    def name(self) -> str:
        """Return the name of the converter's entry point."""
        raise NotImplementedError

    @pytest.fixture
    def converter(self, name: str) -> FormatConverter:
        return CONVERTERS.load_instance(name)

    def test_task_is_repeatable_and_reads_given_output(self, converter: FormatConverter) -> None:
        """Check that the converter always builds the same task, and that the task reads the output that it is given.

        A client, a gateway and a scheduler may each build the task, and must agree on the workflow's digest.
        """
        task = converter.task(_OUTPUT)
        assert task == converter.task(_OUTPUT)
        assert _OUTPUT in json.dumps(dict(task))
        assert "needs" not in task

    def test_task_is_inserted_once_between_incompatible_jobs(self, converter: FormatConverter) -> None:
        tasks: dict[str, Json] = {
            "writer": {"external": {"name": "first", "writes": converter.reads}},
            "reader": {"external": {"name": "second", "reads": converter.writes}, "needs": ["writer"]},
        }
        workflow = WorkflowDefinition.parse({"workflow": "conversion", "tasks": tasks})
        assert workflow.task_names == ("writer", f"writer-as-{converter.writes}", "reader")
        assert WorkflowDefinition.parse(workflow.definition).digest == workflow.digest
