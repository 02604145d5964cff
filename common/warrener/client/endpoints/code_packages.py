"""The methods of both clients that let code travel with a workflow."""

from __future__ import annotations

import asyncio
import hashlib
import os
from abc import ABC, abstractmethod
from base64 import urlsafe_b64encode
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from warrener.api.code_packages import PackView
from warrener.client.requests import Ask, definition_of
from warrener.client.responses import read
from warrener.core.errors import Refused
from warrener.core.json_utils import Json
from warrener.fs.code_package import GIT, PIECE_BYTES, Pack, checked_out, pack

if TYPE_CHECKING:
    from warrener.workflow.builder import Workflow

    _Given = Workflow | Mapping[str, Json] | Path | str


class PackQuestions(ABC):
    """The questions of `Client` about packs."""

    @abstractmethod
    def _ask(self, ask: Ask) -> Json: ...

    def prepare(self, workflow: _Given, *, code: Path | str | None = None, env: str | None = None) -> dict[str, Json]:
        """Return a workflow with its code and the values of `env`, to be submitted or deployed; raises Refused.

        `code` is a folder or `git+URL@COMMIT`; the gateway keeps it from now on. With git, the path of a workflow is
        one within the repository.
        """
        definition, packed = _prepared(workflow, code, env)
        if packed is not None:
            self.send_pack(packed)
        return definition

    def send_pack(self, packed: Pack) -> None:
        """Let the gateway keep a pack; only the pieces that it lacks travel."""
        offer, pieces = _offer(packed)
        while missing := read(PackView, self._ask(offer)).missing:
            for digest in missing:
                self._ask(_piece(packed, pieces[digest]))


class AsyncPackQuestions(ABC):
    """The questions of `AsyncClient` about packs."""

    @abstractmethod
    async def _ask(self, ask: Ask) -> Json: ...

    async def prepare(
        self, workflow: _Given, *, code: Path | str | None = None, env: str | None = None
    ) -> dict[str, Json]:
        """Return a workflow with its code and the values of `env`, to be submitted or deployed; raises Refused.

        `code` is a folder or `git+URL@COMMIT`; the gateway keeps it from now on. With git, the path of a workflow is
        one within the repository.
        """
        definition, packed = await asyncio.to_thread(_prepared, workflow, code, env)
        if packed is not None:
            await self.send_pack(packed)
        return definition

    async def send_pack(self, packed: Pack) -> None:
        """Let the gateway keep a pack; only the pieces that it lacks travel."""
        offer, pieces = _offer(packed)
        while missing := read(PackView, await self._ask(offer)).missing:
            for digest in missing:
                await self._ask(_piece(packed, pieces[digest]))


class Luggage(NamedTuple):
    """The code and the choice of values that go with a workflow. `checkout`: the folder of code from git."""

    pack: Pack | None = None
    env: str | None = None
    checkout: Path | None = None

    @property
    def top(self) -> dict[str, Json]:
        """The fields that the workflow gets."""
        fields = {"code": None if self.pack is None else self.pack.code, "values_for": self.env}
        return {name: value for name, value in fields.items() if value is not None}

    def path_of(self, file: Path | str) -> Path:
        """Return the file of a workflow; raises Refused if a repository lacks it."""
        if self.checkout is None:
            return Path(file)
        path = Path(os.path.realpath(self.checkout / file))
        if not path.is_relative_to(self.checkout) or not path.is_file():
            raise Refused(f"this commit has no file {file}; name the workflow by its path within the repository")
        return path


@contextmanager
def luggage_of(code: Path | str | None, env: str | None) -> Iterator[Luggage]:
    """Pack a folder or a commit; the files of a commit are there while the context lasts. Raises Refused."""
    if isinstance(code, str) and code.startswith(GIT):
        with checked_out(code) as (folder, source):
            yield Luggage(pack(folder, source), env, folder)
    else:
        yield Luggage(None if code is None else pack(Path(code)), env)


def _prepared(workflow: _Given, code: Path | str | None, env: str | None) -> tuple[dict[str, Json], Pack | None]:
    from warrener.workflow.loader import read_workflow

    with luggage_of(code, env) as luggage:
        if isinstance(workflow, (str, Path)):
            return read_workflow(luggage.path_of(workflow), str(workflow), top=luggage.top).definition, luggage.pack
        return definition_of(workflow) | luggage.top, luggage.pack


def _offer(packed: Pack) -> tuple[Ask, dict[str, memoryview]]:
    whole = memoryview(packed.content)
    pieces = [whole[at : at + PIECE_BYTES] for at in range(0, len(whole), PIECE_BYTES)]
    digests = [hashlib.sha256(piece).hexdigest() for piece in pieces]
    return Ask("PUT", f"/packs/{packed.digest}", body={"pieces": digests}), dict(zip(digests, pieces, strict=True))


def _piece(packed: Pack, content: memoryview) -> Ask:
    return Ask("POST", f"/packs/{packed.digest}/pieces", body={"content": urlsafe_b64encode(content).decode()})
