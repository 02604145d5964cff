"""Render a notification as a text and HTML email, or as JSON for a webhook. This module does no I/O.

The text of each alert has already been sanitized and truncated (see `warrener.model.alerts`). This module also
escapes it for HTML.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from email.headerregistry import Address
from email.message import EmailMessage
from email.policy import SMTP
from email.utils import format_datetime
from html import escape
from typing import Any

from warrener.model.alerts import (
    MAX_EXCERPT_BYTES,
    OWNER_ALERT_KINDS,
    Severity,
    get_alert_kind_info,
    to_single_line,
    truncate_to_tail,
)
from warrener.model.run_states import RunState
from warrener_services.alerts.grouping import USER_GROUP_PREFIX, IncidentDigest, RunReport, UserNotice
from warrener_services.control_plane.db.rows.alerts import AlertRow, NotificationRow

_MAX_SUBJECT_CHARS = 150
_COLOURS = {
    Severity.CRITICAL: "#b00020",
    Severity.ERROR: "#c2410c",
    Severity.WARNING: "#a16207",
    Severity.INFO: "#1d4ed8",
}
_RESOLVED_COLOUR = "#15803d"
_REPORT_FIELDS = ("run", "workflow", "logical_time", "params", "failed_task", "error", "url")
_COMMAND_DETAILS = ("Investigate", "Acknowledge", "Open the page")
_LINK_DETAIL = "Page"
_USER_TEXTS = {
    RunState.SUCCEEDED: ("your results are ready", "has finished", "See the results"),
    RunState.FAILED: ("your run has failed", "has failed", "See the run"),
    RunState.CANCELLED: ("your run was cancelled", "was cancelled", "See the run"),
}
"""For the user of an application: the subject, the outcome of the run, and the label of the link."""
_CHAT_ESCAPES = str.maketrans({"<": "\u2039", "@": "\uff20", "`": "'"})
"""Replaces the characters with which a task could mention a whole channel, or leave a code span, by similar ones."""
_EMAIL_POLICY = SMTP.clone(max_line_length=76)


@dataclass(frozen=True, slots=True)
class NotificationWithAlerts:
    """A notification together with the alerts that it lists as started or resolved."""

    row: NotificationRow
    content: IncidentDigest
    alert_rows: Sequence[AlertRow]

    @property
    def single_alert(self) -> AlertRow | None:
        """The notification's only alert, or `None` if it has several."""
        changes = self.content.raised_count + self.content.resolved_count
        return self.alert_rows[0] if len(self.alert_rows) == 1 and changes <= 2 else None  # noqa: PLR2004 - raised, resolved

    def get_report(self, row: AlertRow) -> RunReport:
        """Return the report on an alert's run, which is empty if the alert is not about a run."""
        return self.content.reports.get(row.id) or RunReport("", "", None)

    @property
    def omitted_count(self) -> int:
        return max(0, self.content.raised_count - len(self.content.raised)) + max(
            0, self.content.resolved_count - len(self.content.resolved)
        )

    @property
    def severity(self) -> Severity:
        return min(
            (row.alert.effective_severity for row in self.alert_rows),
            key=lambda severity: severity.rank,
            default=Severity.INFO,
        )


def list_alert_ids(content: IncidentDigest) -> list[int]:
    """Return the distinct IDs of the alerts that a notification lists."""
    return list(dict.fromkeys([*content.raised, *content.resolved]))


# Text and HTML


def format_headline(notification: NotificationWithAlerts) -> str:
    """Return a one-line summary of a notification."""
    row = notification.single_alert
    if row is None:
        return ", ".join(_format_counts(notification.content)) or "nothing"
    labels = get_alert_kind_info(row.alert.kind)
    state = f" ({labels.resolved})" if _is_resolved(row) else ""
    site = f", site {row.alert.site}" if row.alert.site else ""
    # The subject of a notice to a run's owner already names the workflow.
    workflow = "" if row.alert.kind in OWNER_ALERT_KINDS else notification.get_report(row).workflow
    subject = f"{row.alert.subject} of {workflow}" if workflow else row.alert.subject
    return f"{labels.singular[0].upper()}{labels.singular[1:]}: {subject}{state}{site}"


def _format_counts(content: IncidentDigest) -> Iterator[str]:
    for kind, (raised, ended) in sorted(content.counts.items(), key=lambda item: -sum(item[1])):
        labels = get_alert_kind_info(kind)
        if raised:
            suffix = f" ({ended:,} {labels.resolved})" if ended else ""
            yield f"{raised:,} {labels.singular if raised == 1 else labels.plural}{suffix}"
        elif ended:
            yield f"{ended:,} {labels.resolved} ({labels.singular if ended == 1 else labels.plural})"


def _is_resolved(row: AlertRow) -> bool:
    """Return whether to label an alert as resolved. A notice to a run's owner that the run has ended never is."""
    return row.resolved_at is not None and row.alert.kind not in OWNER_ALERT_KINDS


def _format_time(at: datetime) -> str:
    return f"{at.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"


def _list_details(notification: NotificationWithAlerts, row: AlertRow) -> list[tuple[str, str]]:
    alert = row.alert
    report = notification.get_report(row)
    details = [
        ("Workflow", report.workflow),
        ("Parameters", _format_params(report)),
        ("Failed task", report.failed_task),
        ("Error", report.error),
        ("Logical time", report.logical_time or ""),
        ("Since", _format_time(row.at)),
        (
            "Resolved",
            f"{_format_time(row.resolved_at)}: {row.resolution}" if row.resolved_at and _is_resolved(row) else "",
        ),
        ("Site", alert.site),
        ("Owner", alert.owner),
        ("Raised again", f"{row.repeats} times" if row.repeats else ""),
        ("Probable cause", "" if row.resolved_at else alert.cause),
        *(
            pair
            for it in report.affected
            for pair in (("Affected run", f"{it.run} of {it.workflow}"), (_LINK_DETAIL, it.url))
        ),
        ("More runs", f"{more:,}" if (more := report.affected_count - len(report.affected)) else ""),
        (_LINK_DETAIL, report.url),
        ("Open the page", f"warrener ui {report.run}" if report.run and not report.url else ""),
        ("Investigate", alert.suggested_command),
        ("Acknowledged", f"by {row.acked_by}: {row.note}" if row.acked_at else ""),
        (
            "Acknowledge",
            "" if row.resolved_at or row.acked_at or not row.id else f'warrener admin alerts ack {row.id} "your note"',
        ),
    ]
    return [(name, value) for name, value in details if value]


def _format_params(report: RunReport) -> str:
    return ", ".join(f"{name}={value}" if name != "…" else f"and {value}" for name, value in report.params.items())


def _format_state(row: AlertRow) -> str:
    return "RESOLVED" if _is_resolved(row) else str(row.alert.severity).upper()


def _format_title(row: AlertRow) -> str:
    return f"{get_alert_kind_info(row.alert.kind).singular}: {row.alert.subject}"


def _format_omitted(notification: NotificationWithAlerts) -> str:
    return f"And {notification.omitted_count:,} more: warrener admin alerts list" if notification.omitted_count else ""


def _format_footer(notification: NotificationWithAlerts) -> str:
    opened = notification.row.opened_at
    due = notification.row.due_at
    gathered = f", with alerts collected from {_format_time(opened)} to {_format_time(due)}" if due > opened else ""
    return f"Sent by Warrener{gathered}. All alerts: warrener admin alerts list"


def render_text(notification: NotificationWithAlerts) -> str:
    """Render a notification as plain text."""
    parts = [] if notification.single_alert else [format_headline(notification), ""]
    for row in notification.alert_rows:
        parts += [f"{_format_state(row)}  {_format_title(row)}", f"  {row.alert.text}", ""]
        parts += [f"  {name:<15} {value}" for name, value in _list_details(notification, row)]
        if excerpt := _format_excerpt(notification, row):
            parts += ["", *(f"  | {line}" for line in excerpt.splitlines())]
        parts.append("")
    if rest := _format_omitted(notification):
        parts += [rest, ""]
    return "\n".join([*parts, "-- ", _format_footer(notification), ""])


def _format_excerpt(notification: NotificationWithAlerts, row: AlertRow) -> str:
    """Return the tail of an alert's log excerpt. The alerts of a notification share one size limit."""
    excerpt = row.alert.excerpt or notification.get_report(row).excerpt
    return truncate_to_tail(excerpt, max(200, MAX_EXCERPT_BYTES // max(1, len(notification.alert_rows))))


_PAGE_TEMPLATE = """\
<!DOCTYPE html>
<html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width">
<title>{title}</title></head>
<body style="margin:0;padding:16px;background:#f4f4f5;color:#18181b;font:15px/1.45 system-ui,sans-serif">
<div style="max-width:680px;margin:0 auto">
<h1 style="font-size:19px;margin:0 0 12px">{title}</h1>
{alerts}{rest}
<p style="color:#71717a;font-size:13px;margin:16px 0 0">{footer}</p>
</div></body></html>
"""
_ALERT_TEMPLATE = """\
<div style="background:#fff;border-left:5px solid {colour};padding:12px 16px;margin:0 0 12px">
<div style="color:{colour};font-size:12px;font-weight:bold;letter-spacing:.05em">{state}</div>
<div style="font-weight:bold;margin:2px 0;overflow-wrap:anywhere">{title}</div>
<div style="margin:0 0 8px;overflow-wrap:anywhere">{text}</div>
<table style="border-collapse:collapse;font-size:14px">{facts}</table>{excerpt}
</div>
"""
_DETAIL_TEMPLATE = (
    '<tr><td style="color:#71717a;padding:1px 14px 1px 0;vertical-align:top;white-space:nowrap">{name}</td>'
    '<td style="overflow-wrap:anywhere">{value}</td></tr>'
)
_CODE_TEMPLATE = '<code style="background:#f4f4f5;padding:1px 4px">{code}</code>'
_EXCERPT_TEMPLATE = (
    '<pre style="background:#f4f4f5;padding:8px;margin:8px 0 0;font-size:13px;white-space:pre-wrap;'
    'overflow-wrap:anywhere">{text}</pre>'
)


def render_html(notification: NotificationWithAlerts) -> str:
    """Render a notification as HTML that loads no external resources."""
    rest = f"<p>{escape(_format_omitted(notification))}</p>\n" if notification.omitted_count else ""
    return _PAGE_TEMPLATE.format(
        title=escape(format_headline(notification)),
        alerts="".join(_render_alert_html(notification, row) for row in notification.alert_rows),
        rest=rest,
        footer=escape(_format_footer(notification)),
    )


def _render_alert_html(notification: NotificationWithAlerts, row: AlertRow) -> str:
    state = _format_state(row)
    title = _format_title(row)
    details = "".join(
        _DETAIL_TEMPLATE.format(name=name, value=_render_detail_value(name, value))
        for name, value in _list_details(notification, row)
    )
    excerpt = _format_excerpt(notification, row)
    return _ALERT_TEMPLATE.format(
        colour=_RESOLVED_COLOUR if _is_resolved(row) else _COLOURS[row.alert.effective_severity],
        state=state,
        title=escape(title),
        text=escape(row.alert.text),
        facts=details,
        excerpt=_EXCERPT_TEMPLATE.format(text=escape(excerpt)) if excerpt else "",
    )


def _render_detail_value(name: str, value: str) -> str:
    if name == _LINK_DETAIL:
        return f'<a href="{escape(value)}">{escape(value)}</a>'
    return _CODE_TEMPLATE.format(code=escape(value)) if name in _COMMAND_DETAILS else escape(value)


# Emails and webhook payloads


def build_email(notification: NotificationWithAlerts, *, sender: str, recipient: str) -> EmailMessage:
    """Build the email for a notification. Its Message-ID is the same every time that it is sent."""
    message = EmailMessage(policy=_EMAIL_POLICY)
    message["From"] = Address("Warrener", addr_spec=sender)
    message["To"] = Address(addr_spec=recipient)
    message["Date"] = format_datetime(notification.row.due_at)
    message["Message-ID"] = f"<{notification.row.token}@{sender.rpartition('@')[2]}>"
    message["Auto-Submitted"] = "auto-generated"
    message["X-Auto-Response-Suppress"] = "All"
    report = next(iter(notification.content.reports.values()), None)
    if report and report.user_notice and notification.row.group.startswith(USER_GROUP_PREFIX):
        _write_user_notice(message, report, report.user_notice)
    else:
        _write_alerts(message, notification)
    return message


def _write_user_notice(message: EmailMessage, report: RunReport, notice: UserNotice) -> None:
    """Write a few plain sentences with one link. The user of an application may see neither tasks nor logs."""
    subject, outcome, link_label = _USER_TEXTS[notice.state]
    paragraphs = [f"Your run of {notice.title} {outcome}."]
    if notice.error:
        paragraphs.append(notice.error)
    if notice.url:
        paragraphs.append(f"{link_label}:\n{notice.url}")
    if report.params:
        paragraphs.append(f"Input: {_format_params(report)}")
    message["Subject"] = to_single_line(f"{notice.title}: {subject}", _MAX_SUBJECT_CHARS)
    message.set_content("\n\n".join(paragraphs), cte="quoted-printable")


def _write_alerts(message: EmailMessage, notification: NotificationWithAlerts) -> None:
    message["Subject"] = to_single_line(f"[warrener] {format_headline(notification)}", _MAX_SUBJECT_CHARS)
    message["X-Warrener-Severity"] = str(notification.severity)
    if notification.severity is Severity.CRITICAL:
        message["Importance"] = "high"
    message.set_content(render_text(notification), cte="quoted-printable")
    message.add_alternative(render_html(notification), subtype="html", cte="quoted-printable")
    # The default is random, but a resent email should be identical.
    message.set_boundary(f"=_{notification.row.token}")


def render_chat_text(notification: NotificationWithAlerts) -> str:
    """Render a notification in the markup that Slack and Mattermost have in common, with untrusted text as code."""

    def quote(text: str) -> str:
        return f"`{text.translate(_CHAT_ESCAPES)}`"

    lines = [] if notification.single_alert else [format_headline(notification)]
    for row in notification.alert_rows:
        report = notification.get_report(row)
        if row.alert.kind in OWNER_ALERT_KINDS:  # Only schedulers raise these, and their text is a fixed sentence.
            lines.append(row.alert.text)
        else:
            lines.append(f"{_format_state(row)} {quote(_format_title(row))}: {quote(row.alert.text)}")
        if report.error:
            lines.append(
                f"{f'Task {quote(report.failed_task)}' if report.failed_task else 'Error'}: {quote(report.error)}"
            )
        if report.params:
            lines.append(f"Parameters: {quote(_format_params(report))}")
        lines.append(report.url)  # The name of the task in it is percent-encoded.
    return "\n".join(filter(None, [*lines, _format_omitted(notification)]))


def build_webhook_payload(notification: NotificationWithAlerts) -> dict[str, Any]:
    """Build the JSON payload for a notification. Its `id` is the same every time that it is sent."""
    return {
        "kind": "alerts/1",
        "id": notification.row.token,
        "headline": format_headline(notification),
        "text": render_chat_text(notification),
        "severity": str(notification.severity),
        "counts": {
            kind: {"raised": raised, "resolved": resolved}
            for kind, (raised, resolved) in notification.content.counts.items()
        },
        "alerts": [
            {
                "id": row.id,
                "kind": row.alert.kind,
                "subject": row.alert.subject,
                "severity": str(row.alert.severity),
                "site": row.alert.site,
                "owner": row.alert.owner,
                "text": row.alert.text,
                **{name: getattr(notification.get_report(row), name) or None for name in _REPORT_FIELDS},
                "cause": row.alert.cause,
                "suggested_command": row.alert.suggested_command,
                "excerpt": _format_excerpt(notification, row),
                "at": row.at.isoformat(),
                "resolved_at": row.resolved_at.isoformat() if row.resolved_at else None,
                "resolution": row.resolution,
            }
            for row in notification.alert_rows
        ],
        "omitted": notification.omitted_count,
    }
