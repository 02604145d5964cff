"""REST models for uploading files to a project, and for the downloads of workers."""

from __future__ import annotations

from typing import Self

from pydantic import Base64Bytes, Field, model_validator

from warrener.api.base import RequestModel, ResponseModel
from warrener.messages.base import DigestText

CHUNK_BYTES = 512 * 1024
"""The size of all chunks in one request, which keeps requests small and transactions short."""
MAX_CHUNKS = 500
MAX_LISTED_DIGESTS = 10_000
MAX_DOWNLOADED_DIGESTS = 50
MAX_MANIFEST_BYTES = 64 * 1024 * 1024


class ContentChunk(RequestModel):
    """A part of a file."""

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
    """A request that uploads the next part of each of some files."""

    chunks: list[ContentChunk] = Field(min_length=1, max_length=MAX_CHUNKS)


class MissingContentsResponse(ResponseModel):
    """Those contents of a request that the project does not have yet."""

    missing: dict[str, int] = Field(description="By digest, the `start` of the next chunk to upload.")
    rejected: dict[str, str] = Field(default={}, description="By digest, why a complete upload has been discarded.")


class DownloadedChunksResponse(ResponseModel):
    """The first chunks of the requested contents, in order."""

    chunks: list[ContentChunk]
    missing: list[str] = Field(description="The digests of the contents that the project does not have.")


class DirectoryAccessView(ResponseModel):
    """Whether the workers of a project can use a workflow's directory."""

    is_shared: bool = Field(description="If this is false, the files that the workflow reads must be uploaded.")
