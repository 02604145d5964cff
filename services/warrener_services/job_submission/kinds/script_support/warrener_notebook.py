"""Executes the notebook of a job with nbclient, and saves a copy with its outputs after each cell.

The job's own Python runs this module, and is also the kernel, whichever kernel the notebook names. The module must work
with Python 3.9. Besides the standard library and its neighbours, it imports only Jupyter's packages, which the job's
environment provides.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import sys
import tempfile
from importlib.util import find_spec
from pathlib import Path
from typing import Any

_PACKAGES = ("nbclient", "ipykernel")
_OWN_DIR = str(Path(__file__).absolute().parent)
_PREAMBLE_TAG = "snakemake-job-properties"
"""Marks the cell with the object of an earlier job, which Snakemake leaves in the notebooks that it has executed."""
_PREAMBLE = """\
__import__("sys").path.append({directory!r})
snakemake = __import__("warrener_script").prepare_kernel()
__import__("warrener_kernel").configure_shell(get_ipython(), {interpreter!r})
"""
_SUCCESS_CODES = ("", "0", "None", "False")
"""The texts of a `SystemExit` with which a script would succeed."""
_COLOR_PATTERN = re.compile(r"\x1b\[[0-9;]*m")
_MAX_TEMP_DIR_BYTES = 60
"""A socket's path has at most about 100 bytes."""


class _NotebookError(Exception):
    """The notebook cannot be executed, or has failed."""


def run_notebook(path: str, copy_path: str, params: dict[str, Any] | list[Any], interpreter: list[str]) -> int:
    """Execute a notebook in the current directory, and return an exit code.

    Args:
        path: The notebook.
        copy_path: Where to save it with its outputs.
        params: The values for its variables.
        interpreter: The program and the arguments that come before the text of a `!` command.
    """
    try:
        if missing := [name for name in _PACKAGES if find_spec(name) is None]:
            raise _NotebookError(  # noqa: TRY301
                f"cannot execute {path}: the job's Python ({sys.executable}) lacks {' and '.join(missing)}; add "
                f"{' and '.join(_PACKAGES)} to the project's environment, or to the task's `pip` or `conda`"
            )
        _Execution(path, Path(copy_path), params, interpreter).run()
    except _NotebookError as error:
        sys.stderr.write(f"{error}\n")
        return 1
    return 0


def _read_notebook(path: str) -> Any:
    """Return a Python notebook without its outputs, in the current format."""
    import nbformat

    try:
        notebook = nbformat.read(path, as_version=4)
    except (ValueError, AttributeError, TypeError, nbformat.ValidationError) as error:
        message = f"{path} is not a valid notebook ({str(error)[:200]}); open it in Jupyter, and save it again"
        raise _NotebookError(message) from None
    metadata = notebook.metadata
    language = metadata.get("kernelspec", {}).get("language") or metadata.get("language_info", {}).get("name")
    if language and not language.lower().startswith("python"):
        raise _NotebookError(
            f"{path} is a notebook in {language}, but `script` executes only those in Python; start it with `shell`, "
            f"as in: jupyter execute {shlex.quote(path)}"
        )
    for cell in notebook.cells:
        if cell.cell_type == "code":
            cell.update(outputs=[], execution_count=None)
    return nbformat.v4.upgrade(notebook)


def _list_cells(path: str, notebook: Any, params: dict[str, Any] | list[Any]) -> Any:
    """Return the cells to execute, each after its number in the user's file."""
    parameters = __import__("warrener_parameters")
    cells = [parameters.NumberedCell(number, cell) for number, cell in enumerate(notebook.cells, 1)]
    try:
        return parameters.inject_parameters([one for one in cells if not one.has_tag(_PREAMBLE_TAG)], params)
    except parameters.ParameterError as error:
        raise _NotebookError(f"{path} was not executed: {error}") from None


class _Execution:
    """One execution of a notebook."""

    def __init__(self, path: str, copy_path: Path, params: dict[str, Any] | list[Any], interpreter: list[str]) -> None:
        self._path = path
        self._copy_path = copy_path
        self._interpreter = interpreter
        self._notebook = _read_notebook(path)
        cells = _list_cells(path, self._notebook, params)
        self._notebook.cells = [cell for _, cell in cells]
        self._cell_numbers = [number for number, _ in cells]
        self._cell_index = 0
        self._client: Any = None

    def run(self) -> None:
        from nbclient.exceptions import CellExecutionError, DeadKernelError

        self._save()
        sys.stderr.write(f"note: the executed notebook is saved as {self._copy_path}\n")
        is_short = len(os.fsencode(tempfile.gettempdir())) <= _MAX_TEMP_DIR_BYTES
        try:
            with tempfile.TemporaryDirectory(dir=None if is_short else "/tmp") as directory:  # noqa: S108
                self._execute(directory)
        except CellExecutionError as error:
            outputs = self._notebook.cells[self._cell_index].outputs
            if error.ename == "SystemExit" and error.evalue in _SUCCESS_CODES:
                return
            lines = [line for output in outputs for line in output.get("traceback", ())]
            sys.stderr.write(_COLOR_PATTERN.sub("", "\n".join(lines)) + "\n")
            message = f"{error.ename}: {error.evalue}"
            raise _NotebookError(f"{self._locate_cell()} has failed (see {self._copy_path}): {message}") from None
        except DeadKernelError:
            raise _NotebookError(
                f"the kernel has died in {self._locate_cell()}; if it has run out of memory, raise `resources.memory`"
            ) from None
        finally:
            self._save()

    def _execute(self, temp_dir: str) -> None:
        from jupyter_client.kernelspec import NATIVE_KERNEL_NAME, KernelSpecManager
        from jupyter_client.manager import AsyncKernelManager
        from nbclient import NotebookClient

        # Without directories to search, the only kernel is this Python. Sockets in a private directory keep the host's
        # other users out, and concurrent jobs do not race for ports.
        manager = AsyncKernelManager(
            kernel_name=NATIVE_KERNEL_NAME,
            kernel_spec_manager=KernelSpecManager(kernel_dirs=[]),
            transport="ipc",
            connection_file=f"{temp_dir}/kernel.json",
        )
        self._client = NotebookClient(
            self._notebook,
            km=manager,
            timeout=None,  # The task's own timeout applies, also to the kernel's start.
            startup_timeout=sys.maxsize,
            record_timing=False,
            on_notebook_start=self._prepare_kernel,
            on_cell_execute=self._begin_cell,
            on_cell_executed=self._end_cell,
        )
        # The startup files of the user's own IPython must not change the results.
        self._client.execute(cleanup_kc=True, env={**os.environ, "IPYTHONDIR": temp_dir})

    async def _prepare_kernel(self, **_: Any) -> None:
        code = _PREAMBLE.format(directory=_OWN_DIR, interpreter=self._interpreter)
        reply = (await self._client.kc.execute(code, silent=True, store_history=False, reply=True))["content"]
        if reply["status"] != "ok":
            problem = f"{reply.get('ename')}: {reply.get('evalue')}"
            raise _NotebookError(f"cannot give {self._path} the snakemake object ({problem}); check its environment")

    def _begin_cell(self, cell_index: int, **_: Any) -> None:
        self._cell_index = cell_index

    def _end_cell(self, cell: Any, **_: Any) -> None:
        """Copy what a cell has printed to the job's log, and save the notebook, because the job may be killed."""
        for output in cell.outputs:
            if output.output_type == "stream":
                stream = sys.stderr if output.name == "stderr" else sys.stdout
                stream.buffer.write(output.text.encode(errors="replace"))
                stream.buffer.flush()
        self._save()

    def _locate_cell(self) -> str:
        number = self._cell_numbers[self._cell_index]
        return f"cell {number} of {self._path}" if number else f"the cell with the `params` of {self._path}"

    def _save(self) -> None:
        text = json.dumps(self._notebook, indent=1, sort_keys=True) + "\n"
        try:
            self._copy_path.parent.mkdir(parents=True, exist_ok=True)
            self._copy_path.write_text(text, encoding="utf-8")
        except OSError as error:
            raise _NotebookError(
                f"cannot save the executed notebook as {self._copy_path}: {error.strerror}; to choose another place, "
                "give the task `log: {notebook: PATH}`"
            ) from None
