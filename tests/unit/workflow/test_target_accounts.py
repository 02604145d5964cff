"""Targets whose owners have accounts of their own: each job goes to the worker of its owner's account."""

from __future__ import annotations

import pytest

from warrener.config.settings import Settings
from warrener.core.errors import InvalidWorkflow
from warrener.core.task_queues import lane_in, target_of
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.plan import RunFacts
from warrener.workflow.targets_config import NOTHING, fitted, read_described
from warrener_services.cli.doctor.targets.checks import judge_accounts

HPC = {"account": "per owner", "trust_owners": True, "accounts": {"ada": "ada42", "bob@example.org": "chem"}}
DESCRIBED = read_described({"targets": {"hpc": HPC, "plain": {}}})


def lane_of(owner, target, described=DESCRIBED, **fields):
    definition = Definition.parse(
        {"workflow": "w", "tasks": {"t": {"job": {"argv": ["x"], "target": target}, **fields}}}
    )
    return fitted(definition.plan({}, run=RunFacts("0123456789abcdef", owner)), described).tasks[0].lane


def test_a_job_stands_in_the_lane_of_its_owners_account_and_still_belongs_to_its_target():
    lanes = [lane_of("ada", "hpc"), lane_of("bob@example.org", "hpc", limits=["licence"]), lane_of("eve", "plain")]
    assert lanes == ["job.hpc--ada42", "licence@job.hpc--chem", "job.plain"]
    assert [target_of(lane_in(lane)) for lane in lanes] == ["hpc", "hpc", "plain"]


def test_an_owner_without_an_account_is_refused():
    with pytest.raises(InvalidWorkflow, match="the owner 'ada42' has no account on hpc"):
        lane_of("ada42", "hpc")


@pytest.mark.parametrize("described", [DESCRIBED, NOTHING])
def test_no_job_can_name_an_account(described):
    with pytest.raises(InvalidWorkflow, match="is no name of a target"):
        lane_of("eve", "hpc--ada42", described)


@pytest.mark.parametrize(("targets", "says"), [
    ({"hpc": HPC | {"trust_owners": False}}, "add `trust_owners: true`"),
    ({"hpc": HPC | {"account": "service"}}, "need `account: per owner`"),
    ({"hpc": HPC | {"accounts": {}}}, "needs the account of each owner"),
    ({"hpc": HPC | {"accounts": {"ada": "a.#"}}}, "is no name of an account"),
    ({"here": HPC}, "needs a name of its own"),
    ({"hpc": HPC, "hpc--ada42": {}}, "is no name of a target"),
])  # fmt: skip
def test_a_file_that_would_mix_accounts_up_is_refused(targets, says):
    with pytest.raises(InvalidWorkflow, match=says):
        read_described({"targets": targets})


@pytest.mark.parametrize(
    ("target", "account", "faults"), [("hpc", "chem", 0), ("hpc", "", 1), ("plain", "", 0), ("plain", "chem", 1)]
)
def test_the_doctor_warns_of_claimed_owners_and_of_a_worker_without_jobs(target, account, faults):
    found = [finding.health for finding in judge_accounts(DESCRIBED, Settings(target=target, account=account))]
    assert (found.count("warning"), found.count("fault")) == (1, faults)
