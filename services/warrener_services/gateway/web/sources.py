"""Read the modules of a Python workflow from its upload."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from warrener.core.errors import NotFoundError
from warrener.files.manifest import FUNCTIONS_DIR
from warrener.formats.json_utils import Json
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.permissions import current_access, is_allowed

_MAX_BYTES = 64 * 1024


class Source(NamedTuple):
    """The paths of all modules and the text of one of them, or the reason why they cannot be shown."""

    paths: Sequence[str] = ()
    path: str = ""
    text: str = ""
    is_partial: bool = False
    problem: str = ""


async def load_source(gateway: GatewayContext, project: str, spec: Mapping[str, Json], path: str) -> Source:
    """Return a module of the `code` of a function's spec, by default the one with its `function`."""
    if not is_allowed(current_access.get().caller, "GET /api/v1/uploads/manifests/{digest}", project):
        return Source(problem="Only those who may submit runs to this project can read its code.")
    try:
        async with gateway.manifest_check_lock:
            manifest = await gateway.contents.read_manifest(project, spec.get("code", ""))
    except NotFoundError:
        return Source(problem="No Python code is stored for this workflow.")
    modules = (entry for entry in manifest.select(FUNCTIONS_DIR) if entry.path.endswith(".py") and entry.size_bytes)
    files = {entry.path.removeprefix(f"{FUNCTIONS_DIR}/"): entry for entry in modules}
    if not files:
        return Source(problem="The functions were not defined in a file, but for example in a notebook.")
    own = spec.get("function", "").partition(":")[0].replace(".", "/") + ".py"
    path = next(name for name in (path, own, *files) if name in files)
    file = files[path]
    head = b""
    with suppress(OSError):
        parts = gateway.contents.read(project, file.digest, 0, min(file.size_bytes, _MAX_BYTES))
        head = b"".join([part async for part in parts])
    return Source([*files], path, head.decode(errors="replace"), len(head) < file.size_bytes)
