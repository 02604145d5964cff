"""Packs on their way to the gateway."""

from __future__ import annotations

from pydantic import ConfigDict, Field

from warrener.api.base import Asked, View
from warrener.fs.code_package import MOST_PIECES, PIECE_BYTES
from warrener.messages.base import DigestText


class PackAsked(Asked):
    """A pack that the gateway should keep."""

    pieces: list[DigestText] = Field(min_length=1, max_length=MOST_PIECES, description="Their SHA-256, in order.")


class PieceAsked(Asked):
    """A piece of a pack."""

    model_config = ConfigDict(val_json_bytes="base64")

    content: bytes = Field(min_length=1, max_length=PIECE_BYTES, description="In Base64.")


class PackView(View):
    """The pieces that the gateway still needs; without any, it keeps the pack."""

    missing: list[DigestText] = Field(max_length=MOST_PIECES)
