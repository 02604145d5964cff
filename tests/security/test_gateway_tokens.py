"""The tokens of the gateway: long enough, and two while clients change over."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.gateway import make_settings
from warrener.core.errors import InvalidSettingsError
from warrener_services.gateway.__main__ import run
from warrener_services.gateway.middleware.auth import TokenAuthenticator

OLD, NEW = "o" * 32, "n" * 32


def scope(*authorization: str) -> dict[str, object]:
    return {"headers": [(b"authorization", one.encode()) for one in authorization]}


@pytest.mark.parametrize("token", ["a", "x" * 31, f"{NEW},short", f"{NEW},"])
async def test_a_token_that_could_be_guessed_is_refused_with_a_way_to_make_one(tmp_path: Path, token: str) -> None:
    with pytest.raises(
        InvalidSettingsError, match=r"WARRENER_TOKEN.*at least 32 characters.*openssl rand -hex 32"
    ) as reported:
        await run(make_settings(tmp_path, listen="http://127.0.0.1:1", token=token))
    assert NEW not in str(reported.value)


def test_the_old_token_is_taken_beside_the_new_one() -> None:
    both, one = TokenAuthenticator(f"{NEW},{OLD}"), TokenAuthenticator(NEW)
    for token in (NEW, OLD):
        assert both.is_authenticated(scope(f"Bearer {token}"))
    assert one.is_authenticated(scope(f"Bearer {NEW}"))
    for refused in ((f"Bearer {OLD}",), (f"Bearer {NEW},{OLD}",), (f"Bearer {NEW}", f"Bearer {NEW}"), (NEW,), ()):
        assert not one.is_authenticated(scope(*refused))
