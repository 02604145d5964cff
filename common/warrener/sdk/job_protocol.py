"""Declares what a worker exchanges with the process of a function job.

The worker starts `BOOTSTRAP`, and passes a `JobRequest` as JSON in the variables `WARRENER_CALL_0`, `WARRENER_CALL_1`
and so on, because a single variable is limited to 128 KiB. The request points to a code package, whose special files
are named here. The job writes a `JobAnswer` to the file that `WARRENER_OUTPUT` names.

The process of `@task(worker=…)` exchanges the same records over a socket. See `warrener.sdk.call_server`.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any, Literal, TypedDict

CALL_ENV_PREFIX = "WARRENER_CALL_"
ORIGINS_FILE = ".origins.json"
"""The file of a code package that maps each of its files to the original path, from the workflow's directory."""
CATALOG_FILE = ".catalog.json"
"""The file of a code package with the `fingerprints` of its functions, and the contents of its `software` files."""
PICKLED_MODULE = "__pickled__"
"""The directory of a code package with the pickled functions. It takes the place of the module in their names."""
COMMAND_LINE_FILE = ".command-line"
"""The file of a code package with the pickled `sys.argv` of the program that has started the run, if one has."""
EXECUTOR_SUFFIX = "_executor"
"""Ends the name of a pickled function that an `Executor` calls. See `is_executor_call`."""
REQUESTS_PIPE = "to-driver"
REPLIES_PIPE = "from-driver"
"""The names of the pipes in the `results` directory of a workflow function's job."""
BOOTSTRAP = """\
import os, sys
sys.path[:] = filter(None, sys.path)
installed = next(filter(None, (finder.find_spec("warrener", None) for finder in sys.meta_path)), None)
sys.path[:] = [sys.argv[1], *sys.path, sys.argv.pop(1) + "/fallback"]
import warrener
warrener.__path__.extend(installed and installed.submodule_search_locations or ())
import warrener.core
warrener.core.__path__.extend(path + "/core" for path in warrener.__path__[1:])
if "WARRENER_PRELOAD" in os.environ:
    from warrener.runner.function_server import main
else:
    from warrener.sdk.job_main import main
del installed, os, warrener
main()
"""
"""The script for `python -c`. Its argument is the directory with the worker's copy of this package.

The rest of Warrener comes from the environment, if it is installed there. With `WARRENER_PRELOAD`, the process becomes
a server for such jobs.
"""


class _RequiredFields(TypedDict):
    """The fields that every `JobRequest` has. Python 3.9 has no `NotRequired` to mark the others."""

    function: str
    """The function, as `module:qualname`."""
    kwargs: dict[str, Any]
    """The encoded arguments."""
    code: str
    """The directory of the extracted code package."""
    values: str
    """The directory in which to store values."""
    support: str
    """The directory with the stored values of the arguments, and with the list of the job's inputs."""
    site: str
    """The site's directory."""
    directory: str | Literal[False] | None
    """The workflow's directory, if this host has it. It always does unless the job `is_private`."""
    is_private: bool
    """Whether the current directory is deleted after the job, instead of being the workflow's."""
    is_item: bool
    """Whether the task is an item of a map."""
    task: str
    """The run and the name of the task, as `run/name`."""
    pickle_key: str
    """The key that authenticates pickles. See `warrener.sdk.pickling`."""
    state_keys: Sequence[str]
    """The keys of `warrener.sdk.state_encryption`. The first is that of the project."""
    secrets: list[str]
    """The names of the variables that have secrets."""
    masks: Sequence[str]
    """The secrets among the arguments. See `warrener.sdk.values.secret_arguments`."""
    run: str
    """The ID of the run."""
    journal: str
    """The directory of the chain's write log, or empty if this host lacks it. See `warrener.sdk.watching.write_log`."""
    attempt: str
    """The name of the attempt in the write log."""
    writer: str
    """The name of the call in the write log."""
    is_dynamic: bool
    """Whether a workflow function has called the function."""


class JobRequest(_RequiredFields, total=False):
    """Describes one call of a function. A job gets all fields, and a call of `@task(worker=…)` lacks those below."""

    is_strict: bool
    """Whether it is an error to leave a file in a private directory that is neither declared nor returned."""
    inputs: Sequence[str]
    """The declared inputs, without URLs."""
    outputs: Sequence[str]
    """The declared outputs."""
    chain: str
    """The ID of the first run of the run's chain."""
    is_workflow_function: bool
    """Whether the function is a workflow. See `warrener.sdk.workflow_function.driver_process`."""


class JobAnswer(TypedDict, total=False):
    """The outcome of a call. A job exits with code 0 if its answer has `result`, and with 1 if it has `error`."""

    result: Any
    """The encoded value that the function has returned."""
    files: dict[str, list[str]]
    """With a job's `result`, the paths from `FileWatcher.finish`.

    It also has the `own_variables`, for which the job has not got its caller's value.
    """
    error: str
    """The message of the failure."""
    retry: bool
    """With `error`, whether another attempt could succeed."""
    exception: dict[str, Any]
    """With `error`, the encoded exception, if one was raised. See `warrener.sdk.exceptions`."""


def is_executor_call(function: str) -> bool:
    """Return whether a job's `function` says that the submitting program has encoded and sent all of its arguments."""
    return function.startswith(f"{PICKLED_MODULE}:") and function.endswith(EXECUTOR_SUFFIX)


def get_python_tag() -> str:
    """Return how the name of a pickled function starts, since only the same version of Python can load it."""
    return f"python{sys.version_info[0]}.{sys.version_info[1]}"
