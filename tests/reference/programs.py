"""The programs that generated tasks run, and the external state that they read and write.

The interpreter and the simulated workers run the same programs. A result spells out everything that it was computed
from, such as `t2(x=1 t0=t0(source=3))`, so a stale input shows in the result.

A task is identified by its name: `t1`, or `t1[2]` for an item. Files are named after the task that made them.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

_MAX_RESULT_LENGTH = 200
_INSTRUCTIONS = ("program", "label", "reads", "source", "writes")


@dataclass
class ExternalState:
    """The files that the tasks of one run have created outside Warrener."""

    files: dict[str, Any] = field(default_factory=dict)


def get_program_args(body: dict[str, Any]) -> dict[str, Any]:
    """Return the arguments in a rendered `call` or `job` spec. A job has them as JSON in its environment."""
    if "function" in body:
        return body["args"]
    return {name: json.loads(value) for name, value in body["env"].items() if not name.startswith("WARRENER_")}


def run_program(args: dict[str, Any], task: str, state: ExternalState, read_source: Callable[[str], int]) -> Any:
    """Run the program of one task.

    Args:
        args: The rendered arguments. `program` is `compute` or `list`. `reads` names files, and `t0[]` among them
            is the item of `t0` with this task's index. The arguments that are not instructions are inputs.
        task: The name of the task.
        state: The files of the run.
        read_source: Returns the current version of the external data source for the task with the given name.

    Returns:
        The output of the task.
    """
    program = args["program"]
    inputs = {name: value for name, value in args.items() if name not in _INSTRUCTIONS}
    inputs |= {
        f"<{name}": state.files.get(name.replace("[]", task[task.find("[") :])) for name in args.get("reads", ())
    }
    if args.get("source"):
        inputs["source"] = read_source(task)
    result = _format_result(args["label"], inputs)
    if args.get("writes"):
        state.files[task] = result
    if program == "list":
        checksum = int(_digest(result), 16)
        return [checksum % 5 + n for n in range(checksum % 7 % 4)]
    return result


def _format_result(label: str, inputs: dict[str, Any]) -> str:
    parts = (
        f"{name}={value if isinstance(value, str) else json.dumps(value, sort_keys=True)}"
        for name, value in sorted(inputs.items())
    )
    text = f"{label}({' '.join(parts)})".replace('"', "")
    return text if len(text) <= _MAX_RESULT_LENGTH else f"{label}(#{_digest(text)})"


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:8]
