"""Tests that import, deploy and run Oozie coordinators and bundles. The clock starts at 2026-03-01 12:00."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import make_job_worker
from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener.fs.confined_reader import ConfinedFileReader
from warrener.workflows.templates.compiler import compile_expression
from warrener.workflows.templates.filters import TemplateCostBudget, TemplateError, TemplateOutputBudget
from warrener_plugins.importers.base import ImportResult
from warrener_plugins.importers.oozie.coordinator import import_application

APACHE = Path(__file__).parents[1] / "importers/oozie/apache"
GIVEN = {
    "start": "2026-03-01T13:00Z", "end": "2027-01-01T00:00Z", "nameNode": "file://", "user.name": "ada",
    "examplesRoot": "x", "queueName": "q", "resourceManager": "r", "shouldEnd": "30", "root": "s3:",
}  # fmt: skip
WORKFLOW = """<workflow-app name="c"><start to="a"/><action name="a"><shell><exec>echo</exec>
<argument>${got}</argument></shell><ok to="end"/><error to="k"/></action><kill name="k"/><end name="end"/>
</workflow-app>"""
COORDINATOR = """<coordinator-app name="c" frequency="${every}" start="${start}" end="${end}" timezone="${zone}">
<datasets><dataset name="d" frequency="${coord:days(1)}" initial-instance="2026-02-25T00:00Z" timezone="UTC">
<uri-template>${root}${MONTH}${DAY}</uri-template></dataset></datasets>
%s
<action><workflow><app-path>/apps/w</app-path><configuration><property><name>got</name><value>${value}</value>
</property></configuration></workflow></action></coordinator-app>"""


def import_coordinator(directory: Path, parts: str = "", **given: str) -> ImportResult:
    (directory / "w").mkdir()
    (directory / "w/workflow.xml").write_text(WORKFLOW)
    (directory / "c.xml").write_text(COORDINATOR % parts)
    return import_application(
        "c.xml", ConfinedFileReader(directory), given=GIVEN | {"every": "60", "zone": "UTC", "value": "x"} | given
    )


def inputs(**events: str) -> str:
    def instances(calls: str) -> str:
        tags = ["start-instance", "end-instance"] if ".." in calls else ["instance"]
        return "".join(f"<{tag}>${{coord:{one}}}</{tag}>" for tag, one in zip(tags, calls.split(".."), strict=True))

    every = "".join(
        f'<data-in name="{name}" dataset="d">{instances(event)}</data-in>' for name, event in events.items()
    )
    return f"<input-events>{every}</input-events>"


def deploy_and_advance(events_harness: EventsHarness, made: ImportResult) -> None:
    events_harness.add_workers(make_job_worker("j", slots=9))
    events_harness.client.deploy(made.definition)
    events_harness.advance_and_settle(hours=1)


def announce_days(events_harness: EventsHarness, *days: str) -> list[str]:
    """Announce the given days, finish the tasks that awaited them, and return the arguments of the started actions."""
    for day in days:
        events_harness.client.announce(f"d/2026-{day[:2]}-{day[2:]}T00:00Z")
    events_harness.settle()
    while any(attempt.body["argv"] == ["true"] for attempt in events_harness.list_in_flight()):
        events_harness.finish_attempts()
    return [attempt.body["argv"][-1] for attempt in events_harness.list_in_flight()]


@pytest.mark.parametrize(
    "file", ["aggregator/coordinator", "aggregator/coordinator-with-offset", "sla/coordinator", "bundle/bundle"]
)
def test_apache_examples_wait_for_three_done_flags_and_announce_output(
    events_harness: EventsHarness, file: str
) -> None:
    made = import_application(f"{file}.xml", ConfinedFileReader(APACHE), given=GIVEN)
    assert made.definition["tasks"]["action"].get("deadline") == ("30m" if "sla" in file else None)
    deploy_and_advance(events_harness, made)
    assert not events_harness.list_in_flight()
    assert sorted(
        f"{result.location}/{result.done_marker}" for result in events_harness.answer_sensor_checks("present")
    ) == [f"file:///user/ada/x/input-data/rawLogs/2026/03/01/{time}/_SUCCESS" for time in ("12/20", "12/40", "13/00")]
    announce_days(events_harness)
    events_harness.finish_attempts()
    assert (
        events_harness.client.get_dataset("aggregated-logs/2026-03-01T13:00Z")
        .newest[0]
        .uri.endswith("Logs/2026/03/01/13")
    )


def test_duplicate_input_name_is_rejected() -> None:
    with pytest.raises(InvalidWorkflowError, match=r"xml:\d+: duplicate <data-in> 'input'"):
        import_application("tests/coord-dataset-endOfMonths.xml", ConfinedFileReader(APACHE), given={})


@pytest.mark.parametrize(
    ("calls", "days"),
    [
        ("current(-1)..current(0)", "0301 0228"), ("current(-9)..current(-3)", "0226 0225"),
        ("offset(-14, 'HOUR')", "0228"), ("offset(-2, 'DAY')..offset(0, 'DAY')", "0301 0228"),
        ("endOfMonths(-1)..current(1)", "0302 0301"), ("absolute('2026-02-27T00:00Z')..current(-1)", "0228 0227"),
        ("latest(0)", "0226"), ("latest(-1)..latest(0)", "0228 0225"), ("future(0, 5)..future(1, 5)", "0302 0304"),
    ],
)  # fmt: skip
def test_action_waits_for_its_dataset_instances_and_receives_them(
    events_harness: EventsHarness, tmp_path: Path, calls: str, days: str
) -> None:
    deploy_and_advance(events_harness, import_coordinator(tmp_path, inputs(a=calls), value="${coord:dataIn('a')}"))
    assert announce_days(events_harness, *days.split()[1:]) == []
    assert announce_days(events_harness, days[:4]) == [",".join(f"s3:{day}" for day in days.split())]


@pytest.mark.parametrize("root", ["s3:", "/data/"])
def test_instances_before_initial_instance_are_not_awaited(
    events_harness: EventsHarness, tmp_path: Path, root: str
) -> None:
    value = "${coord:formatTime(coord:dateOffset(coord:nominalTime(), -1, 'DAY'), \"yyyyMMdd'T'HH\")}"
    deploy_and_advance(events_harness, import_coordinator(tmp_path, inputs(a="current(-20)"), value=value, root=root))
    assert announce_days(events_harness) == ["20260228T13"]


@pytest.mark.parametrize("minutes", [0, 2])
@pytest.mark.parametrize("state", ["succeeded", "failed"])
def test_one_input_satisfies_or_logic(events_harness: EventsHarness, tmp_path: Path, state: str, minutes: int) -> None:
    logic = '<input-logic><or><data-in dataset="a" min="2"/><data-in dataset="b"/></or></input-logic>'
    controls = "<controls><timeout>1</timeout></controls>"
    deploy_and_advance(
        events_harness,
        import_coordinator(tmp_path, controls + inputs(a="current(-2)..current(0)", b="current(5)") + logic),
    )
    assert (announce_days(events_harness, "0227"), announce_days(events_harness, "0301")) == ([], ["x"])
    for _ in range(3 * minutes):
        events_harness.advance_and_settle(seconds=20)
    for _ in range(3):
        events_harness.finish_attempts(**({"cause": "exit", "exit_code": 1} if state == "failed" else {"exit_code": 0}))
    assert events_harness.list_runs_of("c")[0].state == state


@pytest.mark.parametrize(
    ("every", "fields"),
    [
        ("${coord:hours(2)}", {"every": "120m"}), ("${coord:days(1)}", {"cron": "0 14 * * *", "zone": "Europe/Berlin"}),
        ("${coord:days(7)}", {"cron": "0 14 * * 0"}), ("${coord:months(6)}", {"cron": "0 14 1 3,9 *"}),
        ("${coord:endOfMonths(12)}", {"cron": "0 0 1 4 *", "from": "2026-03-31T22:00:00Z"}),
        ("0/10 1 ? * 2-6", {"cron": "0-59/10 1 * * 1-5"}), ("0 1 5 * 1#2", {"cron": "0 1 5 * 0#2", "days": "either"}),
    ],
)  # fmt: skip
def test_frequency_is_converted_to_schedule(tmp_path: Path, every: str, fields: Any) -> None:
    assert (
        import_coordinator(tmp_path, every=every, zone="Europe/Berlin").definition["schedule"].items() >= fields.items()
    )


@pytest.mark.parametrize(
    ("parts", "description"),
    [
        ("<input-logic><combine/></input-logic>", "<combine>"), (inputs(a="current(n)"), "-D n=VALUE"),
        (inputs(a="current(coord:tzOffset())"), "() is not supported"),
        ("<datasets><include>/etc/d.xml</include></datasets>", "in the import directory"),
    ],
)  # fmt: skip
def test_unsupported_line_is_reported_and_action_fails(tmp_path: Path, parts: str, description: str) -> None:
    made = import_coordinator(tmp_path, parts)
    assert [str(item.line) for item in made.report if item.status == "unsupported"] == ["c.xml:4"]
    assert description in made.definition["tasks"]["action"]["job"]["shell"]


def test_dataset_can_have_same_uri_for_all_instances(events_harness: EventsHarness, tmp_path: Path) -> None:
    import_coordinator(tmp_path)
    (tmp_path / "c.xml").write_text(COORDINATOR.replace("${MONTH}${DAY}", "all") % inputs(a="current(0)"))
    given = GIVEN | {"every": "60", "zone": "UTC", "value": "${coord:dataIn('a')}"}
    deploy_and_advance(events_harness, import_application("c.xml", ConfinedFileReader(tmp_path), given=given))
    assert announce_days(events_harness, "0301") == ["s3:all"]


def test_concurrency_control_limits_runs(events_harness: EventsHarness, tmp_path: Path) -> None:
    deploy_and_advance(
        events_harness,
        import_coordinator(tmp_path, "<controls><concurrency>2</concurrency></controls>" + inputs(a="current(0)")),
    )
    events_harness.advance_and_settle(hours=4)
    assert len(events_harness.list_runs_of("c")) == 2
    announce_days(events_harness, "0301")
    events_harness.finish_attempts()
    events_harness.advance_and_settle()
    assert [occurrence.state for occurrence in events_harness.list_occurrences("default/c")] == ["started"] * 4 + [
        "waiting"
    ]


@pytest.mark.parametrize(
    ("execution", "throttle", "states"),
    [
        ("FIFO", 1, "started started waiting"), ("LIFO", 2, "started waiting started waiting"),
        ("LIFO", -1, "started waiting waiting waiting started"),
        ("LAST_ONLY", 2, "started skipped skipped skipped started"),
    ],
)  # fmt: skip
def test_execution_and_throttle_controls_determine_queue(
    events_harness: EventsHarness, tmp_path: Path, execution: str, throttle: int, states: str
) -> None:
    controls = f"<controls><execution>{execution}</execution><throttle>{throttle}</throttle></controls>"
    deploy_and_advance(events_harness, import_coordinator(tmp_path, controls))
    events_harness.advance_and_settle(hours=4)
    events_harness.finish_attempts()
    events_harness.advance_and_settle()
    assert [occurrence.state for occurrence in events_harness.list_occurrences("default/c")] == states.split()


def test_bundle_is_paused_and_resumed_as_unit(events_harness: EventsHarness, tmp_path: Path) -> None:
    events_harness.client.deploy(import_coordinator(tmp_path).definition)
    member = f"""<coordinator name="%s" enabled="%s"><app-path>/{tmp_path.name}/c.xml</app-path><configuration>
    <property><name>value</name><value>%s</value></property></configuration></coordinator>"""
    members = "".join(member % (name, name != "off", name) for name in ("a", "b", "off"))
    (tmp_path / "b.xml").write_text(f'<bundle-app name="all">{members}</bundle-app>')
    for item in import_application(
        "b.xml", ConfinedFileReader(tmp_path), given=GIVEN | {"every": "60", "zone": "UTC"}
    ).bundle:
        events_harness.client.deploy(item)
    assert [item.workflow for item in events_harness.client.pause_schedules("all")] == ["all-a", "all-b"]
    events_harness.add_workers(make_job_worker("j", slots=9))
    events_harness.advance_and_settle(hours=1)
    assert announce_days(events_harness) == ["x"]
    events_harness.client.resume_schedules("all")
    events_harness.advance_and_settle()
    assert sorted(announce_days(events_harness)) == ["a", "b", "x"]
    with pytest.raises(InvalidRequestError, match="no schedule has the label"):
        events_harness.client.pause_schedules("al")


def test_shifting_by_days_keeps_wall_time_but_by_hours_does_not() -> None:
    def moved(how: str) -> Any:
        return compile_expression(f"'2026-03-29T10:00Z' | {how}").render({}, TemplateOutputBudget(TemplateCostBudget()))

    assert moved("shift(-1, 'days', 'Europe/Berlin')") == "2026-03-28T12:00:00+01:00"
    assert moved("shift(-24, 'hours', 'Europe/Berlin')") == "2026-03-28T11:00:00+01:00"
    assert moved("shift(-1, 'months') | date") == "2026-02-28"
    many = "back_to('2000-01-01', {'every': 1, 'unit': 'minutes', 'anchor': '2000-01-01'})"
    for wrong in ("shift(99999999999, 'days')", "shift(1, 'day')", "shift('1', 'days')", "step(0, {})", many):
        with pytest.raises(TemplateError, match="the filter"):
            moved(wrong)


def test_sentinel_maximum_values_become_no_limit(events_harness: EventsHarness, tmp_path: Path) -> None:
    controls = "".join(f"<{name}>2147483647</{name}>" for name in ("timeout", "concurrency", "throttle"))
    made = import_coordinator(
        tmp_path, f"<controls>{controls}</controls>" + inputs(a="current(0)"), end="2999-01-01T00:00Z"
    )
    assert "until" not in made.definition["schedule"]
    assert made.definition["schedule"]["overlap"] == "allow"
    deploy_and_advance(events_harness, made)
    assert announce_days(events_harness, "0301") == ["x"]


def test_hour_24_is_end_of_day(tmp_path: Path) -> None:
    assert (
        import_coordinator(tmp_path, end="2026-12-31T24:00Z").definition["schedule"]["until"] == "2027-01-01T00:00:00Z"
    )


@pytest.mark.parametrize(
    ("call", "zone", "time", "expected"),
    [
        ("daysInMonth(0)", "UTC", "2028-02-01T00:00Z", "29"),
        ("daysInMonth(-1)", "UTC", "2027-03-31T23:00Z", "28"),
        ("daysInMonth(1)", "UTC", "2027-12-31T00:00Z", "31"),
        ("daysInMonth(0)", "Europe/Berlin", "2027-03-31T22:00Z", "30"),
        ("daysInMonth(0)", "America/Los_Angeles", "2027-03-01T00:00Z", "28"),
        ("hoursInDay(0)", "Europe/Berlin", "2027-03-28T12:00Z", "23"),
        ("hoursInDay(1)", "Europe/Berlin", "2027-10-30T12:00Z", "25"),
        ("hoursInDay(0)", "Asia/Kolkata", "2027-10-30T12:00Z", "24"),
    ],
)
def test_month_and_day_lengths_follow_time_zone(tmp_path: Path, call: str, zone: str, time: str, expected: str) -> None:
    template = import_coordinator(tmp_path, value=f"${{coord:{call}}}", zone=zone).definition["tasks"]["action"][
        "params"
    ]["got"]
    assert (
        compile_expression(template[2:-2]).render(
            {"run": {"logical_time": time}}, TemplateOutputBudget(TemplateCostBudget())
        )
        == expected
    )


@pytest.mark.parametrize(
    "end",
    [
        "current(coord:daysInMonth(0) - 1)",
        "user() == 'x' ? coord:current(0) : coord:current((coord:daysInMonth(0) * 24 - 24) / 24)",
    ],
)
def test_coordinator_waits_for_every_day_of_its_month(events_harness: EventsHarness, tmp_path: Path, end: str) -> None:
    deploy_and_advance(
        events_harness, import_coordinator(tmp_path, inputs(a=f"current(0)..{end}"), value="${coord:dataIn('a')}")
    )
    days = [f"03{day:02}" for day in range(1, 32)]
    assert announce_days(events_harness, *days[:-1]) == []
    assert announce_days(events_harness, days[-1]) == [",".join(f"s3:{day}" for day in reversed(days))]
