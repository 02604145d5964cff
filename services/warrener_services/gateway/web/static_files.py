"""Serve the style sheets, scripts and icons of the web UI.

Their URLs contain one hash of all files, so browsers can cache them indefinitely, and modules can import each other
with relative URLs.
"""

from __future__ import annotations

import hashlib
from functools import cache
from pathlib import Path

from fastapi import APIRouter, Response

from warrener.core.errors import NotFoundError

_DIRECTORY = Path(__file__).with_name("static")
_MEDIA_TYPES = {".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}

router = APIRouter()


@cache
def load_static_files() -> dict[str, bytes]:
    """Return the content of each static file, by its name."""
    return {path.name: path.read_bytes() for path in sorted(_DIRECTORY.iterdir()) if path.suffix in _MEDIA_TYPES}


@cache
def get_static_version() -> str:
    """Return a hash that changes whenever any static file does."""
    digest = hashlib.sha256()
    for name, content in load_static_files().items():
        digest.update(name.encode() + b"\0" + content)
    return digest.hexdigest()[:12]


@router.get("/static/{version}/{name}")
async def get_static_file(version: str, name: str) -> Response:
    """Return a static file."""
    content = load_static_files().get(name)
    if content is None:
        raise NotFoundError("there is no such static file; reload the page")
    # During an upgrade, a page can come from a gateway of another version. Its URLs must not be cached with our files.
    caching = "public, max-age=31536000, immutable" if version == get_static_version() else "no-store"
    return Response(content, media_type=_MEDIA_TYPES[Path(name).suffix], headers={"Cache-Control": caching})
