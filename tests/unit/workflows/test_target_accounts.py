"""Tests for targets with per-owner accounts, where each job goes to the worker of its owner's account."""

from __future__ import annotations

import pytest

from warrener.config.settings import Settings
from warrener.core.errors import InvalidWorkflowError
from warrener.model.task_queues import get_queue_target
from warrener.scheduling.limits import LimitUse
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.targets_config import EMPTY_TARGETS_CONFIG, parse_targets_config
from warrener_services.cli.doctor.targets import evaluate_accounts
from warrener_services.control_plane.configuration.target_plans import apply_targets

HPC = {"account": "per owner", "accounts": {"ada": "ada42", "bob@example.org": "chem"}}
TARGETS_CONFIG = parse_targets_config({"targets": {"hpc": HPC, "plain": {}}})


def get_key(owner, target, config=TARGETS_CONFIG, **fields):
    definition = WorkflowDefinition.parse(
        {"workflow": "w", "tasks": {"t": {"argv": ["x"], "target": target, **fields}}}
    )
    return (
        apply_targets(definition.plan({}, run=RunAttributes("0123456789abcdef", owner)), config).tasks[0].scheduling_key
    )


def test_job_goes_to_task_queue_of_owners_account_on_its_target():
    keys = [
        get_key("ada", "hpc"),
        get_key("bob@example.org", "hpc", limits=["licence"]),
        get_key("eve", "plain"),
    ]
    assert keys == [
        SchedulingKey("job.hpc--ada42"),
        SchedulingKey("job.hpc--chem", (LimitUse("licence", 1),)),
        SchedulingKey("job.plain"),
    ]
    assert [get_queue_target(key.task_queue) for key in keys] == ["hpc", "hpc", "plain"]


def test_owner_without_account_is_rejected():
    with pytest.raises(InvalidWorkflowError, match="the owner 'ada42' has no account on hpc"):
        get_key("ada42", "hpc")


@pytest.mark.parametrize("config", [TARGETS_CONFIG, EMPTY_TARGETS_CONFIG])
def test_job_cannot_select_account_through_target_name(config):
    with pytest.raises(InvalidWorkflowError, match="is not a valid target name"):
        get_key("eve", "hpc--ada42", config)


@pytest.mark.parametrize(("targets", "description"), [
    ({"hpc": HPC | {"account": "service"}}, "requires `account: per owner`"),
    ({"hpc": HPC | {"accounts": {}}}, "needs the account of each owner"),
    ({"hpc": HPC | {"accounts": {"ada": "a.#"}}}, "is not a valid account name"),
    ({"local": HPC}, "needs its own name"),
    ({"hpc": HPC, "hpc--ada42": {}}, "is not a valid target name"),
])  # fmt: skip
def test_invalid_account_configuration_is_rejected(targets, description):
    with pytest.raises(InvalidWorkflowError, match=description):
        parse_targets_config({"targets": targets})


@pytest.mark.parametrize(
    ("target", "account", "faults"), [("hpc", "chem", 0), ("hpc", "", 1), ("plain", "", 0), ("plain", "chem", 1)]
)
def test_doctor_reports_mismatched_account(target, account, faults):
    found = [
        finding.status for finding in evaluate_accounts(TARGETS_CONFIG, Settings(target_name=target, account=account))
    ]
    assert (found.count("warning"), found.count("fault")) == (0, faults)
