"""A visit to the host of the jobs: the same questions for this host and for one behind SSH."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, Final, TypeVar

from pydantic import TypeAdapter

from warrener.core.errors import Unavailable
from warrener.scheduling.alerts import one_line
from warrener.targets.base import Words
from warrener.targets.batch.base import Answer
from warrener.targets.remote.channel import Channel, understood
from warrener.targets.remote.diagnostics import HostFacts, Survey
from warrener_services.job_submission.target_factory import JobsPlace

T = TypeVar("T")
SURVEY: Final = Survey.__module__
"""The program that the channel of a visit has to lead to."""
_COMMAND_S: Final = 20.0
_ANSWER_S: Final = 25.0
_SAID: Final = 200


class Visit:
    """Asks by a channel, or this host without one. All methods raise Unavailable and OSError."""

    def __init__(self, place: JobsPlace, channel: Channel | None) -> None:
        self.place, self._channel = place, channel

    async def facts(self) -> HostFacts:
        return await self._ask(HostFacts, "facts")

    async def keeper(self) -> Words:
        return await self._ask(Words, "keeper", worker=self.place.worker)

    async def run(self, argv: Sequence[str]) -> Answer:
        return await self._ask(Answer, "run", argv=argv, within_s=_COMMAND_S)

    def close(self) -> None:
        if self._channel is not None:
            self._channel.close()

    async def _ask(self, shape: type[T], do: str, **said: Any) -> T:
        asking = self._channel.ask(do, **said) if self._channel else getattr(Survey(self.place.site.root), do)(**said)
        try:
            answer = await asyncio.wait_for(asking, _ANSWER_S)
        except TimeoutError:
            raise Unavailable(f"it gives no answer within {_ANSWER_S:g} s") from None
        with understood():
            return TypeAdapter(shape).validate_python(answer)


def complaint(answer: Answer) -> str:
    """Say in one line why a command has failed."""
    if answer.code is None:
        return f"no answer within {_COMMAND_S:g} s"
    return one_line(answer.err or answer.out, _SAID) or f"exit code {answer.code}"
