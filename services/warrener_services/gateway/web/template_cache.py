"""Keep compiled templates on disk, as Python does with modules.

Compiling the templates of the Run page takes several times as long as rendering it, and an embedded server often lives
for only one run. The files contain code, so they are stored with the package and not in a shared temporary directory.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from pathlib import Path

import jinja2
from jinja2.bccache import Bucket

_PACKAGE = Path(__file__).parent


class TemplateCache(jinja2.FileSystemBytecodeCache):
    """A cache of compiled templates that does nothing if its directory is not writable."""

    def __init__(self, directory: Path = _PACKAGE / "__pycache__") -> None:
        super().__init__(str(directory), f"template-%s.{sys.implementation.cache_tag}.cache")
        # The compiled code also depends on the options of the environment and on its filters.
        modified = [(_PACKAGE / name).stat().st_mtime_ns for name in ("rendering.py", "formatting.py")]
        self._version = f"{jinja2.__version__} {modified}"

    def get_source_checksum(self, source: str) -> str:
        return super().get_source_checksum(self._version + source)

    def load_bytecode(self, bucket: Bucket) -> None:
        try:
            super().load_bytecode(bucket)
        except Exception:  # noqa: BLE001 - a damaged file can raise anything, and is then replaced
            bucket.reset()

    def dump_bytecode(self, bucket: Bucket) -> None:
        if not sys.dont_write_bytecode:
            with suppress(OSError):
                Path(self.directory).mkdir(exist_ok=True)
                super().dump_bytecode(bucket)
