"""An application's user is told what they can act on, and is not blamed for the installation."""

from __future__ import annotations

import pytest

from warrener_services.control_plane.db.rows.monitoring import RunFailure

HELP = "ask the people who offer this application"


@pytest.mark.parametrize(
    ("cause", "message", "text", "is_mistake"),
    [
        ("error", "ValueError: `dose` is empty; use {{ }}", "ValueError: `dose` is empty; use {{ }}", True),
        ("error", "a.txt is empty; see `warrener logs`", f"a.txt is empty; if you need help, {HELP}", True),
        ("template", "`when` compares dose", f"something went wrong that cannot be explained here; {HELP}", True),
        ("timeout", "it exceeded `timeout`", f"it took longer than it may; try less data, or {HELP}", False),
        (
            "env",
            "pip has failed",
            f"the server could not run this, which is not your mistake; try again later, or {HELP}",
            False,
        ),
    ],
)
def test_failure_is_described_for_the_user(cause: str, message: str, text: str, is_mistake: bool) -> None:
    failure = RunFailure("fit", cause, message)
    assert (failure.describe_for_user(), failure.may_be_input_mistake) == (f"fit: {text}", is_mistake)
