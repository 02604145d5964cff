"""The module that pytest loads through the entry point `pytest11`."""

from __future__ import annotations

import warnings

import pytest

from warrener_plugins.workflow_testing.models import RunWorkflow


@pytest.fixture
def run_workflow(tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config) -> RunWorkflow:
    """Run a Warrener workflow in this process, as in `run_workflow(etl, params={…}, stubs={"load": None})`."""
    with warnings.catch_warnings():
        # FastAPI imports a deprecated module of OpenTelemetry, which would fail the tests of a project with `-W error`.
        warnings.filterwarnings("ignore", "The opentelemetry", DeprecationWarning)
        from warrener_plugins.workflow_testing.runner import WorkflowTestRunner

    return WorkflowTestRunner(tmp_path_factory, pytestconfig.rootpath, pytestconfig.invocation_params.dir)
