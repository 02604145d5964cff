"""Read the modules of a Python workflow from its upload."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from warrener.core.errors import NotFoundError
from warrener.core.json_utils import Json
from warrener.files.manifest import FUNCTIONS_DIR
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.permissions import current_access, is_allowed
from warrener_services.gateway.routes.uploads import read_manifest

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
            _, manifest = await read_manifest(gateway, project, spec.get("code", ""))
    except NotFoundError:
        return Source(problem="No Python code is stored for this workflow.")
    modules = (entry for entry in manifest.select(FUNCTIONS_DIR) if entry.path.endswith(".py") and entry.size_bytes)
    files = {entry.path.removeprefix(f"{FUNCTIONS_DIR}/"): entry for entry in modules}
    if not files:
        return Source(problem="The functions were not defined in a file, but for example in a notebook.")
    own = spec.get("function", "").partition(":")[0].replace(".", "/") + ".py"
    path = next(name for name in (path, own, *files) if name in files)
    file = files[path]
    row = (await gateway.read(lambda tx: tx.uploads.list_contents(project, [file.digest]))).get(file.digest)
    chunk = await gateway.read(lambda tx: tx.uploads.get_chunk(row, 0)) if row else None
    head = (chunk or b"")[:_MAX_BYTES]
    return Source([*files], path, head.decode(errors="replace"), len(head) < file.size_bytes)
