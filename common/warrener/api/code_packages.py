"""REST models for uploading code packages to the gateway."""

from __future__ import annotations

from pydantic import ConfigDict, Field

from warrener.api.base import RequestModel, ResponseModel
from warrener.fs.code_package import MAX_PACKAGE_CHUNKS, PACKAGE_CHUNK_BYTES
from warrener.messages.base import DigestText


class PackageChunkListRequest(RequestModel):
    """A request that lists the chunks of a code package for the gateway to store."""

    chunks: list[DigestText] = Field(
        min_length=1, max_length=MAX_PACKAGE_CHUNKS, description="The SHA-256 digests of the chunks, in order."
    )


class UploadPackageChunkRequest(RequestModel):
    """A request that uploads one chunk of a code package."""

    model_config = ConfigDict(val_json_bytes="base64")

    content: bytes = Field(
        min_length=1, max_length=PACKAGE_CHUNK_BYTES, description="The content of the chunk, encoded in Base64."
    )


class MissingChunksResponse(ResponseModel):
    """The chunks that still have to be uploaded. If there are none, the gateway has stored the package."""

    missing: list[DigestText] = Field(max_length=MAX_PACKAGE_CHUNKS)
