"""Tests for the forms of the field `notify`."""

from __future__ import annotations

from typing import Any

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.notify import get_notify_spec, hide_webhook_paths

BASE = {"workflow": "w", "tasks": {"t": {"shell": "true"}}}
ADA, HOOK = "ada@example.org", "https://hooks.example.org/canary?key=canary"


@pytest.mark.parametrize(
    ("written", "on", "to"),
    [
        (ADA, ("failed",), (ADA,)),
        ([f"mailto:{ADA}", HOOK, "secret://chat"], ("failed",), (ADA, HOOK, "secret://chat")),
        ({"on": ["ended", "late"]}, ("ended", "late"), ("owner",)),
        ({"on": "late", "to": [HOOK, "owner"]}, ("late",), (HOOK, "owner")),
    ],
)
def test_every_form_gives_events_and_recipients(written: Any, on: tuple[str, ...], to: tuple[str, ...]) -> None:
    definition = WorkflowDefinition.parse(BASE | {"notify": written}).definition
    spec = get_notify_spec(definition)
    assert (spec.on, spec.to) == (on, to)
    assert "canary" not in str(hide_webhook_paths({**definition, "workflows": {"inner": definition}}))


@pytest.mark.parametrize(
    "recipient",
    [
        "http://hooks.example.org/canary", "hooks.example.org/canary", "https://u:canary@example.org/", "ftp://h/canary",
        "https://example.org:canary/", "https://example.org/canary {{ run.id }}", "https://example.org/canary\n",
        "secret://canary/..", f"{ADA}\nBcc: canary@example.org", "https://[canary",
    ],
)  # fmt: skip
def test_invalid_recipient_is_rejected_without_being_repeated(recipient: str) -> None:
    with pytest.raises(InvalidWorkflowError, match="notify") as raised:
        WorkflowDefinition.parse(BASE | {"notify": recipient})
    assert "canary" not in str(raised.value)
