"""The pytest fixture `run_workflow`, with which users test their own workflows. See docs/how-to/testing.md.

pytest imports this package in every session, wherever Warrener is installed. It must therefore load only the standard
library until the fixture is used.
"""

from warrener_plugins.workflow_testing.models import Command, Files, RunResult, RunWorkflow, TaskResult

__all__ = ["Command", "Files", "RunResult", "RunWorkflow", "TaskResult"]
