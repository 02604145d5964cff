"""Streams the files that a run has published as one ZIP archive, in constant memory.

`zipfile` writes each checksum after its content if it cannot seek, so no file is read twice or kept. Nothing is
compressed, because large results usually are already, and the gateway's CPU time is shared.
"""

from __future__ import annotations

import re
import stat
import unicodedata
from collections.abc import AsyncGenerator, Iterable, Iterator, Sequence
from contextlib import aclosing
from datetime import datetime
from io import BytesIO, UnsupportedOperation
from itertools import count
from pathlib import PurePosixPath
from zipfile import ZipFile, ZipInfo

from warrener.files.manifest import Entry
from warrener_services.gateway.storage.run_reader import RunReader

_UNSAFE_PATTERN = re.compile(r'[\\/:*?"<>|]|[. ]\Z|\A\Z')
"""What Windows rejects in a name, takes for a separator or a drive, or drops. That includes the last dot of `..`."""
_DEVICE_PATTERN = re.compile(r"\A(?=(?:CON|PRN|AUX|NUL|COM\d|LPT\d) *(?:\.|\Z))", re.IGNORECASE)


class _Pipe(BytesIO):
    """Holds what `ZipFile` has written until it is sent."""

    def tell(self) -> int:
        raise UnsupportedOperation("a response has no position")

    def take(self) -> bytes:
        data = self.getvalue()
        self.seek(0)
        self.truncate()
        return data


def make_safe_name(name: str) -> str:
    """Return a file name that means nothing special to any system or terminal."""
    printable = "".join(character if character.isprintable() else "_" for character in name)
    return _DEVICE_PATTERN.sub("_", _UNSAFE_PATTERN.sub("_", printable))


def iter_member_paths(paths: Iterable[str]) -> Iterator[str]:
    """Yield a safe path for each file. Names get a number if a file system could take them for an earlier one."""
    renamed = {"": ""}
    taken = set[str]()
    for path in paths:
        original = ""
        for name in path.split("/"):
            parent = renamed[original]
            original += f"/{name}"
            if original not in renamed:
                candidates = (f"{parent}/{one}" for one in _iter_numbered(make_safe_name(name)))
                renamed[original] = next(one for one in candidates if _fold(one) not in taken)
                taken.add(_fold(renamed[original]))
        yield renamed[original].removeprefix("/")


def _iter_numbered(name: str) -> Iterator[str]:
    yield name
    path = PurePosixPath(name)
    yield from (f"{path.stem} ({number}){path.suffix}" for number in count(2))


def _fold(path: str) -> str:
    return unicodedata.normalize("NFC", path).casefold()


async def iter_archive(
    reader: RunReader, files: Sequence[Entry], directory: str, modified_at: datetime
) -> AsyncGenerator[bytes]:
    """Yield an archive that has some of a run's files in a directory. After an error, the archive's end is not sent."""
    pipe = _Pipe()
    with ZipFile(pipe, "w") as archive:
        for file, path in zip(files, iter_member_paths(file.path for file in files), strict=True):
            found = await reader.find_file(file.path)
            info = ZipInfo(f"{directory}/{path}", modified_at.timetuple()[:6])
            info.external_attr = (stat.S_IFREG | (0o755 if file.mode & stat.S_IXUSR else 0o644)) << 16
            info.file_size = found.size_bytes  # It decides whether the member needs ZIP64.
            with archive.open(info, "w") as member:
                async with aclosing(reader.read(file.path, found, 0, found.size_bytes)) as parts:
                    async for part in parts:
                        member.write(part)
                        yield pipe.take()
    yield pipe.take()
