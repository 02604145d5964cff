"""REST models for sending contents to a gateway, and for the downloads of workers.

A large content is streamed in a request of its own. Small ones share a request, as Base64 in JSON.
"""

from __future__ import annotations

from typing import Self

from pydantic import Base64Bytes, Field, model_validator

from warrener.api.base import RequestModel, ResponseModel
from warrener.messages.base import DigestText

CHUNK_BYTES = 512 * 1024
"""The size of all chunks in one request. Clients stream any content that is larger."""
MAX_CHUNKS = 500
MAX_LISTED_DIGESTS = 2_000
MAX_DOWNLOADED_DIGESTS = 50
MAX_MANIFEST_BYTES = 64 * 1024 * 1024


class ContentChunk(RequestModel):
    """A small file, or a part of a file."""

    digest: DigestText = Field(description="The SHA-256 digest of the whole file.")
    size_bytes: int = Field(ge=0, le=2**50, description="The size of the whole file.")
    start: int = Field(default=0, ge=0, le=2**50, description="The offset of this part in the file.")
    content: Base64Bytes = Field(description=f"At most {CHUNK_BYTES:,} bytes, encoded in Base64.")

    @model_validator(mode="after")
    def _check_size(self) -> Self:
        if len(self.content) > min(CHUNK_BYTES, self.size_bytes - self.start):
            raise ValueError(f"a chunk has at most {CHUNK_BYTES:,} bytes, and must end within its file")
        return self


class FindMissingRequest(RequestModel):
    """A request for which of some contents a project lacks."""

    digests: list[DigestText] = Field(max_length=MAX_LISTED_DIGESTS, description="Their SHA-256 digests.")


class UploadChunksRequest(RequestModel):
    """A request that uploads some small files."""

    chunks: list[ContentChunk] = Field(min_length=1, max_length=MAX_CHUNKS)


class MissingContentsResponse(ResponseModel):
    """Those contents of a request that the project does not have yet."""

    missing: dict[str, int] = Field(description="By digest, the offset at which its upload continues.")
    rejected: dict[str, str] = Field(default={}, description="By digest, why a complete upload has been discarded.")


class DownloadedChunksResponse(ResponseModel):
    """The first few of the requested contents. A content that is in none of the fields must be requested again."""

    chunks: list[ContentChunk] = Field(description="The small contents, each in one chunk.")
    large: list[str] = Field(description="The digests of the contents that must be downloaded one by one.")
    missing: list[str] = Field(description="The digests of the contents that the project does not have.")


class DirectoryAccessView(ResponseModel):
    """Whether the workers of a project can use a workflow's directory."""

    is_shared: bool = Field(description="If this is false, the files that the workflow reads must be uploaded.")


def format_content_range(start: int | None, size_bytes: int) -> str:
    """Return the `Content-Range` header for sending the rest of a content, or with None, for asking where that is."""
    return f"bytes */{size_bytes}" if start in (None, size_bytes) else f"bytes {start}-{size_bytes - 1}/{size_bytes}"


class StateKeyRequest(RequestModel):
    """The key with which a program has encrypted its state."""

    key: DigestText = Field(description="32 bytes in hexadecimal.", repr=False)


class SealedKeyView(ResponseModel):
    """A key that only the schedulers can read."""

    sealed: str = Field(description="The value for the `state_key` of a definition.")
