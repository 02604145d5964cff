"""Generate the reference of the public Python API, as directives for Sphinx's autodoc."""

from __future__ import annotations

import inspect
from collections.abc import Iterator

import warrener
from docs_site.markdown import join_blocks

_SECTIONS = {
    "Writing workflows": (
        "task", "sdk.options.TaskOptions", "sdk.decorators.TaskFunction",
        "workflow", "sdk.options.WorkflowOptions", "sdk.decorators.WorkflowFunction",
        "shell", "Future", "as_completed", "now", "sleep", "approve", "wait_for", "current_run",
        "sdk.futures.CurrentRun", "File", "Dataset", "progress", "last_progress",
    ),
    "Clients": ("Client", "client.sync_client.Run", "RunRequest", "AsyncClient"),
    "Executor": ("Executor",),
}  # fmt: skip
"""The names of each section, relative to `warrener`. Those with a dot are types that exported names use."""

_OPTIONS = {
    "AsyncClient": [],  # Its methods are those of `Client`.
    "RunRequest": [":members:", ":undoc-members:", ":exclude-members: model_config"],
    "sdk.decorators.TaskFunction": [":members: submit, map, submit_map, options"],
    "sdk.decorators.WorkflowFunction": [":members: run, options"],
}


def render() -> str:
    """Return the sections. An exported name that `_SECTIONS` does not list goes under "Exceptions" or "Other names"."""
    sections = {title: list(names) for title, names in _SECTIONS.items()}
    for name in sorted(set(warrener.__all__).difference(*_SECTIONS.values())):
        sections.setdefault("Exceptions" if name.endswith("Error") else "Other names", []).append(name)
    blocks = []
    for title, names in sections.items():
        blocks += [f"## {title}", *("\n".join(["```{eval-rst}", *_iter_directive(name), "```"]) for name in names)]
    return join_blocks(blocks)


def _iter_directive(name: str) -> Iterator[str]:
    if name == "shell":  # It is an instance, whose class has the documentation.
        yield from (".. py:data:: warrener.shell", "", "   The instance of `Shell` that workflows use.", "")
        yield from (
            ".. autoclass:: warrener.sdk.decorators.Shell()",
            "   :members: __call__, submit, map, submit_map, options",
        )
    elif name.endswith("Error"):
        yield from (f".. autoexception:: warrener.{name}", "   :show-inheritance:")
    elif inspect.isfunction(getattr(warrener, name, None)):
        yield f".. autofunction:: warrener.{name}"
    else:
        yield f".. autoclass:: warrener.{name}{'()' if '.' in name else ''}"
        yield from (f"   {option}" for option in _OPTIONS.get(name, [":members:"]))
