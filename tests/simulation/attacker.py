"""A stranger: whoever may write to the broker, listens to all that travels, and has no key of this deployment.

It repeats what it heard with another content, without a signature, cut, or as another release would write it. None of
it may change what becomes of any run. What anybody on the broker can do (say that a host failed, invent workers) is
left to `World._publish_members` and to the tests in tests/security.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any

from warrener.broker.base import Message
from warrener.broker.topology import DEAD_LETTER_EXCHANGE
from warrener.core.ids import new_token
from warrener.messages.dispatches import DispatchBatch, SchedulerReply
from warrener.messages.heartbeats import Heartbeat
from warrener.messages.reports import ClaimBatch, LogBatch, ReportBatch
from warrener.messages.submissions import SubmitMessage

MALFORMED_BODIES = (
    b"",
    b"null",
    b"[]",
    b"{}",
    b"\xff\xfe",
    b'{"kind":',
    b'"x"',
    b"[" * 3000,
    b'{"kind":"orders/9"}',
    b"1e999",
)
"""Bodies that no program of this deployment would send."""
_FORGED = "0" * 32
_TOKEN_FIELDS = {ReportBatch.KIND: "reports", LogBatch.KIND: "logs"}
"""What bears a token for each of its parts."""
_OPTIONAL = ("withheld", "limit", "digest", "attributes", "folder", "isolates", "lost", "load")
"""Fields that a heartbeat may leave out."""

Json = dict[str, Any]


class BrokerAttacker:
    """Hears and speaks. `spoke` tells whether it ever did: its words may stand among what was parked."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._captured: deque[Message] = deque(maxlen=50)
        self.has_sent = False

    def capture(self, message: Message) -> None:
        if message.exchange != DEAD_LETTER_EXCHANGE:  # what is parked may be the stranger's own
            self._captured.append(message)

    def forge_message(self) -> Message | None:
        """Return a message that a stranger could send now."""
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
        """Report in a worker's name what it has only just claimed."""
        claims = json.loads(captured.body)
        forged = {"outcome": "succeeded", "output": {"v": -1}, "token": _FORGED}
        reports = [{name: claim[name] for name in ("run", "n", "attempt")} | forged for claim in claims["claims"]]
        body = {"kind": ReportBatch.KIND, "worker": claims["worker"], "boot": claims["boot"], "reports": reports}
        return replace(captured, kind=ReportBatch.KIND, body=json.dumps(body).encode(), message_id=new_token(self._rng))

    def _make_malformed(self, captured: Message) -> Message:
        return replace(
            captured,
            body=self._rng.choice(MALFORMED_BODIES),
            kind=self._rng.choice((captured.kind, "", "orders/9", "wake/1")),
        )

    def _truncate(self, captured: Message) -> Message:
        return replace(captured, body=captured.body[: self._rng.randrange(len(captured.body) + 1)])

    def _strip_signature(self, captured: Message) -> Message:
        signed = captured.kind in (DispatchBatch.KIND, SubmitMessage.KIND)
        return replace(captured, headers={}) if signed else self._tamper(captured)

    def _tamper(self, captured: Message) -> Message:
        """Say something else under the same name; the stranger cannot make the proof that belongs to it."""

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
            for dispatch in body.get("orders", ()) if captured.kind == DispatchBatch.KIND else ():
                dispatch["attempt"] += 1

        return self._rewrite(captured, change)

    def _change_fields(self, captured: Message) -> Message:
        """Rewrite an unsigned message with more fields, or with fewer."""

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
            SchedulerReply.KIND,
            Heartbeat.KIND,
            *_TOKEN_FIELDS,
        ):
            return replace(captured, body=b"{}")
        body = json.loads(captured.body)
        change(body)
        return replace(captured, body=json.dumps(body).encode())
