"""Removes the images that Warrener has pulled into the store of Docker or Podman.

The store is shared with the user and with other sites, so the references are counted in the store itself. Each
environment that uses an image which Warrener has pulled gives it a *usage tag* in the image's own repository:
`debian:12-warrener-ID` if Warrener has created the tag `debian:12`, or `debian:warrener-ID` for a digest. Cleanup
removes the usage tag with its environment, and `debian:12` with its last usage tag. The image goes when no tag is left.
An image without a usage tag is never touched.

This module also runs in the remote helper, so it may import only the standard library.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path

from warrener.fs.safe_io import read_regular_file

IMAGE_RECORD = ".image"
"""The file in an environment's directory that has the engine's program and the ID in the usage tag."""
SIF_NAME = "image.sif"
_RECORD_PATTERN = re.compile(r"(docker|podman) ([0-9a-f]{12})")  # Jobs can write the file, so it holds no command.
_USAGE_PATTERN = re.compile(r"[:-]warrener-[0-9a-f]{12}$")
_MAX_RECORD_BYTES = 100
_ENGINE_TIMEOUT_S = 60.0


def get_engine_marker(engine: str) -> str:
    """Return the name of the file in an environment's directory which shows that this engine has pulled its image."""
    return f".engine-{engine}"


def format_usage_tag(repository: str, tag: str, usage_id: str) -> str:
    """Return the full name of a usage tag. `tag` is empty for a digest, and `usage_id` has 12 hexadecimal digits."""
    return f"{repository}:{tag}{'-' if tag else ''}warrener-{usage_id}"


def parse_usage_tag(name: str) -> str | None:
    """Return the `REPOSITORY:TAG` or `REPOSITORY` that a usage tag stands for, or `None` for any other name."""
    found = _USAGE_PATTERN.search(name)
    return name[: found.start()] if found else None


def release_image(directory: Path) -> bool:
    """Remove an environment's usage tag, and its image if nothing else refers to it. This function blocks.

    Returns:
        Whether the environment may be removed. It has to stay for a later cleanup while a container uses the image.

    Raises:
        OSError: If the engine fails.
    """
    try:
        record = _RECORD_PATTERN.fullmatch(read_regular_file(directory / IMAGE_RECORD, _MAX_RECORD_BYTES).decode())
    except (OSError, UnicodeDecodeError):
        return True
    if record is None or not shutil.which(program := record[1]):
        return True
    images: dict[str, set[str]] = {}
    for line in _run(program, "images", "--no-trunc", "--format={{.ID}} {{.Repository}}:{{.Tag}}").splitlines():
        image, _, name = line.removeprefix("sha256:").partition(" ")
        if not name.endswith(":<none>"):
            images.setdefault(image, set()).add(name)
    for image, names in images.items():
        if not (own := {name for name in names if name.endswith(f"warrener-{record[2]}")}):
            continue
        if _run(program, "ps", "--all", "--quiet", f"--filter=ancestor={image}").strip():
            return False
        pulled = names.intersection({*map(parse_usage_tag, own)} - {*map(parse_usage_tag, names - own)})
        _run(program, "rmi", *pulled, *own)
        if names == pulled | own:
            with suppress(OSError):  # It is already gone, unless the engine counts its digest as another name.
                _run(program, "rmi", image)
    return True


def _run(*argv: str) -> str:
    try:
        done = subprocess.run(  # noqa: S603 - the program is Docker or Podman
            argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=_ENGINE_TIMEOUT_S, check=False
        )
    except subprocess.TimeoutExpired:
        problem = f"no answer within {_ENGINE_TIMEOUT_S:.0f} s"
    else:
        if done.returncode == 0:
            return done.stdout
        problem = done.stderr.strip()
    raise OSError(f"its image cannot be removed: {problem}; make `{argv[0]} {argv[1]}` work, and clean again")
