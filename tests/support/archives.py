"""Read archive files as an administrator would."""

import gzip
import json
from pathlib import Path
from typing import Any


def read_archive(directory: Path, pattern: str = "*.jsonl.gz") -> list[dict[str, Any]]:
    """Return the rows of the matching files, in the order of their names."""
    paths = sorted(directory.glob(pattern))
    return [json.loads(line) for path in paths for line in gzip.decompress(path.read_bytes()).splitlines()]
