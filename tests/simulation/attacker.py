"""An attacker who can read all messages and write to the broker, but has none of the installation's keys.

The attacker replays captured messages with altered content, without a signature, truncated, or as another release would
write them. None of this may change the outcome of any run. Attacks that need no key at all, such as reporting a failed
host or inventing workers, are covered by `Simulator._publish_members` and by the tests in tests/security.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any

from warrener.broker.base import Message
from warrener.messages.dispatches import DispatchBatch, SchedulerReplyToWorker
from warrener.messages.heartbeats import Heartbeat
from warrener.messages.reports import ClaimBatch, LogBatch, ReportBatch
from warrener.messages.submissions import SubmitMessage
from warrener.model.ids import new_token

MALFORMED_BODIES = (
    b"",
    b"null",
    b"[]",
    b"{}",
    b"\xff\xfe",
    b'{"kind":',
    b'"x"',
    b"[" * 3000,
    b'{"kind":"dispatches/9"}',
    b"1e999",
)
"""Message bodies that no Warrener service would send."""
_FORGED = "0" * 32
_TOKEN_FIELDS = {ReportBatch.KIND: "reports", LogBatch.KIND: "logs"}
"""The message kinds whose parts each carry a token, and the field that lists those parts."""
_OPTIONAL = ("withheld", "limit", "digest", "attributes", "site_dir_id", "supports_isolation", "lost_queues", "load")
"""The fields that a heartbeat may omit."""

Json = dict[str, Any]


class BrokerAttacker:
    """Captures messages and forges new ones. If `has_sent` is true, some dead letters may be its own messages."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._captured: deque[Message] = deque(maxlen=50)
        self.has_sent = False

    def capture(self, message: Message) -> None:
        if message.routing_key != "rejected":  # A dead letter may be one of the attacker's own messages.
            self._captured.append(message)

    def forge_message(self) -> Message | None:
        """Return a message that the attacker could send now, or `None` if it has not captured any yet."""
        if not self._captured:
            return None
        self.has_sent = True
        captured = self._rng.choice(self._captured)
        if captured.kind == ClaimBatch.KIND:
            return self._forge_report(captured)
        forge = self._rng.choice(
            (self._make_malformed, self._truncate, self._strip_signature, self._tamper, self._change_fields)
        )
        return replace(forge(captured), message_id=new_token(self._rng), reply_to=None, mandatory=False)

    def _forge_report(self, captured: Message) -> Message:
        """Forge a success report, in the worker's name, for the attempts that the worker has just claimed."""
        claims = json.loads(captured.body)
        forged = {"outcome": "succeeded", "output": {"v": -1}, "token": _FORGED}
        reports = [{name: claim[name] for name in ("run", "n", "attempt")} | forged for claim in claims["claims"]]
        body = {
            "kind": ReportBatch.KIND,
            "worker": claims["worker"],
            "instance_id": claims["instance_id"],
            "reports": reports,
        }
        return replace(captured, kind=ReportBatch.KIND, body=json.dumps(body).encode(), message_id=new_token(self._rng))

    def _make_malformed(self, captured: Message) -> Message:
        return replace(
            captured,
            body=self._rng.choice(MALFORMED_BODIES),
            kind=self._rng.choice((captured.kind, "", "dispatches/9", "wake/1")),
        )

    def _truncate(self, captured: Message) -> Message:
        return replace(captured, body=captured.body[: self._rng.randrange(len(captured.body) + 1)])

    def _strip_signature(self, captured: Message) -> Message:
        signed = captured.kind in (DispatchBatch.KIND, SubmitMessage.KIND)
        return replace(captured, headers={}) if signed else self._tamper(captured)

    def _tamper(self, captured: Message) -> Message:
        """Alter the content of a message. The attacker cannot produce the matching signature or token."""

        def change(body: Json) -> None:
            for part in body.get(_TOKEN_FIELDS.get(captured.kind, ""), ()):
                forged = (
                    {"output": {"v": -1}, "outcome": "succeeded"}
                    if captured.kind == ReportBatch.KIND
                    else {"text": "no"}
                )
                part.update(forged, token=_FORGED)
            for run in body.get("runs", ()) if captured.kind == SubmitMessage.KIND else ():
                run["key"] = f"{run['key']}-forged"
            for dispatch in body.get("dispatches", ()) if captured.kind == DispatchBatch.KIND else ():
                dispatch["attempt"] += 1

        return self._rewrite(captured, change)

    def _change_fields(self, captured: Message) -> Message:
        """Add an unknown field to a message or remove optional ones, as another release might."""

        def change(body: Json) -> None:
            if self._rng.random() < 0.5 and captured.kind == Heartbeat.KIND:
                for name in _OPTIONAL:
                    body.pop(name, None)
            else:
                body["unknown_field"] = [{"a": 1}]

        return self._rewrite(captured, change)

    @staticmethod
    def _rewrite(captured: Message, change: Callable[[Json], None]) -> Message:
        if captured.kind not in (
            DispatchBatch.KIND,
            SubmitMessage.KIND,
            ClaimBatch.KIND,
            SchedulerReplyToWorker.KIND,
            Heartbeat.KIND,
            *_TOKEN_FIELDS,
        ):
            return replace(captured, body=b"{}")
        body = json.loads(captured.body)
        change(body)
        return replace(captured, body=json.dumps(body).encode())
