"""Describes the runs that alerts concern, and finds the recipients that their workflows have named in `notify`.

This is done when an alert is processed rather than when it is raised, so that it costs the scheduler nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from shlex import quote

import structlog

from warrener.api.links import build_application_run_path, build_run_path, build_task_path
from warrener.files.manifest import LAUNCH_FILES_DIR
from warrener.formats.control_characters import strip_control_characters
from warrener.formats.json_utils import parse_json_object
from warrener.formats.redaction import redact_secrets
from warrener.model.alerts import (
    MAX_LINE_LENGTH,
    OWNER_ALERT_KINDS,
    TASK_FAILURE_KINDS,
    Alert,
    AlertKind,
    summarize_params,
    to_single_line,
    truncate_to_tail,
)
from warrener.model.ids import RunId
from warrener.model.run_states import INTERRUPTED, RunState
from warrener.workflows.spec.base import APPLICATION_FIELD
from warrener.workflows.spec.notify import OWNER, is_webhook
from warrener_services.alerts.grouping import IncidentChange, RunReport, UserNotice
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.alerts import AlertRow
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.events.recipients import find_addresses

log = structlog.get_logger(__name__)

_MAX_AFFECTED_RUNS = 20
_PLAIN_ENDINGS = (" has failed.", " was cancelled.")
_WORKER_KINDS = (AlertKind.MEMBER_FAILED, AlertKind.WORKER_LOST, AlertKind.TARGET_UNREACHABLE)
_DEADLINE_KINDS = (AlertKind.DEADLINE_MISSED, AlertKind.DEADLINE_AT_RISK)
_RUN_KINDS = (*_DEADLINE_KINDS, *TASK_FAILURE_KINDS, AlertKind.RUN_STUCK, AlertKind.WAIT_STUCK)
"""The kinds whose subject is `RUN` or `RUN/TASK`."""


def add_run_reports(
    tx: Transaction, changes: Sequence[IncidentChange], *, is_trusted: bool, ui_url: str
) -> tuple[list[IncidentChange], dict[Alert, list[str]]]:
    """Add a report to each change that concerns a run, and drop those that nobody should be told of.

    These are the end of an interrupted run, and the tasks that fail because of the input of an application's user.

    Args:
        tx: The transaction.
        changes: The incidents that started or ended.
        is_trusted: Whether workflows may send email to addresses that belong to no owner.
        ui_url: The base URL of the web UI, or an empty string for reports without links.

    Returns:
        The changes, and the email addresses and webhooks for their alerts.
    """
    ids = [_get_run_id(change.row.alert) for change in changes]
    runs = tx.runs.load({run for run in ids if run is not None})
    reports = {run.id: _describe_run(run, ui_url) for run in runs.values()}
    owners = tx.email_addresses.get_by_owners({run.owner for run in runs.values()})
    reported = list[IncidentChange]()
    recipients = dict[Alert, list[str]]()
    for change, run_id in zip(changes, ids, strict=True):
        alert = change.row.alert
        run = None if run_id is None else runs.get(run_id)
        if run is None:
            is_outage = alert.kind in _WORKER_KINDS and not change.resolved
            reported.append(replace(change, report=_find_affected(tx, alert, ui_url)) if is_outage else change)
            continue
        if alert.kind in OWNER_ALERT_KINDS and _was_interrupted(tx, run, change.row):
            continue
        if run.is_application and alert.kind == AlertKind.TASK_FAILED and _may_be_input_mistake(tx, run):
            continue
        alert = replace(alert, project=run.project)  # The run decides whose secrets its recipients refer to.
        alert = _add_failure_count(tx, run, replace(change.row, alert=alert))
        row = replace(change.row, alert=alert)
        report = _add_task(tx, reports[run.id], run, alert, ui_url)
        if run.is_application and alert.kind in OWNER_ALERT_KINDS and run.owner in owners:
            report = replace(report, user_notice=_build_user_notice(tx, run, alert, owners[run.owner], ui_url))
        reported.append(replace(change, row=row, report=report))
        if alert.kind in OWNER_ALERT_KINDS or (alert.kind in _DEADLINE_KINDS and run.notify_late):
            recipients[alert] = _list_recipients(tx, run, alert, is_trusted=is_trusted)
        elif alert.kind in TASK_FAILURE_KINDS and run.owner in owners and not run.is_application:
            recipients[alert] = [owners[run.owner]]
    return reported, recipients


def _add_failure_count(tx: Transaction, run: RunRow, row: AlertRow) -> Alert:
    """Add to the alert about a run's end how many tasks have failed, counted as on the run's page."""
    alert = row.alert
    if alert.kind not in OWNER_ALERT_KINDS or not run.failed or not alert.text.endswith(_PLAIN_ENDINGS):
        return alert
    counts = tx.monitoring.count_progress([run])[run.id]
    if not counts.failed:  # Only the workflow function has.
        return alert
    text = f"{alert.text.removesuffix('.')}; {counts.failed:,} of {counts.total:,} tasks failed."
    tx.alerts.set_text(row.id, text)
    return replace(alert, text=text)


def build_unreachable_owner_alerts(tx: Transaction, unsent: Iterable[Alert]) -> list[Alert]:
    """Return one alert for each owner without an address who has a failed task among these unsent alerts."""
    owners = {alert.owner for alert in unsent if alert.owner and alert.kind in TASK_FAILURE_KINDS}
    owners -= tx.email_addresses.get_by_owners(owners).keys() if owners else set()
    return [
        Alert(
            AlertKind.OWNER_UNREACHABLE,
            owner,
            f"Tasks of {owner} have failed, and nobody was notified. Further failures are listed among the alerts.",
            cause=f"{owner} has no email address, and no alert route has this owner. An administrator can set one, "
            "and single sign-on does so if the identity provider sends a verified address.",
            suggested_command=f"warrener admin emails set ADDRESS --owner {quote(owner)}",
        )
        for owner in sorted(owners)
    ]


def _find_affected(tx: Transaction, alert: Alert, ui_url: str) -> RunReport:
    found = tx.workers.list_affected_runs(alert.subject)
    affected = [
        RunReport(run, f"{project}/{workflow}", None, url=ui_url and ui_url + build_run_path(run))
        for run, project, workflow in found[:_MAX_AFFECTED_RUNS]
    ]
    return RunReport("", "", None, affected=affected, affected_count=len(found))


def _get_run_id(alert: Alert) -> RunId | None:
    if alert.kind in OWNER_ALERT_KINDS:
        return RunId(alert.subject.rpartition(" ")[2])
    return RunId(alert.subject.partition("/")[0]) if alert.kind in _RUN_KINDS else None


def _was_interrupted(tx: Transaction, run: RunRow, ended: AlertRow) -> bool:
    """Return whether a run ended because its user interrupted `warrener run`, possibly after a task had failed."""
    reasons = [
        entry.reason
        for entry in tx.commands.list_audit_entries(run.id)
        if entry.action == "cancel" and not entry.problem and entry.at <= ended.at
    ]
    return reasons[-1:] == [INTERRUPTED]


def _may_be_input_mistake(tx: Transaction, run: RunRow) -> bool:
    failure = tx.monitoring.find_failure(run.id)
    return failure is not None and failure.may_be_input_mistake


def _build_user_notice(tx: Transaction, run: RunRow, alert: Alert, address: str, ui_url: str) -> UserNotice:
    definition = parse_json_object(tx.runs.get_definition(run.digest) or "{}")
    title = to_single_line(definition.get(APPLICATION_FIELD, {}).get("title", run.workflow), MAX_LINE_LENGTH)
    url = _build_results_url(run, ui_url)
    if alert.kind == AlertKind.RUN_FAILED:
        return UserNotice(address, title, RunState.FAILED, "\n".join(tx.monitoring.describe_failures(run.id)), url)
    state = RunState.CANCELLED if run.state == RunState.CANCELLED else RunState.SUCCEEDED
    return UserNotice(address, title, state, "", url)


def _build_results_url(run: RunRow, ui_url: str) -> str:
    if run.results_url:
        return run.results_url.replace("{run}", run.id)
    return ui_url and ui_url + build_application_run_path(run.id)


def _list_recipients(tx: Transaction, run: RunRow, alert: Alert, *, is_trusted: bool) -> list[str]:
    recipients = run.recipients
    if run.is_application and alert.kind in OWNER_ALERT_KINDS:
        recipients = [OWNER, *(recipients if run.notifies_end else ())]
    addresses = find_addresses(tx, recipients, run.owner, is_trusted=is_trusted)
    if unconfirmed := [recipient for recipient, address in addresses.items() if address is None]:
        log.warning("not notifying recipients without a confirmed address", run=run.id, recipients=unconfirmed)
    return [*filter(None, addresses.values()), *filter(is_webhook, recipients)]


def _describe_run(run: RunRow, ui_url: str) -> RunReport:
    return RunReport(
        run.id,
        run.workflow,
        run.logical_time.isoformat() if run.logical_time else None,
        params=summarize_params(parse_json_object(run.params.replace(f"{LAUNCH_FILES_DIR}/", ""))),
        url=ui_url and ui_url + build_run_path(run.id),
    )


def _add_task(tx: Transaction, report: RunReport, run: RunRow, alert: Alert, ui_url: str) -> RunReport:
    """Add the task that an alert is about, or that made its run fail, to the report on the run."""
    if alert.kind not in OWNER_ALERT_KINDS:
        task = alert.subject.partition("/")[2]
        if ui_url and task and not task.endswith("…"):  # A very long name was cut off.
            report = replace(report, url=ui_url + build_task_path(run.id, task))
        return replace(report, failed_task=task) if alert.kind in TASK_FAILURE_KINDS else report
    has_failed = alert.kind == AlertKind.RUN_FAILED
    if not has_failed or (failure := tx.monitoring.find_failure(run.id)) is None:
        return report
    failure = replace(failure, message=redact_secrets(strip_control_characters(failure.message)))
    return replace(
        report,
        failed_task=to_single_line(failure.task, MAX_LINE_LENGTH),
        error=failure.error,
        excerpt=truncate_to_tail(failure.message.strip().partition("\n")[2]),
        url=ui_url + build_task_path(run.id, failure.task) if ui_url and failure.task else report.url,
    )
