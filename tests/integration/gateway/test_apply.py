"""Applying a file is atomic and idempotent, a dry run reports what applying does, and pruning forgets earlier files."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from typing import Any

import pytest
import yaml

from tests.support.doc_examples import ROOT
from tests.support.gateway import make_settings, run_gateway
from warrener.api.kinds import KINDS, list_kinds
from warrener.client.async_client import AsyncClient
from warrener.core.errors import ConflictError, InvalidRequestError, InvalidWorkflowError, NotFoundError
from warrener_services.control_plane.db.base import Store

DEFINITIONS: dict[str, list[Any]] = {
    "user": [{}, {"admin": True}],
    "project": [{"groups": {"/lab/staff": "viewer"}}, {"quotas": {"storage": "5TB"}}, {"max_priority": 9}],
    "pool": [{"projects": "all"}, {"projects": []}, {"projects": ["default"], "require_containers": True}],
    "source": [{"map": {"signal": "a"}}, {"map": {"signal": "b"}, "expire": "1d"}],
    "subscription": [{}, {"topics": "runs"}],
    "target": [{}, {"max": {"cpus": 8}}],
    "program": [{"local": {"argv": ["a"]}}, {"local": {"argv": ["b"]}}],
    "limit": [0, {"rate": "100/1m"}],
    "policy": [{"shares": {"by": "owner"}}, {"quotas": {"ada": {"max_running": 2}}}],
    "setting": ["10d", {"value": "20d"}],
}
SERVER = {"url": "https://example.org"}
NAMES = {"policy": [""], "setting": ["run_retention", "dead_letter_retention"]}


@pytest.fixture(autouse=True)
def _skip_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener_services.gateway.kinds.base.PROPAGATION_DELAY_S", 0)


async def read_everything(client: AsyncClient) -> list[Any]:
    lists = [await client.get("users"), await client.get("projects"), await client.get("pools")]
    return lists + [await client.get(kind.plural) for kind in list_kinds("apply") if "get" in kind.operations]


@pytest.mark.slow
async def test_sequence_of_files_behaves_like_updates_of_a_dictionary(client: AsyncClient) -> None:
    rng, stored = Random(1), dict[str, Any](policy={})
    for _ in range(10):
        file, expected = {}, {}
        # A secret is never "unchanged", because that answer would confirm a guess of its value.
        for kind in rng.sample([kind for kind in list_kinds("apply") if kind.name != "secret"], 5):
            name, definition = rng.choice(NAMES.get(kind.name, ["a", "b"])), rng.choice(DEFINITIONS[kind.name])
            file[kind.plural], key = {name: definition} if name else definition, f"{kind.name}/{name}".rstrip("/")
            expected[key] = "created" if key not in stored else "unchanged" if stored[key] == definition else "changed"
            stored[key] = definition

        before = await read_everything(client)
        with pytest.raises(InvalidWorkflowError):
            await client.apply(file | {KINDS[rng.choice([*DEFINITIONS])].plural: {"x": {"unknown": 1}}})
        predicted = await client.apply(file, dry_run=True)
        assert await read_everything(client) == before

        assert (await client.apply(file)).changes == predicted.changes
        assert {change.object: change.outcome for change in predicted.changes} == expected
        after = await read_everything(client)
        assert {change.outcome for change in (await client.apply(file)).changes} == {"unchanged"}
        assert await read_everything(client) == after

    for key in sorted(key for key in stored if not key.startswith(("policy", "user", "project", "pool"))):
        await client.get(key)
        await client.delete(key)
        with pytest.raises(NotFoundError):
            await client.get(key)


def generate_installation_file(rng: Random) -> dict[str, Any]:
    """Return a file in which any section but `server`, and any object, may be missing."""
    file: dict[str, Any] = {"server": SERVER, "projects": {}}
    for kind, definitions in DEFINITIONS.items():
        names = NAMES.get(kind, ["a", "default"])
        section = {name: rng.choice(definitions) for name in names if rng.random() < 0.6}
        if section:
            file[KINDS[kind].plural] = section[""] if kind == "policy" else section
    for name, project in file["projects"].items():
        file["projects"][name] = project | {"members": {rng.choice(["bob", "eve"]): "viewer"}}
    if rng.random() < 0.5:
        file["allow_any_options"] = True
    return file


async def read_objects(client: AsyncClient) -> dict[str, Any]:
    """Return the state by `KIND/NAME`, without history, and without a user's own choice of a default project."""
    targets = (await client.get("targets")).file
    found = {"targets": targets, "policy": (await client.get("policy")).file}
    views = {kind: await client.get(f"{kind}s") for kind in ("limit", "setting", "source", "subscription")}
    views |= {"user": await client.get("users"), "pool": await client.get("pools")}
    views["project"] = await client.get("projects")
    for kind, items in views.items():
        for item in items:
            fields = item.model_dump(exclude={"at", "created_at", "version", "offset", "default_project"})
            found[f"{kind}/{item.name}"] = fields
    for project in views["project"]:
        found[f"members/{project.name}"] = await client.list_project_members(project.name)
    return found


@pytest.mark.slow
async def test_state_after_an_installation_file_is_independent_of_earlier_files(
    client: AsyncClient, tmp_path: Path
) -> None:
    rng = Random(1)
    for number in range(15):
        await client.apply(generate_installation_file(rng), prune=number % 3 > 0)  # Commands do not prune.
        file = generate_installation_file(rng)
        async with run_gateway(make_settings(tmp_path / f"new{number}")) as new_client:
            await new_client.apply(file, prune=True)
            expected = await read_objects(new_client)

        before = await read_objects(client)
        predicted = await client.apply(file, prune=True, dry_run=True)
        assert await read_objects(client) == before
        applied = await client.apply(file, prune=True)
        found = await read_objects(client)

        assert applied.changes == predicted.changes
        deleted = {change.object for change in applied.changes if change.outcome == "deleted"}
        assert before.keys() - found.keys() <= deleted | {"limit/quota:ada"}  # That limit is part of the policy.
        noted = {text.split()[0] for text in applied.omitted}
        differing = {key for key in found | expected if found.get(key) != expected.get(key)}
        without_rights = {key for key in differing if key.startswith("user/") and not found[key]["is_admin"]}
        assert {key.replace("members/", "project/") for key in differing - without_rights} <= noted
        assert {key.partition("/")[0] for key in noted} <= {"user", "project", "pool", "source", "subscription"}
        assert differing.isdisjoint({"project/default", "pool/default"})


async def test_partial_file_replaces_only_its_own_sections(client: AsyncClient) -> None:
    await client.apply({"limits": {"a": 1, "b": 2}, "settings": {"log": "debug"}, "targets": {"hpc": {}}})
    applied = await client.apply({"limits": {"b": 2}, "settings": None}, prune=True)
    assert [(change.object, change.outcome, change.differences[:1]) for change in applied.changes] == [
        ("limit/b", "unchanged", []),
        ("limit/a", "deleted", ["- maximum: 1"]),
        ("setting/log", "deleted", ['- value: "debug"']),
    ]
    assert (await client.get("targets")).file == {"targets": {"hpc": {}}}


@pytest.mark.parametrize("section", ["projects", "users", "pools", "targets", "policy"])
async def test_no_section_but_server_deletes_those_of_other_kinds(client: AsyncClient, section: str) -> None:
    programs = {"sim": {"local": {"argv": ["sim"]}}}
    await client.apply({"limits": {"a": 1}, "settings": {"run_retention": "forever"}, "programs": programs})
    assert (await client.apply({section: {}}, prune=True)).changes == []
    assert (await client.get("targets")).file == {"programs": programs}


@pytest.mark.parametrize(
    ("section", "before", "after", "is_loss"),
    [
        ("settings", {"run_retention": "forever"}, {"run_retention": "90d"}, True),
        ("settings", {"log_retention": "2d"}, {"log_retention": "36h"}, True),
        ("settings", {"run_retention": "30d"}, {"run_retention": "90d"}, False),
        ("settings", {"log": "debug"}, {"log": "info"}, False),
        ("limits", {"a": 5}, {"a": 1}, False),
        ("limits", {"a": 5}, {}, True),
        ("projects", {"lab": {"members": {"bob": "viewer"}}}, {"lab": {}}, True),
        ("projects", {"lab": {}}, {"lab": {"members": {"bob": "viewer"}}}, False),
        ("targets", {"hpc": {"options": {"qos": ["a", "b"]}}}, {"hpc": {"options": {"qos": ["a"]}}}, True),
    ],
)
async def test_deleting_or_shortening_is_a_loss(
    client: AsyncClient, section: str, before: Any, after: Any, *, is_loss: bool
) -> None:
    assert not any(change.is_loss for change in (await client.apply({section: before})).changes)
    planned = await client.apply({section: after}, prune=True, dry_run=True)
    assert any(change.is_loss for change in planned.changes) is is_loss


async def test_first_retention_is_a_loss_once_there_are_runs(client: AsyncClient) -> None:
    await client.submit({"workflow": "w", "tasks": {"a": {"argv": ["true"]}}})
    (change,) = (await client.apply({"settings": {"run_retention": "90d"}}, dry_run=True)).changes
    assert (change.is_loss, change.differences) == (True, ["what is older than 90d is deleted"])


async def test_limit_that_the_policy_uses_cannot_leave_the_installation_file(client: AsyncClient) -> None:
    file = {"server": SERVER, "policy": {"classes": {"training": {"limits": ["gpu"]}}}}
    await client.apply(file | {"limits": {"gpu": 1}}, prune=True)
    with pytest.raises(InvalidWorkflowError, match=r"policy\.classes\.training\.limits"):
        await client.apply(file, prune=True)


async def test_default_targets_of_a_personal_server_return_with_an_empty_file(
    client: AsyncClient, store: Store
) -> None:
    await store.transact(lambda tx: tx.targets.set_default({"allow_any_options": True}, datetime.now(UTC)))
    await client.apply({"targets": {"hpc": {}}}, prune=True)
    await client.apply({"targets": {}}, prune=True)
    assert (await client.get("targets")).file == {"allow_any_options": True}


async def test_documented_file_is_applied_and_audited_by_project(client: AsyncClient) -> None:
    text = (ROOT / "docs/operating/running.md").read_text().partition("```yaml")[2].partition("```")[0]
    await client.apply(yaml.safe_load(text))
    details = {event.project: event.format_detail() for event in await client.get("audit-events")}
    found = {project: ("limit/gpu" in detail, "subscription/portal" in detail) for project, detail in details.items()}
    assert found == {"": (True, False), "default": (False, True)}


async def test_target_of_an_program_cannot_be_deleted(client: AsyncClient) -> None:
    await client.apply({"targets": {"hpc": {}}, "programs": {"sim": {"hpc": {"argv": ["sim"]}}}})
    with pytest.raises(ConflictError, match=r"programs\.sim"):
        await client.delete("target/hpc")


async def test_pause_for_one_project_is_not_widened_to_all(client: AsyncClient) -> None:
    with pytest.raises(InvalidRequestError):
        await client.pause("workflow/nightly", project="lab")
    assert await client.get("suspensions") == []


@pytest.mark.slow
async def test_file_replaces_members_and_reports_what_it_omits(client: AsyncClient) -> None:
    lab = {"members": {"bob": "maintainer", "eve": "submitter"}, "groups": {"bob": "viewer"}}
    first = {"users": {"ada": {"admin": True}}, "pools": {"old": {"projects": ["old"]}}}
    await client.apply(first | {"projects": {"lab": lab, "old": lab, "open": lab}})
    await client.request("update", "user/eve", is_disabled=True)

    projects = {"lab": {"members": {"bob": "viewer"}}, "open": {"keep_other_members": True}}
    applied = await client.apply({"users": {"eve": {}}, "projects": projects}, prune=True)

    events = await client.get("audit-events")
    assert any(one.project == "lab" and "- members.eve" in one.format_detail() for one in events)
    assert [text.split()[0] for text in applied.omitted] == ["user/ada", "project/old", "pool/old"]
    assert [(one.name, one.role) for one in await client.list_project_members("lab")] == [("bob", "viewer")]
    assert [len(await client.list_project_members(name)) for name in ("old", "open")] == [3, 3]
    users = [(one.name, one.default_project, one.is_disabled) for one in await client.get("users")]
    assert users == [("ada", None, False), ("bob", "lab", False), ("eve", "lab", True)]


async def test_misspelled_project_of_a_pool_is_rejected(client: AsyncClient) -> None:
    with pytest.raises(InvalidWorkflowError, match=r"pools\.lab\.projects\[0\]: .*genomics"):
        await client.apply({"projects": {"genomics": {}}, "pools": {"lab": {"projects": ["genomcs"]}}})


async def test_server_section_is_validated_and_changes_nothing(client: AsyncClient) -> None:
    assert (await client.apply({"server": {"url": "https://example.org"}})).changes == []
    with pytest.raises(InvalidWorkflowError, match=r"server\.url"):
        await client.apply({"server": {"url": "example.org"}})


async def test_documented_installation_files_are_valid(client: AsyncClient) -> None:
    pages = "".join(page.read_text() for page in ROOT.glob("docs/operating/*.md"))
    examples = re.findall(r"```yaml\n((?:server|users|pools):.*?)```", pages, re.DOTALL)
    assert examples
    for text in examples:
        await client.apply(yaml.safe_load(text), dry_run=True)
