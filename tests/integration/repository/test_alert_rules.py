"""The Prometheus configuration, and promtool's tests of the alert rules."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import NamedTuple

import pytest
import yaml

from generators.metrics import list_metrics
from tests.support.metrics import MONITORING, run_promtool

RULES = {rule["alert"]: rule for rule in yaml.safe_load((MONITORING / "alerts.yml").read_text())["groups"][0]["rules"]}
_A, _B = 'instance="a"', 'instance="b"'
_READY, _AVAILABLE = 'warrener_tasks{queue="job",state="ready"', 'warrener_workers{queue="job",state="available"'
_ATTEMPTS, _TICKS = 'warrener_attempts_finished_total{queue="job",', "warrener_scheduler_tick_duration_seconds_bucket"
_REQUESTS, _SENDS = "warrener_gateway_requests_total", 'warrener_notification_sends_total{channel="email",'


class Case(NamedTuple):
    """Series with one value for each minute, and the labels of the alert after 30 minutes, or None if it is silent."""

    alert: str
    name: str
    series: dict[str, str]
    labels: dict[str, str] | None


CASES = [
    Case("WarrenerServiceDown", "down", {f"up{{{_A}}}": "1x20 0x9", f"up{{{_B}}}": "1x30"}, {"instance": "a"}),
    Case("WarrenerServiceDown", "restarting", {f"up{{{_A}}}": "1x29 0"}, None),
    Case("WarrenerNoScheduler", "only standbys", {"up{}": "1x30", "warrener_scheduler_shards{}": "64x20 0x9"}, {}),
    Case("WarrenerNoScheduler", "all gone", {"up{}": "1x10 stale", "warrener_scheduler_shards{}": "64x10 stale"}, {}),
    Case(
        "WarrenerNoScheduler",
        "failover",
        {
            "up{}": "1x30",
            f"warrener_scheduler_shards{{{_A}}}": "64x26 stale",
            f"warrener_scheduler_shards{{{_B}}}": "0x27 64x2",
        },
        None,
    ),
    Case(
        "WarrenerShardsWithoutLeader",
        "half",
        {"warrener_shards{}": "64x30", "warrener_scheduler_shards{}": "32x30"},
        {},
    ),
    Case(
        "WarrenerShardsWithoutLeader",
        "shared",
        {
            "warrener_shards{}": "64x30",
            f"warrener_scheduler_shards{{{_A}}}": "32x30",
            f"warrener_scheduler_shards{{{_B}}}": "32x30",
        },
        None,
    ),
    Case(
        "WarrenerDependencyDown",
        "one alert for two services",
        {f'warrener_dependency_up{{dependency="store",{instance}}}': "1x20 0x9" for instance in (_A, _B)},
        {"dependency": "store"},
    ),
    Case("WarrenerDependencyDown", "reconnecting", {'warrener_dependency_up{dependency="store"}': "1x29 0"}, None),
    Case(
        "WarrenerSchedulerSlow",
        "a fifth is slow",
        {
            f'{_TICKS}{{le="1.0"}}': "0+80x30",
            f'{_TICKS}{{le="10.0"}}': "0+100x30",
            f'{_TICKS}{{le="+Inf"}}': "0+100x30",
        },
        {},
    ),
    Case(
        "WarrenerSchedulerSlow",
        "few are slow",
        {
            f'{_TICKS}{{le="1.0"}}': "0+99x30",
            f'{_TICKS}{{le="10.0"}}': "0+100x30",
            f'{_TICKS}{{le="+Inf"}}': "0+100x30",
        },
        None,
    ),
    Case(
        "WarrenerQueueWithoutWorkers",
        "keeps firing through a failover",
        {f"{_READY},{_A}}}": "5x25 stale", f"{_READY},{_B}}}": "_x27 5x3", f"{_AVAILABLE}}}": "0x30"},
        {"queue": "job"},
    ),
    Case("WarrenerQueueWithoutWorkers", "busy", {f"{_READY}}}": "5x30", f"{_AVAILABLE}}}": "1x30"}, None),
    Case("WarrenerQueueWithoutWorkers", "scaled to zero", {f"{_READY}}}": "0x30", f"{_AVAILABLE}}}": "0x30"}, None),
    Case(
        "WarrenerTasksWaitingTooLong",
        "over an hour",
        {'warrener_oldest_ready_task_age_seconds{queue="job"}': "3000+60x30"},
        {"queue": "job"},
    ),
    Case(
        "WarrenerTasksWaitingTooLong",
        "not yet",
        {'warrener_oldest_ready_task_age_seconds{queue="job"}': "0+60x30"},
        None,
    ),
    Case(
        "WarrenerManyAttemptsFailing",
        "half",
        {f'{_ATTEMPTS}outcome="{outcome}"}}': "0+5x30" for outcome in ("lost", "succeeded")},
        {"queue": "job"},
    ),
    Case(
        "WarrenerManyAttemptsFailing",
        "small share",
        {f'{_ATTEMPTS}outcome="failed"}}': "0+5x30", f'{_ATTEMPTS}outcome="succeeded"}}': "0+100x30"},
        None,
    ),
    Case("WarrenerManyAttemptsFailing", "single failure", {f'{_ATTEMPTS}outcome="failed"}}': "0x20 1x9"}, None),
    Case("WarrenerDeadLetters", "stored", {"warrener_dead_letters{}": "0x10 2x19"}, {}),
    Case("WarrenerDeadLetters", "replayed", {"warrener_dead_letters{}": "2x25 0x4"}, None),
    Case(
        "WarrenerGatewayErrors",
        "unavailable",
        {f'{_REQUESTS}{{status="503"}}': "0+10x30", f'{_REQUESTS}{{status="200"}}': "0+90x30"},
        {},
    ),
    Case(
        "WarrenerGatewayErrors",
        "mistakes of clients",
        {f'{_REQUESTS}{{status="404"}}': "0+90x30", f'{_REQUESTS}{{status="500"}}': "0+1x30"},
        None,
    ),
    Case(
        "WarrenerNotificationsFailing",
        "mail server down",
        {f'{_SENDS}result="retry"}}': "0+1x30", f'{_SENDS}result="sent"}}': "3x30"},
        {"channel": "email"},
    ),
    Case(
        "WarrenerNotificationsFailing",
        "sent after retries",
        {f'{_SENDS}result="retry"}}': "0+1x20 20x9", f'{_SENDS}result="sent"}}': "3x20 4x9"},
        None,
    ),
    Case(
        "WarrenerAutoscalerFailing",
        "error",
        {'warrener_autoscaler_group_error{group="p"}': "0x10 1x19"},
        {"group": "p"},
    ),
    Case("WarrenerAutoscalerFailing", "recovered", {'warrener_autoscaler_group_error{group="p"}': "1x25 0x4"}, None),
]


def build_promtool_test(case: Case) -> dict[str, object]:
    labels = {"alertname": case.alert, "alertstate": "firing", "job": "warrener", **RULES[case.alert]["labels"]}
    selector = ",".join(f'{name}="{value}"' for name, value in (labels | (case.labels or {})).items())
    expected = [] if case.labels is None else [{"labels": f"ALERTS{{{selector}}}", "value": 1}]
    return {
        "name": f"{case.alert}: {case.name}",
        "interval": "1m",
        "input_series": [
            {"series": series.replace("{", '{job="warrener",'), "values": values}
            for series, values in case.series.items()
        ],
        "promql_expr_test": [
            {
                "expr": f'ALERTS{{alertname="{case.alert}",alertstate="firing"}}',
                "eval_time": "30m",
                "exp_samples": expected,
            }
        ],
    }


@pytest.mark.slow
@pytest.mark.prometheus
def test_rules_fire_exactly_when_they_should(tmp_path: Path) -> None:
    tests = {"rule_files": [str(MONITORING / "alerts.yml")], "tests": [*map(build_promtool_test, CASES)]}
    (tmp_path / "tests.yml").write_text(json.dumps(tests))
    run_promtool("test", "rules", tmp_path / "tests.yml")


@pytest.mark.prometheus
def test_configuration_and_rules_are_valid() -> None:
    run_promtool("check", "config", MONITORING / "prometheus.yml")


def test_every_rule_is_tested_firing_and_silent() -> None:
    assert {(case.alert, case.labels is None) for case in CASES} == {
        (alert, is_silent) for alert in RULES for is_silent in (False, True)
    }


def test_rules_and_dashboard_use_only_existing_metrics_and_labels() -> None:
    metrics = {metric.name: metric for group in list_metrics().values() for metric in group}
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    for query in (*queries, *(rule["expr"] for rule in RULES.values())):
        used = [metrics[name.removesuffix("_bucket")] for name in re.findall(r"warrener_\w+", query)]
        grouped = {label for labels in re.findall(r"by \((.*?)\)", query) for label in labels.split(", ")}
        matched = set(re.findall(r'(\w+)[=!]~?=?"', query))
        assert grouped | matched <= {"job", "instance", "le", *(label for item in used for label in item.labels)}, query
