"""Captures the state of the program that starts a run, for its workflow function. See `warrener.sdk.caller_state`."""

from __future__ import annotations

import hashlib
import sys
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

from warrener.core.json_utils import Json
from warrener.files.manifest import FUNCTIONS_DIR, VARIABLES_DIR
from warrener.sdk.caller_state import Baseline, Caller, ImportValues
from warrener.sdk.conversion import get_module_name
from warrener.sdk.decorators import WorkflowFunction
from warrener.sdk.encoding import STATE_ARGUMENT, TAG, VALUE
from warrener.sdk.job import COMMAND_LINE_FILE
from warrener.sdk.random_streams import draw_seeds
from warrener.sdk.storage import ConstantStore, build_reference


class RunState(NamedTuple):
    """What a workflow function gets from the program that starts it.

    Attributes:
        arguments: The hidden arguments of the function.
        modules: The modules that the values in them need.
        identity: What distinguishes them from those of other work. Seeds and timestamps do not.
    """

    arguments: dict[str, Json]
    modules: frozenset[str]
    identity: Json


def capture_run_state(
    workflow: WorkflowFunction[..., Any], constants: ConstantStore, imports_dir: Path | None
) -> RunState:
    """Capture the state of this process, and add its values and the command line to `constants`.

    Args:
        workflow: The workflow to run.
        constants: The values of its code package.
        imports_dir: A private directory that exists until the run has started, for the values of this import.

    Raises:
        SerializationError: If a variable has changed since the import, but cannot be sent.
    """

    def store(data: bytes) -> Json:
        digest = hashlib.sha256(data).hexdigest()
        constants.files[f"{VARIABLES_DIR}/{digest}".removeprefix(f"{FUNCTIONS_DIR}/")] = data
        return build_reference(digest, "bytes")

    baseline = workflow.baseline or Baseline(str(Path.cwd()), is_complete=False)
    caller = Caller(baseline, store, ImportValues(str(imports_dir)) if imports_dir else None)
    hidden = caller.capture(workflow.function)
    state = hidden.setdefault(STATE_ARGUMENT, {})
    state["seeds"] = draw_seeds()
    constants.files[COMMAND_LINE_FILE] = caller.pickle(sys.argv, "the command line")
    names = (code.__name__ if isinstance(code, ModuleType) else getattr(code, "__module__", "") for code in caller.code)
    modules = {*names, *(name.partition(":")[0] for name in state.get("values", ()))}
    arguments = {name: {TAG: "result", VALUE: value} for name, value in hidden.items()}
    return RunState(arguments, frozenset(map(get_module_name, filter(None, modules))), state.get("values"))
