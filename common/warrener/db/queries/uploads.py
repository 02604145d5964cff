"""SQL queries for the files that clients upload. They are in the database, so that every gateway can serve them.

Each project has its own copy of a content, because knowing a digest must not give access to it. A content was always
used at least as recently as any manifest that lists it, so `collect` need not read the recent manifests.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection
from dataclasses import asdict
from datetime import datetime

from sqlalchemy import bindparam, delete, exists, func, insert, select, update

from warrener.db.queries.base import BaseQueries, build_upsert
from warrener.db.rows.runs import UploadRow
from warrener.db.tables import runs, upload_chunks, uploads, workflows
from warrener.files.manifest import Manifest

_BATCH_ROWS = 500
_MAX_DELETED_BYTES = 64 * 1024 * 1024
_SELECT_MANIFESTS = select(uploads).filter_by(digest=bindparam("digest"), is_manifest=True)


class UploadQueries(BaseQueries):
    """Queries for uploaded contents and their chunks."""

    def list_contents(
        self, project: str, digests: Collection[str], now: datetime | None = None
    ) -> dict[str, UploadRow]:
        """Return the contents that a project has, in whole or in part. With `now`, also record that they are needed."""
        found = dict[str, UploadRow]()
        ordered = sorted(digests)
        for start in range(0, len(ordered), _BATCH_ROWS):
            named = (uploads.c.project == project) & uploads.c.digest.in_(ordered[start : start + _BATCH_ROWS])
            if now is not None:
                day = _to_day(now)
                self._connection.execute(update(uploads).where(named, uploads.c.used_at < day).values(used_at=day))
            found |= {row.digest: UploadRow(*row) for row in self._connection.execute(select(uploads).where(named))}
        return found

    def get_used_bytes(self, project: str) -> int:
        """Return the size of a project's contents, including the parts that are still to be uploaded."""
        return int(self._connection.scalar(select(func.sum(uploads.c.size_bytes)).filter_by(project=project)) or 0)

    def start(self, row: UploadRow) -> None:
        """Begin to receive a content, unless another request has done so."""
        values = asdict(row) | {"used_at": _to_day(row.used_at)}
        self._connection.execute(build_upsert(uploads, self._dialect, keep_existing=True), values)

    def append(self, project: str, digest: str, start: int, content: bytes, *, is_verified: bool) -> None:
        """Add a chunk if it continues an unfinished content. `is_verified` says that the chunk is the whole of it."""
        end = start + len(content)
        names = {"project": project, "digest": digest}
        fits = uploads.c.size_bytes == end if is_verified else uploads.c.size_bytes >= end
        unfinished = update(uploads).filter_by(**names, received_bytes=start, is_verified=False).where(fits)
        if (
            self._connection.execute(unfinished.values(received_bytes=end, is_verified=is_verified)).rowcount
            and content
        ):
            row = {**names, "start": start, "checksum": zlib.crc32(content), "content": content}
            self._connection.execute(insert(upload_chunks), row)

    def get_chunk(self, row: UploadRow, start: int) -> bytes | None:
        """Return the chunk that starts at an offset, or None if there is none or it is damaged."""
        query = select(upload_chunks).filter_by(project=row.project, digest=row.digest, start=start)
        if (chunk := self._connection.execute(query).first()) is None:
            return b"" if start == row.size_bytes else None
        return bytes(chunk.content) if zlib.crc32(chunk.content) == chunk.checksum else None

    def read(self, row: UploadRow) -> bytes | None:
        """Return the whole of a content, or None if it is damaged."""
        content = bytearray()
        while chunk := self.get_chunk(row, len(content)):
            content += chunk
        return None if chunk is None else bytes(content)

    def is_chunk_start(self, row: UploadRow, start: int) -> bool:
        query = select(upload_chunks.c.start).filter_by(project=row.project, digest=row.digest, start=start)
        return start == 0 or self._connection.scalar(query) is not None

    def mark(self, row: UploadRow, *, is_manifest: bool = False) -> None:
        """Record that a content has been verified, unless it has been replaced since the row was read."""
        same = update(uploads).filter_by(project=row.project, digest=row.digest, key=row.key)
        self._connection.execute(same.values(is_verified=True, is_manifest=uploads.c.is_manifest | is_manifest))

    def delete(self, row: UploadRow) -> None:
        """Delete a content, unless it has been replaced or used since the row was read."""
        names = {"project": row.project, "digest": row.digest}
        if self._connection.execute(delete(uploads).filter_by(**names, key=row.key, used_at=row.used_at)).rowcount:
            self._connection.execute(delete(upload_chunks).filter_by(**names))

    def get_manifest(self, project: str, digest: str) -> UploadRow | None:
        return next((row for row in self.list_manifests(digest) if row.project == project), None)

    def list_manifests(self, digest: str) -> list[UploadRow]:
        """Return the copies of a manifest in all projects."""
        return [UploadRow(*row) for row in self._connection.execute(_SELECT_MANIFESTS, {"digest": digest})]

    def delete_unused(self, project: str, kept: Collection[str], now: datetime, *, is_dry_run: bool) -> list[int]:
        """Delete the submitted uploads whose manifests are not `kept`, and return the sizes of the deleted contents.

        An upload that no definition refers to may be about to be submitted, and is left to `collect`. `kept` was
        determined at `now`, so the uploads of the runs since then are kept too.
        """
        is_submitted = exists().where(workflows.c.package == uploads.c.digest)
        used = set[str]()
        unused = set[str]()
        recent = select(workflows.c.package).join(runs, runs.c.digest == workflows.c.digest)
        kept = {*kept, *self._connection.scalars(recent.where(runs.c.finished_at.is_(None), runs.c.accepted_at >= now))}
        query = select(uploads, is_submitted).where(uploads.c.project == project, uploads.c.is_manifest)
        for *fields, was_submitted in self._connection.execute(query).all():
            row = UploadRow(*fields)
            is_used = row.digest in kept or not was_submitted
            if (data := self.read(row)) is None and is_used:
                return []  # It might list any content.
            (used if is_used else unused).update([row.digest], (e.digest for e in Manifest.from_bytes(data or b"[]")))
        rows = self.list_contents(project, unused - used).values()
        for row in () if is_dry_run else rows:
            self.delete(row)
        return [row.size_bytes for row in rows]

    def collect(self, before: datetime, now: datetime) -> int:
        """Renew or delete a few contents that were last used before a time, and return how many.

        A manifest that a stored definition refers to is renewed with all that it lists. Repeat until the result is 0.
        """
        old = select(uploads).where(uploads.c.used_at < _to_day(before))
        is_used = exists().where(workflows.c.package == uploads.c.digest)
        if (
            found := self._connection.execute(old.filter_by(is_manifest=True).where(is_used).limit(1)).first()
        ) is not None:
            row = UploadRow(*found)
            entries = Manifest.from_bytes(self.read(row) or b"[]")
            return len(self.list_contents(row.project, {row.digest, *(entry.digest for entry in entries)}, now))
        count = size_bytes = 0
        # Manifests go first, so that no workflow can refer to one that has lost some of its files.
        for found in self._connection.execute(old.order_by(uploads.c.is_manifest.desc()).limit(_BATCH_ROWS)).all():
            self.delete(UploadRow(*found))
            count = count + 1
            size_bytes = size_bytes + found.size_bytes
            if size_bytes > _MAX_DELETED_BYTES:
                break
        return count


def _to_day(moment: datetime) -> datetime:
    """Round a time down, so that a content which is used often is rarely written."""
    return moment.replace(hour=0, minute=0, second=0, microsecond=0)
