"""Gateway tokens must be long enough, and two can be valid at once during a rotation."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.gateway import make_settings
from warrener.core.errors import InvalidSettingsError
from warrener_services.gateway.__main__ import run
from warrener_services.gateway.middleware.auth import TokenAuthenticator

OLD, NEW = "o" * 32, "n" * 32


def scope(*authorization: str) -> dict[str, object]:
    return {"headers": [(b"authorization", item.encode()) for item in authorization]}


@pytest.mark.parametrize("token", ["a", "x" * 31, f"{NEW},short", f"{NEW},"])
async def test_short_token_is_rejected_with_hint_to_generate_one(tmp_path: Path, token: str) -> None:
    with pytest.raises(
        InvalidSettingsError, match=r"WARRENER_TOKEN.*at least 32 characters.*openssl rand -hex 32"
    ) as captured:
        await run(make_settings(tmp_path, listen="http://127.0.0.1:1", token=token))
    assert NEW not in str(captured.value)


def test_old_and_new_tokens_are_both_accepted_during_rotation() -> None:
    both, one = TokenAuthenticator(f"{NEW},{OLD}"), TokenAuthenticator(NEW)
    for token in (NEW, OLD):
        assert both.authenticate(scope(f"Bearer {token}")) == token
    assert one.authenticate(scope(f"Bearer {NEW}")) == NEW
    for refused in ((f"Bearer {OLD}",), (f"Bearer {NEW},{OLD}",), (f"Bearer {NEW}", f"Bearer {NEW}"), (NEW,), ()):
        assert one.authenticate(scope(*refused)) is None
