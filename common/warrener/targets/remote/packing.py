"""The program for the other host, with all modules that it needs, and its start there.

It is sent once for each of its versions, and kept in the folder of the target under its digest. The host only has to
have Python 3.11 or newer.
"""

from __future__ import annotations

import io
import tarfile
from functools import cache
from hashlib import sha256
from importlib.util import find_spec
from pathlib import Path

from warrener.targets.remote.wire import MARK

_OURS = (
    "__init__.py", "errors.py", "ids.py", "target.py", "files/__init__.py", "files/regular.py", "files/removal.py",
    "files/trees.py", "targets/*.py", "targets/batch/*.py", "targets/batch/systems/*.py", "targets/remote/__init__.py",
    "targets/remote/serve.py", "targets/remote/run_files.py", "targets/remote/wire.py",
)  # fmt: skip

START = f"""
import io, json, os, pathlib, sys, tarfile
asked, answer = sys.stdin.buffer, sys.stdout.buffer
def say(word):
    answer.write({MARK!r} + word + b"\\n"); answer.flush()
said = json.loads(asked.readline().decode())
if sys.version_info < (3, 11):
    say(b"old %d.%d" % sys.version_info[:2]); sys.exit(1)
place = pathlib.Path(said["root"], "bin", said["digest"])
try:
    if not place.exists():
        say(b"send")
        program = asked.read(int(asked.readline()))
        new = place.with_name(".new-%d-%s" % (os.getpid(), said["digest"]))
        new.mkdir(mode=0o700, parents=True)
        with tarfile.open(fileobj=io.BytesIO(program)) as packed:
            packed.extractall(new)
        try:
            new.rename(place)
        except OSError:
            pass
except OSError as error:
    say(b"broken " + str(error).encode()); sys.exit(1)
say(b"ready")
sys.path.insert(0, str(place))
from warrener.targets.remote.serve import main
main(said)
"""
"""The code that the other Python runs: it takes the program in, if it is new, and becomes it.

It reads all that is sent before it gives up, or the sender would see a broken pipe in place of the reason.
"""


@cache
def packed() -> tuple[str, bytes]:
    """Return the program as a tar, and its digest."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        ours, theirs = _folder_of("warrener"), _folder_of("structlog")
        files = [(ours, path) for pattern in _OURS for path in sorted(ours.glob(pattern))]
        files += [(theirs, path) for path in sorted(theirs.glob("*.py"))]
        for root, path in files:
            data = path.read_bytes()
            entry = tarfile.TarInfo(str(path.relative_to(root.parent)))
            entry.size, entry.mode = len(data), 0o600
            tar.addfile(entry, io.BytesIO(data))
    return sha256(buffer.getvalue()).hexdigest()[:32], buffer.getvalue()


def _folder_of(package: str) -> Path:
    spec = find_spec(package)
    assert spec is not None
    assert spec.origin is not None
    return Path(spec.origin).parent
