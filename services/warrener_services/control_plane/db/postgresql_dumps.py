"""Writes dumps of Warrener's tables with `pg_dump`, and loads their rows into any supported PostgreSQL server.

A dump's own statements suit only a server like the one that it came from: they name its schema and extensions, and the
settings of the tools' version. A restore therefore executes none of them. Warrener's migrations create the tables, and
`pg_restore` only decodes the rows and the positions of the sequences, without connecting to a server. The same reader
verifies a new dump, so a dump that passes has everything that a restore takes from it.
"""

# ruff: noqa: S603 - PostgreSQL's own programs, with words that we choose

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import AsyncIterator, Generator, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from itertools import takewhile
from pathlib import Path
from typing import IO, TYPE_CHECKING, NamedTuple

from sqlalchemy import URL

from warrener.core.errors import InvalidRequestError
from warrener_services.control_plane.db import migrations

if TYPE_CHECKING:
    from warrener_services.control_plane.db.failover import PrimaryConnection

_PROGRAM_DIRS = ("usr/lib/postgresql/*/bin", "usr/pgsql-*/bin")
_SCHEMA_ENTRY = re.compile(r" TABLE DATA (.+) restore_points \S.*")
_ENCODING_LINE = re.compile(rb"SET client_encoding = '(\w+)';\n")
_COPY_LINE = re.compile(rb'COPY .*\."?(\w+)"? \((.*)\) FROM stdin;\n')
_SEQUENCE_LINE = re.compile(rb"SELECT pg_catalog\.setval\('.*\.(\w+)', (\d+), (true|false)\);\n")
_END_OF_ROWS = b"\\.\n"
_BATCH_BYTES = 1024 * 1024
_ABSENT_TABLES = {2: {"upload_chunks"}}
"""The tables that a revision's migration keeps, although its release had dropped them."""
_SET_SEQUENCE = """
SELECT setval(sequence.oid, $2, $3) FROM pg_class AS sequence
JOIN pg_depend ON objid = sequence.oid AND classid = 'pg_class'::regclass AND deptype = 'a'
WHERE sequence.oid = to_regclass($1) AND refobjid = ANY($4::text[]::regclass[])
"""
"""Sets a sequence if it belongs to one of some tables. A dump of a whole database may have others."""


class _TableRows(NamedTuple):
    """The rows of a table, as lines in the text format of `COPY`."""

    name: str
    columns: list[str]
    encoding: str
    lines: Iterator[bytes]


class _SequencePosition(NamedTuple):
    name: str
    value: int
    is_used: bool


def write_dump(server: URL, server_version: int, schema: str, revision: int, dump: Path) -> None:
    """Dump Warrener's tables, and nothing else that the database has. Raise `InvalidRequestError` on failure."""
    found = _find_versions("pg_dump")
    if not (usable := [version for version in found if version >= server_version]):
        raise _build_missing_error("pg_dump", server_version)
    given = {
        "PGHOST": server.host, "PGPORT": server.port, "PGUSER": server.username, "PGPASSWORD": server.password,
        "PGDATABASE": server.database, **{f"PG{name.upper()}": value for name, value in server.query.items()},
    }  # fmt: skip
    variables = {name: str(value) for name, value in given.items() if value is not None}  # Arguments are public.
    quoted = schema.replace('"', '""')
    tables = [f'--table="{quoted}".{name}' for name in sorted(migrations.list_table_names(revision))]
    # The oldest version writes the format that most versions of pg_restore can read.
    with _run([found[min(usable)], "--format=custom", "--encoding=UTF8", f"--file={dump}", *tables], variables):
        pass


def verify_dump(dump: Path, revision: int) -> None:
    """Read a dump as a restore does. Raise `InvalidRequestError` if that fails, or a table is missing."""
    for _ in _read_dump(dump, revision):
        pass


def iter_dump_rows(dump: Path, revision: int, columns: Mapping[str, Sequence[str]]) -> Iterator[tuple[str, list[str]]]:
    """Yield some columns of some tables, each row with its table's name. The values keep the escapes of `COPY`."""
    for part in _read_dump(dump, revision):
        if isinstance(part, _TableRows) and part.name in columns:
            positions = [part.columns.index(name) for name in columns[part.name]]
            for line in part.lines:
                values = line.decode(errors="replace").rstrip("\n").split("\t")
                yield part.name, [values[position] for position in positions]


async def load_dump(connection: PrimaryConnection, dump: Path, revision: int, replaced_revision: int) -> None:
    """Replace Warrener's tables with those of a dump, in the connection's transaction.

    Raises:
        InvalidRequestError: If the dump cannot be read.
    """
    tables = sorted(migrations.list_table_names(revision))
    dropped = ", ".join(f'"{name}"' for name in sorted({*tables, *migrations.list_table_names(replaced_revision)}))
    await connection.execute(f"DROP TABLE IF EXISTS {dropped} CASCADE")
    for script in migrations.list_scripts("postgresql")[:revision]:
        await connection.execute(script.read_text(encoding="utf-8"))
    with closing(_read_dump(dump, revision)) as parts:
        for part in parts:
            if isinstance(part, _SequencePosition):
                await connection.execute(_SET_SEQUENCE, *part, tables)
            else:
                source = _join_lines(part.lines)
                await connection.copy_to_table(part.name, source=source, columns=part.columns, encoding=part.encoding)


async def _join_lines(lines: Iterator[bytes]) -> AsyncIterator[bytes]:
    batch = bytearray()
    for line in lines:
        batch += line
        if len(batch) >= _BATCH_BYTES:
            yield bytes(batch)
            batch.clear()
    yield bytes(batch)


def _read_dump(dump: Path, revision: int) -> Generator[_TableRows | _SequencePosition]:
    """Yield the contents of a dump. The lines of a table can be read only until the next item is requested."""
    if not (found := _find_versions("pg_restore")):
        raise _build_missing_error("pg_restore", 15)
    program = found[max(found)]
    unread = migrations.list_table_names(revision)
    encoding = "UTF8"
    with _run([program, "--data-only", f"--schema={_find_schema(program, dump)}", "--file=-", str(dump)]) as output:
        for line in output:
            if match := _ENCODING_LINE.fullmatch(line):
                encoding = match[1].decode()
            elif match := _SEQUENCE_LINE.fullmatch(line):
                yield _SequencePosition(match[1].decode(), int(match[2]), match[3] == b"true")
            elif line.startswith(b"COPY "):
                lines = takewhile(_END_OF_ROWS.__ne__, output)
                if (match := _COPY_LINE.fullmatch(line)) and (name := match[1].decode()) in unread:
                    unread.remove(name)
                    yield _TableRows(name, match[2].decode().replace('"', "").split(", "), encoding, lines)
                for _ in lines:
                    pass
    if unread := unread - _ABSENT_TABLES.get(revision, set()):
        raise InvalidRequestError(f"the dump {dump} cannot be restored, because it lacks the table {min(unread)}")


def _find_schema(program: str, dump: Path) -> str:
    with _run([program, "--list", str(dump)]) as output:
        schemas = _SCHEMA_ENTRY.findall(output.read().decode(errors="replace"))
    if len(schemas) != 1:
        raise InvalidRequestError(
            f"the dump {dump} has Warrener's tables in {len(schemas)} schemas; restore the right one with pg_restore"
        )
    return str(schemas[0])


@contextmanager
def _run(command: list[str], variables: dict[str, str] | None = None) -> Iterator[IO[bytes]]:
    """Yield the output of a client program. If it fails, raise `InvalidRequestError` with its message."""
    with tempfile.TemporaryFile() as errors:
        env = {**os.environ, **(variables or {})}
        with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, stderr=errors) as process:
            assert process.stdout is not None
            yield process.stdout
        if process.returncode:
            errors.seek(0)
            reason = " ".join(errors.read(1000).decode(errors="replace").split()) or f"exit code {process.returncode}"
            if "unsupported version" in reason:
                reason += "; a newer pg_dump has written the backup, so install PostgreSQL's client of that version"
            raise InvalidRequestError(f"{command[0]} failed: {reason}")


def _find_versions(name: str) -> dict[int, str]:
    """Return the path of each installed major version of a client program."""
    paths = [shutil.which(name), *(str(path) for each in _PROGRAM_DIRS for path in Path("/").glob(f"{each}/{name}"))]
    found: dict[int, str] = {}
    for path in filter(None, paths):
        output = subprocess.run([path, "--version"], capture_output=True, text=True, check=False).stdout
        if number := re.search(r"\d+", output):
            found.setdefault(int(number[0]), path)
    return found


def _build_missing_error(name: str, version: int) -> InvalidRequestError:
    return InvalidRequestError(
        f"{name} from PostgreSQL {version} or newer is required on this host; on Debian, run: "
        f"apt-get install postgresql-client-{version}"
    )
