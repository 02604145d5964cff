"""A stranger: whoever may write to the broker, listens to all that travels, and has no key of this deployment.

It repeats what it heard with another content, without a signature, cut, or as another release would write it. None of
it may change what becomes of any run. What anybody on the broker can do (say that a host failed, invent workers) is
left to `World._tell_gossip` and to the tests in tests/security.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any

from warrener.broker.base import Message
from warrener.core.ids import new_token
from warrener.messages.dispatches import Answers, Orders
from warrener.messages.heartbeats import Heartbeat
from warrener.messages.reports import Claims, Logs, Reports
from warrener.messages.submissions import Submit
from warrener.messages.topology import PARKED

ODD = (b"", b"null", b"[]", b"{}", b"\xff\xfe", b'{"kind":', b'"x"', b"[" * 3000, b'{"kind":"orders/9"}', b"1e999")
"""Bodies that no program of this deployment would send."""
_FORGED = "0" * 32
_PROVED = {Reports.KIND: "reports", Logs.KIND: "logs"}
"""What bears a token for each of its parts."""
_OPTIONAL = ("withheld", "limit", "digest", "attributes", "folder", "isolates", "lost", "load")
"""Fields that a heartbeat may leave out."""

Json = dict[str, Any]


class Stranger:
    """Hears and speaks. `spoke` tells whether it ever did: its words may stand among what was parked."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._heard: deque[Message] = deque(maxlen=50)
        self.spoke = False

    def hear(self, message: Message) -> None:
        if message.exchange != PARKED:  # what is parked may be the stranger's own
            self._heard.append(message)

    def speak(self) -> Message | None:
        """Return a message that a stranger could send now."""
        if not self._heard:
            return None
        self.spoke = True
        heard = self._rng.choice(self._heard)
        if heard.kind == Claims.KIND:
            return self._report_of(heard)
        way = self._rng.choice((self._odd, self._cut, self._unsigned, self._changed, self._with_other_fields))
        return replace(way(heard), message_id=new_token(self._rng), reply_to=None, mandatory=False)

    def _report_of(self, heard: Message) -> Message:
        """Report in a worker's name what it has only just claimed."""
        claims = json.loads(heard.body)
        said = {"outcome": "succeeded", "output": {"v": -1}, "token": _FORGED}
        reports = [{name: claim[name] for name in ("run", "n", "attempt")} | said for claim in claims["claims"]]
        body = {"kind": Reports.KIND, "worker": claims["worker"], "boot": claims["boot"], "reports": reports}
        return replace(heard, kind=Reports.KIND, body=json.dumps(body).encode(), message_id=new_token(self._rng))

    def _odd(self, heard: Message) -> Message:
        return replace(heard, body=self._rng.choice(ODD), kind=self._rng.choice((heard.kind, "", "orders/9", "wake/1")))

    def _cut(self, heard: Message) -> Message:
        return replace(heard, body=heard.body[: self._rng.randrange(len(heard.body) + 1)])

    def _unsigned(self, heard: Message) -> Message:
        signed = heard.kind in (Orders.KIND, Submit.KIND)
        return replace(heard, headers={}) if signed else self._changed(heard)

    def _changed(self, heard: Message) -> Message:
        """Say something else under the same name; the stranger cannot make the proof that belongs to it."""

        def change(body: Json) -> None:
            for part in body.get(_PROVED.get(heard.kind, ""), ()):
                said = {"output": {"v": -1}, "outcome": "succeeded"} if heard.kind == Reports.KIND else {"text": "no"}
                part.update(said, token=_FORGED)
            for run in body.get("runs", ()) if heard.kind == Submit.KIND else ():
                run["key"] = f"{run['key']}-forged"
            for order in body.get("orders", ()) if heard.kind == Orders.KIND else ():
                order["attempt"] += 1

        return self._rewritten(heard, change)

    def _with_other_fields(self, heard: Message) -> Message:
        """Rewrite an unsigned message with more fields, or with fewer."""

        def change(body: Json) -> None:
            if self._rng.random() < 0.5 and heard.kind == Heartbeat.KIND:
                for name in _OPTIONAL:
                    body.pop(name, None)
            else:
                body["unknown_field"] = [{"a": 1}]

        return self._rewritten(heard, change)

    @staticmethod
    def _rewritten(heard: Message, change: Callable[[Json], None]) -> Message:
        if heard.kind not in (Orders.KIND, Submit.KIND, Claims.KIND, Answers.KIND, Heartbeat.KIND, *_PROVED):
            return replace(heard, body=b"{}")
        body = json.loads(heard.body)
        change(body)
        return replace(heard, body=json.dumps(body).encode())
