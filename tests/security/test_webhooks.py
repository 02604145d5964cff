"""Replaying a webhook has no effect, and does not count against its source's rate limit."""

from __future__ import annotations

import hmac
import time
from base64 import b64decode, b64encode
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.support.gateway import make_http_client, make_settings, run_gateway, write_secret
from warrener_services.gateway.events.webhook_signatures import StandardWebhookVerifier

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
KEY = b64decode(SECRET.removeprefix("whsec_"))


def sign_with_time(body: bytes, now: datetime) -> dict[str, str]:
    webhook_id = f"msg_{body.hex()}"
    timestamp = str(int(now.timestamp()))
    signature = b64encode(hmac.digest(KEY, f"{webhook_id}.{timestamp}.".encode() + body, "sha256")).decode()
    return {"webhook-id": webhook_id, "webhook-timestamp": timestamp, "webhook-signature": f"v1,{signature}"}


def sign_body(body: bytes, key: bytes) -> dict[str, str]:
    return {"x-warrener-signature": f"sha256={hmac.digest(key, body, 'sha256').hex()}"}


@pytest.mark.parametrize(
    ("webhook_id", "age_s", "is_valid"),
    [("msg_1", 0, True), ("msg_1", 200, True), ("msg_1", 400, False), ("msg_1", -400, False), ("msg.1", 0, False)],
)
def test_signature_must_be_recent_and_its_id_must_have_no_dot(webhook_id: str, age_s: int, is_valid: bool) -> None:
    timestamp = str(int(time.time()) - age_s)
    signature = b64encode(hmac.digest(KEY, f"{webhook_id}.{timestamp}.body".encode(), "sha256")).decode()
    headers = {
        "webhook-id": webhook_id,
        "webhook-timestamp": timestamp,
        "webhook-signature": f"v1,older v1,{signature}",
    }
    assert StandardWebhookVerifier(KEY).verify(b"body", headers) == (webhook_id if is_valid else None)


async def test_replays_use_no_rate_limit_and_only_timestamped_signatures_are_accepted(tmp_path: Path) -> None:
    write_secret(tmp_path / "webhooks/s", SECRET)
    settings = make_settings(tmp_path, secrets=tmp_path)
    async with run_gateway(settings) as client, make_http_client(settings) as sender:
        await client.apply({"sources": {"s": {"secret": "secret://s", "rate": 1, "map": {"signal": "x"}}}})
        now = datetime.now(UTC)
        for event, headers, status in [
            *[(1, sign_with_time(b"1", now), 202)] * 5,
            (2, sign_with_time(b"1", now), 401),
            (2, sign_with_time(b"2", now - timedelta(minutes=6)), 401),
            (2, {**sign_with_time(b"2", now), "webhook-id": "other"}, 401),
            (2, {**sign_with_time(b"2", now), "webhook-timestamp": "9" * 5_000}, 401),
            (2, sign_body(b"2", KEY), 401),
            (2, sign_body(b"2", SECRET.encode()), 401),
            (2, sign_with_time(b"2", now), 202),
        ]:
            answer = await sender.post("/api/v1/hooks/s", json=event, headers=headers)
            assert answer.status_code == status
        assert answer.json()["offsets"] == [2]
