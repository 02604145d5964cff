"""Replaying a webhook has no effect, and does not count against its source's rate limit."""

from __future__ import annotations

from base64 import b64decode
from datetime import UTC, datetime, timedelta
from pathlib import Path

from tests.support.gateway import make_http_client, make_settings, run_gateway
from warrener_services.gateway.events.webhook_signatures import BodyHmacSigner, StandardWebhookSigner

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
KEY = b64decode(SECRET.removeprefix("whsec_"))


def test_standard_webhooks_example_signature_is_valid_for_five_minutes() -> None:
    headers = {
        "webhook-id": "msg_p5jXN8AQM9LWM0D4loKWxJek",
        "webhook-timestamp": "1614265330",
        "webhook-signature": "v1,older v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=",
    }
    moments = (datetime.fromtimestamp(1614265330 + late_s, UTC) for late_s in (-301, 300, 301))
    found = [StandardWebhookSigner(KEY).verify(b'{"test": 2432232314}', headers, now) for now in moments]
    assert found == [None, headers["webhook-id"], None]


async def test_replays_use_no_rate_limit_and_only_timestamped_signatures_are_accepted(tmp_path: Path) -> None:
    (tmp_path / "s").touch(0o600)
    (tmp_path / "s").write_text(SECRET)
    settings = make_settings(tmp_path, secrets=tmp_path)
    async with run_gateway(settings) as client, make_http_client(settings) as sender:
        await client.apply_sources({"sources": {"s": {"secret": "secret://s", "rate": 1, "map": {"signal": "x"}}}})
        now, timed = datetime.now(UTC), StandardWebhookSigner(KEY)
        for event, headers, status in [
            *[(1, timed.build_headers(b"1", now), 202)] * 5,
            (2, timed.build_headers(b"1", now), 401),
            (2, timed.build_headers(b"2", now - timedelta(minutes=6)), 401),
            (2, {**timed.build_headers(b"2", now), "webhook-id": "other"}, 401),
            (2, {**timed.build_headers(b"2", now), "webhook-timestamp": "9" * 5_000}, 401),
            (2, BodyHmacSigner(KEY).build_headers(b"2", now), 401),
            (2, BodyHmacSigner(SECRET.encode()).build_headers(b"2", now), 401),
            (2, timed.build_headers(b"2", now), 202),
        ]:
            answer = await sender.post("/api/v1/hooks/s", json=event, headers=headers)
            assert answer.status_code == status
        assert answer.json()["offsets"] == [2]
