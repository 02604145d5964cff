"""The names that a release has documented, or has written into pickles, can still be imported."""

from __future__ import annotations

from pkgutil import resolve_name

import pytest

DOCUMENTED = """
    warrener.config.settings:Settings warrener.core.doctor_findings:fault warrener.core.errors:TaskFailedError
    warrener.external.base:ExternalJobAdapter warrener.files.base:JobHost warrener.files.base:Storage
    warrener.files.local_access:LocalAccess warrener.files.transfers.base:Transfer
    warrener.fs.safe_io:open_resolved_file warrener.fs.threads:run_in_thread warrener.messages.sensors:SensorResult
    warrener.packaging.uploads:Upload warrener.scheduling.placement.greedy_placement:FreeCapacity
    warrener.scheduling.placement.strategies:PlacementStrategy warrener.sdk.exceptions warrener.targets.base:Target
    warrener.targets.environments.base:EnvironmentBuilder warrener.targets.local:LocalTarget
    warrener.targets.provider:TargetProvider warrener.worker.executor:ExecutorProvider
    warrener_plugins.workflow_testing:Files warrener_services.cli.command_groups:command
    warrener_services.cli.formatting.terminal:print_result warrener_services.cli.options:open_client
    warrener_services.gateway.permissions:VIEW_OBJECT warrener_services.gateway.queries.runs:find_run
    warrener_services.gateway.routes.dependencies:GatewayDep
"""
PICKLED = """
    warrener.sdk.code_references:_create_function warrener.sdk.code_references:_fill_function
    warrener.sdk.conversion:find_object warrener.sdk.decorators:_bind warrener.sdk.decorators:WorkflowFunction
    warrener.sdk.encoding:SerializationError warrener.sdk.executor_calls:ExecutorCall
    warrener.sdk.executor_calls:restore_proxy warrener.sdk.futures:CancelledError warrener.sdk.options:Dataset
    warrener.sdk.options:File warrener.sdk.pickling:_restore_code warrener.sdk.pickling:create_exception
    warrener.sdk.progress:progress warrener.sdk.storage:MissingValueError warrener.sdk.variables:read
"""


@pytest.mark.parametrize("name", [*DOCUMENTED.split(), *PICKLED.split()])
def test_name_of_version_0_3_resolves(name: str) -> None:
    assert resolve_name(name) is not None
