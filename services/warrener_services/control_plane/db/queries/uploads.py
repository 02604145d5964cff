"""SQL queries for the uploads of clients. Their contents are in the gateway's store, and never in the database."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import asdict
from datetime import datetime

from sqlalchemy import bindparam, delete, select, update

from warrener_services.control_plane.db.queries.base import BaseQueries, build_upsert
from warrener_services.control_plane.db.rows.runs import SentContentRow, UploadRow
from warrener_services.control_plane.db.tables import runs, sent_contents, upload_chunks, uploads, workflows

_SELECT_MANIFESTS = select(uploads).filter_by(digest=bindparam("digest"))


class UploadQueries(BaseQueries):
    """Queries for the manifests that workflows may refer to, and for who has sent which content."""

    def register(self, row: UploadRow) -> None:
        """Record a manifest. One that is known already keeps its key, so that its links stay valid."""
        self._connection.execute(build_upsert(uploads, self._dialect, keep_existing=True), asdict(row))
        same = update(uploads).filter_by(project=row.project, digest=row.digest)
        self._connection.execute(same.values(used_at=row.used_at))

    def get_manifest(self, project: str, digest: str) -> UploadRow | None:
        return next((row for row in self.list_manifests(digest) if row.project == project), None)

    def list_manifests(self, digest: str) -> list[UploadRow]:
        """Return the copies of a manifest in all projects."""
        return [UploadRow(*row) for row in self._connection.execute(_SELECT_MANIFESTS, {"digest": digest})]

    def list_chunked(self) -> list[tuple[str, str]]:
        """Return the project and the digest of each content that is still in `upload_chunks`."""
        query = select(*upload_chunks.c["project", "digest"]).distinct()
        return [(row.project, row.digest) for row in self._connection.execute(query)]

    def get_chunk(self, project: str, digest: str, start: int) -> bytes | None:
        """Return the chunk of such a content that starts at an offset, if there is one."""
        query = select(upload_chunks.c.content).filter_by(project=project, digest=digest, start=start)
        chunk: bytes | None = self._connection.scalar(query)
        return chunk

    def delete_chunks(self, project: str, digest: str) -> None:
        self._connection.execute(delete(upload_chunks).filter_by(project=project, digest=digest))

    def record_sent(self, rows: Collection[SentContentRow]) -> None:
        """Record that users have sent all bytes of some contents."""
        self._upsert(sent_contents, [asdict(row) for row in rows])

    def list_sent(self, project: str, sender: str, digests: Collection[str]) -> set[str]:
        """Return those of some contents that a user has sent."""
        query = select(sent_contents.c.digest).filter_by(project=project, sender=sender)
        return {*self._connection.scalars(query.where(sent_contents.c.digest.in_(digests)))}

    def delete_unused(self, project: str, used: Collection[str], before: datetime, *, is_dry_run: bool) -> set[str]:
        """Forget a project's manifests that were registered before a time and are not `used`, and return the others.

        The manifests of unfinished runs stay too, because a run may have started since `used` was determined.
        """
        unfinished = select(workflows.c.package).join(runs, runs.c.digest == workflows.c.digest)
        unfinished = unfinished.where(runs.c.finished_at.is_(None), runs.c.project == project).distinct()
        used = {*used, *self._connection.scalars(unfinished)}
        rows = [UploadRow(*row) for row in self._connection.execute(select(uploads).filter_by(project=project))]
        kept = {row.digest for row in rows if row.digest in used or row.used_at >= before}
        if not is_dry_run:
            for row in (row for row in rows if row.digest not in kept):
                self._connection.execute(delete(uploads).filter_by(project=project, digest=row.digest))
            self._connection.execute(
                delete(sent_contents).filter_by(project=project).where(sent_contents.c.at < before)
            )
        return kept
