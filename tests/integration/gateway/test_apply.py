"""Applying a file is atomic and idempotent, and a dry run reports what applying does."""

from __future__ import annotations

import re
from random import Random
from typing import Any

import pytest
import yaml

from tests.support.doc_examples import ROOT
from warrener.api.kinds import KINDS, list_kinds
from warrener.client.async_client import AsyncClient
from warrener.core.errors import ConflictError, InvalidRequestError, InvalidWorkflowError, NotFoundError

DEFINITIONS: dict[str, list[Any]] = {
    "user": [{}, {"admin": True}],
    "project": [{"groups": {"/lab/staff": "viewer"}}, {"quotas": {"storage": "5TB"}}, {"max_priority": 9}],
    "pool": [{"projects": "all"}, {"projects": []}, {"projects": ["default"], "require_containers": True}],
    "source": [{"map": {"signal": "a"}}, {"map": {"signal": "b"}, "expire": "1d"}],
    "subscription": [{}, {"topics": "runs"}],
    "target": [{}, {"max": {"cpus": 8}}],
    "application": [{"local": {"argv": ["a"]}}, {"local": {"argv": ["b"]}}],
    "limit": [0, {"rate": "100/1m"}],
    "policy": [{"shares": {"by": "owner"}}, {"quotas": {"ada": {"max_running": 2}}}],
    "setting": ["10d", {"value": "20d"}],
}
NAMES = {"policy": [""], "setting": ["run_retention", "archive_retention"]}


@pytest.fixture(autouse=True)
def _skip_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener_services.gateway.kinds.base.PROPAGATION_DELAY_S", 0)


async def read_everything(client: AsyncClient) -> list[Any]:
    lists = [await client.list_users(), await client.list_projects(), await client.list_pools()]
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


async def test_documented_file_is_applied_and_audited_by_project(client: AsyncClient) -> None:
    text = (ROOT / "docs/operating/running.md").read_text().partition("```yaml")[2].partition("```")[0]
    await client.apply(yaml.safe_load(text))
    details = {event.project: event.format_detail() for event in await client.list_audit_events()}
    found = {project: ("limit/gpu" in detail, "subscription/portal" in detail) for project, detail in details.items()}
    assert found == {"": (True, False), "default": (False, True)}


async def test_target_of_an_application_cannot_be_deleted(client: AsyncClient) -> None:
    await client.apply({"targets": {"hpc": {}}, "applications": {"sim": {"hpc": {"argv": ["sim"]}}}})
    with pytest.raises(ConflictError, match=r"applications\.sim"):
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
    await client.update_user("eve", is_disabled=True)

    projects = {"lab": {"members": {"bob": "viewer"}}, "open": {"keep_other_members": True}}
    applied = await client.apply({"users": {"eve": {}}, "projects": projects})

    events = await client.list_audit_events()
    assert any(one.project == "lab" and "- members.eve" in one.format_detail() for one in events)
    assert [text.split()[0] for text in applied.omitted] == ["user/ada", "project/old", "pool/old"]
    assert [(one.name, one.role) for one in await client.list_project_members("lab")] == [("bob", "viewer")]
    assert [len(await client.list_project_members(name)) for name in ("old", "open")] == [3, 3]
    users = [(one.name, one.default_project, one.is_disabled) for one in await client.list_users()]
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
