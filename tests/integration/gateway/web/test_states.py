"""A page, `warrener why` and the API say the same about an object, and count what belongs to another project."""

from __future__ import annotations

from collections import Counter
from datetime import timedelta
from random import Random

import pytest

from tests.support.sampling import SEED, case_count
from tests.support.shared_installation import VIEWERS, SharedInstallation, get_texts

NIGHTLY = {"schedule": "30 2 * * *"}
TRIGGERED = {"on": {"datasets": ["sales"]}}


@pytest.fixture
def site() -> SharedInstallation:
    return SharedInstallation()


def read_status(site: SharedInstallation, user: str, path: str) -> list[str]:
    return get_texts(site.fetch(user, path), ".page-title .state, .status-reason")


def test_workflow_of_a_removed_member_says_why_the_scheduler_skips_it(site: SharedInstallation) -> None:
    site.deploy_as("sam", "north", "nightly", **NIGHTLY)
    site.send("DELETE", "/projects/north/members/user/sam")
    site.advance_and_settle(hours=14, minutes=30)
    (skipped,) = site.list_occurrences("north/nightly")
    page = site.fetch("ada", "/workflows/nightly")
    assert get_texts(page, ".page-title .state, .status-reason") == [
        "Cannot run",
        f"No schedule or event starts a run, because {skipped.detail}.".replace("`", ""),
    ]
    assert set(get_texts(page, "#next-times .muted")) == {"will be skipped"}
    assert get_texts(site.fetch("ada", "/workflows"), "#workflow-nightly :is(.state-cell, .time-cell)") == [
        "Cannot run",
        "–",
    ]
    assert "cannot run" in site.run_command("ada", "workflows", "list")


def test_removal_question_names_what_would_stop(site: SharedInstallation) -> None:
    site.transact(lambda tx: tx.users.update("ada", oidc_groups='["staff"]'))
    site.send("PUT", "/projects/north/members/group/staff", role="submitter")
    site.deploy_as("sam", "north", "nightly", **NIGHTLY)
    site.deploy_as("sam", "north", "on-sales", **TRIGGERED)
    site.deploy_as("sam", "north", "by-hand")
    site.deploy_as("ada", "north", "weekly", **NIGHTLY)

    def ask(member: str) -> str:
        return str(site.fetch("root", "/members?project=north").select(f"#member-{member} form")[0]["data-confirm"])

    assert ask("user-sam") == (
        "Remove the user sam from north? This stops the schedule of nightly, the trigger of on-sales. "
        "To keep them running, first deploy with another owner."
    )
    assert [ask(member).partition("?")[2] for member in ("user-ada", "group-staff")] == ["", ""]
    site.send("PUT", "/projects/north/members/user/vic", role="maintainer")
    site.send("DELETE", "/projects/north/members/user/ada")
    assert "This stops the schedule of weekly." in ask("group-staff")


def test_pattern_shows_the_limits_that_it_defines_and_their_tasks(site: SharedInstallation) -> None:
    site.send("PUT", "/limits/writer:*", maximum=1)
    site.send("PUT", "/limits/writer:own", maximum=1)
    site.submit_calls("north", 3, limits=["writer:a7"])
    site.submit_calls("north", 1, limits=["writer:own"])
    page = site.fetch("vic", "/limits/writer:*")
    assert get_texts(page, "#members :is(.state-cell, .name)") == ["Full", "writer:a7"]
    assert [len(page.select(f"#{part} li")) for part in ("holders", "waiters")] == [1, 2]
    assert "writer:a7: 1 of 1 in use, 2 waiting" in site.run_command("vic", "admin", "get", "limit/writer:*")


def test_tasks_of_another_project_are_counted(site: SharedInstallation) -> None:
    site.send("PUT", "/limits/disk", maximum=1)
    site.submit_calls("hidden-lab", 3, limits=["disk"])
    limit = site.fetch("vic", "/limits/disk")
    assert get_texts(limit, ".placeholder-note") == [
        "Held by 1 task of another project.",
        "Needed by 2 tasks of other projects.",
    ]
    assert get_texts(site.fetch("vic", "/queues/call.demo"), ".stat")[:2] == [
        "Ready 2 including 2 tasks of other projects",
        "In flight 1 including 1 task of another project",
    ]
    assert get_texts(site.fetch("vic", "/workers/w1"), "#slots .card") == ["It is running 1 task of another project."]
    assert "Held by 1 task of another project." in site.run_command("vic", "admin", "get", "limit/disk")


@pytest.mark.parametrize(
    ("is_drained", "label", "cause"),
    [
        (False, "Waiting", "All 2 slots of call.demo are busy"),
        (True, "No worker", "No worker is up for queue call.demo"),
    ],
)
def test_queue_has_its_main_causes_with_their_counts(
    site: SharedInstallation, is_drained: bool, label: str, cause: str
) -> None:
    site.send("PUT", "/limits/api", rate="1/1h")
    site.submit_calls("north", 3, limits=["api"])
    site.submit_calls("north", 27)
    for _ in range(is_drained):
        site.send("POST", "/hosts/node/pause")
    site.catch_up()
    causes = [f"26 tasks: {cause}", "2 tasks: Held back by a rate limit"]
    status = read_status(site, "vic", "/queues/call.demo")
    assert [status[0], *status[-2:]] == [label, *(f"{text}." for text in causes)]
    for path in ("/", "/queues"):
        assert [text.partition(" ·")[0] for text in get_texts(site.fetch("vic", path), ".wait-count")] == causes
    assert read_status(site, "vic", "/limits/api")[0] == "Rate used up"
    site.send("POST", "/limits/api/pause")
    assert read_status(site, "vic", "/limits/api")[0] == "Paused"


@pytest.mark.parametrize(
    ("paused", "label"),
    [
        ("triggers/train", "Trigger paused"),
        ("workflows/train", "Workflow paused"),
        ("schedules/train", "Paused"),
        ("owners/sam", "Owner paused"),
        ("projects/north", "Project paused"),
    ],
)
def test_workflow_shows_each_kind_of_pause(site: SharedInstallation, paused: str, label: str) -> None:
    site.deploy_as("sam", "north", "train", **NIGHTLY, **TRIGGERED)
    site.send("POST", f"/{paused}/pause?project=north", reason="<b>see</b> https://ada:hunter2@example.org")
    page = site.fetch("vic", "/workflows/train")
    assert get_texts(page, ".page-title .state") == [label]
    assert not page.select(".status-reason b")
    assert "hunter2" not in page.text


def test_workflows_of_all_projects_are_listed_by_project(
    site: SharedInstallation, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.deploy_as("sam", "north", "train", **NIGHTLY)
    runs = [site.submit_calls(project, 1) for project in ("default", "hidden-lab", "north")]
    rows = site.fetch("root", "/workflows").select("#workflow-rows tr")
    assert [get_texts(row, "td")[:3] for row in rows] == [
        ["default", "train", "Not deployed"],
        ["hidden-lab", "train", "Not deployed"],
        ["north", "train", "Scheduled"],
    ]
    for row, run in zip(rows, runs, strict=True):
        page = site.fetch("root", str(row.select("[data-row-link]")[0]["href"]))
        assert [other for other in runs if other in str(row) + str(page)] == [run]
    monkeypatch.setattr("warrener_services.gateway.web.pages.workflows._PAGE_SIZE", 2)
    (link,) = site.fetch("root", "/workflows").select("[rel=next]")
    assert get_texts(site.fetch("root", str(link["href"])), "#workflow-rows td:first-child") == ["north"]


def test_pause_dialog_names_the_workflows_that_depend_on_the_schedule(site: SharedInstallation) -> None:
    site.deploy_as("sam", "north", "load", **NIGHTLY, produces=[{"dataset": "sales"}])
    site.deploy_as("sam", "north", "report", **TRIGGERED)
    assert get_texts(site.fetch("ada", "/workflows/load"), "#dependents")[0].endswith("may stop too: report.")


def test_killed_worker_is_silent_as_soon_as_it_has_an_alert(site: SharedInstallation) -> None:
    killed = site.workers.pop("w2")
    for _ in range(22):
        site.catch_up(seconds=1)
    assert [alert.subject for alert in site.alerts] == ["w2"]
    assert get_texts(site.fetch("vic", "/workers"), ".stat")[0] == "Workers up 1 1 silent"
    assert "w2 is silent" in get_texts(site.fetch("vic", "/"), "#problems")[0]
    site.add_workers(killed)
    site.catch_up()
    assert get_texts(site.fetch("vic", "/workers"), ".stat")[0] == "Workers up 2 all of them"


def test_resuming_a_worker_says_that_its_host_is_still_drained(site: SharedInstallation) -> None:
    assert "also drains w2, and any worker" in get_texts(site.fetch("root", "/workers/w1"), "#drain")[0]
    site.send("POST", "/workers/w1/pause")
    assert (
        "No other worker of its pool is up for call.demo" in get_texts(site.fetch("root", "/workers/w2"), "#drain")[0]
    )
    site.send("POST", "/hosts/node/pause")
    (form,) = site.fetch("root", "/workers/w1").select("#resume-worker-w1")
    assert form["data-success"] == (
        "The drain of the worker has ended. w1 still gets no tasks, because the host must be resumed too."
    )
    assert site.send("POST", "/workers/w1/resume")["warning"] == "still paused: host/node"


def test_resume_can_be_repeated_but_never_ends_a_later_drain(site: SharedInstallation) -> None:
    site.send("POST", "/workers/w1/pause")
    (seen,) = site.fetch("root", "/workers/w1").select("[name=at]")

    def resume() -> int:
        return site.request("root", "POST", "/api/v1/workers/w1/resume", json={"at": seen["value"]}).status_code

    assert [resume(), resume()] == [200, 200]
    site.now += timedelta(seconds=1)
    site.send("POST", "/workers/w1/pause")
    assert resume() == 409
    assert len(site.send("GET", "/suspensions")) == 1


def test_drain_from_a_page_does_not_replace_a_planned_one(site: SharedInstallation) -> None:
    begins_at = (site.now + timedelta(days=1)).isoformat()
    site.request("root", "POST", "/api/v1/hosts/node/pause", json={"begins_at": begins_at})

    def drain(path: str) -> int:
        return site.request("root", "POST", f"/api/v1/{path}/pause", json={"only_new": True}).status_code

    assert [drain("hosts/node"), drain("workers/w1"), drain("workers/w1")] == [409, 200, 200]
    assert [bool(one.get("begins_at")) for one in site.send("GET", "/suspensions")] == [True, False]


def test_idle_local_server_is_ready_and_its_schedules_are_inactive(
    site: SharedInstallation, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.deploy_as("sam", "north", "nightly", **NIGHTLY)
    site.now += timedelta(minutes=5)
    monkeypatch.setattr("warrener_services.gateway.context.GatewayContext.has_scheduler", False)
    assert get_texts(site.fetch("root", "/"), ".page-title .state, #problems .notice") == ["Ready"]
    assert all(service["is_healthy"] for service in site.send("GET", "/overview")["services"])
    assert read_status(site, "root", "/workflows/nightly?project=north")[0] == "Schedule inactive"


PAUSABLE = {
    "workflows/train": "The workflow train is paused",
    "schedules/train": "The schedule was paused",
    "triggers/train": "The trigger is paused",
    "owners/sam": "The owner sam is paused",
    "projects/north": "The project north is paused",
    "limits/disk": "The limit disk is paused",
    "workers/w1": "rained by root-w1",
    "hosts/node": "ts host was drained",
}
"""What the generated states may pause, with a part of the sentence that must then appear."""
OBJECTS = {
    "workflow/train": "/workflows/train?project=north",
    "limit/disk": "/limits/disk",
    "queue/call.demo": "/queues/call.demo",
    "worker/w1": "/workers/w1",
}


def generate_state(site: SharedInstallation, rng: Random) -> set[str]:
    """Create random tasks, pauses, drains and removals, and return the parts of sentences that must appear."""
    site.send("PUT", "/limits/disk", maximum=rng.randint(1, 3), rate=rng.choice([None, "1/1h"]))
    site.deploy_as("sam", "north", "train", **NIGHTLY, **TRIGGERED)
    for project in rng.sample(["north", "hidden-lab"] * 2, 4):
        site.submit_calls(project, rng.randint(1, 3), limits=rng.choice([[], ["disk"]]))
    paused = [name for name in PAUSABLE if rng.random() < 0.3]
    for name in paused:
        site.send("POST", f"/{name}/pause?project=north", by=f"root-{name.partition('/')[2]}")
    expected = {PAUSABLE[name] for name in paused}
    if rng.random() < 0.3:
        site.send("DELETE", "/projects/north/members/user/sam")
        expected.add("the owner sam may not submit runs")
    if rng.random() < 0.3:
        site.send("POST", "/projects/hidden-lab/pause")
    site.catch_up()
    return expected


def read_api_status(site: SharedInstallation, user: str, name: str) -> list[str]:
    if name.startswith("worker/"):
        worker = site.request(user, "GET", f"/api/v1{OBJECTS[name]}").json()
        return [worker["state"], *filter(None, [worker["note"]])]
    is_queue = name.startswith("queue/")
    found = site.request(user, "GET", "/api/v1/queues" if is_queue else f"/api/v1{OBJECTS[name]}").json()
    status = (found[0] if is_queue else found)["status"]
    return [status["label"], *status["reasons"]]


def count_task_causes(site: SharedInstallation, user: str) -> Counter[str]:
    """Count the causes that `warrener why RUN` gives for the ready tasks of all runs that a user can see."""
    with site.act_as(user):
        runs = [site.client.explain_run(run.id) for run in site.client.list_runs().runs]
    return Counter(task.summary for run in runs for task in run.tasks if task.state == "ready")


def normalize(texts: list[str]) -> list[str]:
    return [text.strip().replace("`", "").lower() for text in texts]


@pytest.mark.parametrize("case", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in range(1, case_count(30)))])
def test_page_why_and_api_agree_for_each_role(site: SharedInstallation, case: int) -> None:
    expected = generate_state(site, Random(f"{SEED}-{case}"))
    totals = set()
    for user in VIEWERS:
        shown = ""
        for name, path in OBJECTS.items():
            page = site.fetch(user, path)
            status = normalize(read_api_status(site, user, name))
            first, *lines = site.run_command(user, "why", name, "--project", "north").splitlines()
            why = normalize([first.removeprefix(f"{name}: "), *lines])
            assert normalize(get_texts(page, ".page-title .state, .status-reason, #note")) == status, (user, name)
            assert why[: len(status)] == status, (user, name)
            for count in why[len(status) :]:
                assert count.removeprefix("in flight: ").removesuffix(".") in page.text.lower(), (user, name)
            shown += page.text
            assert user == "root" or not any(text in f"{page} {lines}" for text in site.hidden_texts), (user, name)
        assert {text for text in PAUSABLE.values() if text in shown} == expected & {*PAUSABLE.values()}, user
        assert all(text in shown for text in expected), user
        (queue,) = site.request(user, "GET", "/api/v1/queues").json()
        limit = site.request(user, "GET", "/api/v1/limits/disk").json()
        causes = {cause["reason"]["summary"]: cause["count"] for cause in queue["causes"]}
        assert causes.items() <= count_task_causes(site, user).items(), user
        assert len(causes) == 5 or sum(causes.values()) + queue["other_ready"] == queue["ready"], user
        assert len(limit["held_by"]) + limit["other_holders"] == limit["used"], user
        assert len(limit["next"]) + limit["other_waiting"] == limit["waiting"], user
        totals.add((queue["ready"], queue["in_flight"], limit["used"], limit["waiting"], limit["status"]["label"]))
    assert len(totals) == 1
