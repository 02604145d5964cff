"""Imports a Python file, and finds the workflows that it defines."""

from __future__ import annotations

import importlib
import importlib.util
import site
import sys
from importlib.machinery import PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any

from warrener import describe_hidden_module
from warrener.core.errors import InvalidWorkflowError
from warrener.core.gc_tuning import begin_user_imports
from warrener.formats.validation_messages import suggest_name
from warrener.fs.project_environment import UV_LOCK, find_environment_root, find_local_environment, find_project_python
from warrener.fs.python_projects import find_project_root
from warrener.model.ids import sanitize_name
from warrener.packaging.user_code import convert_user_error, is_user_file
from warrener.sdk.decorators import DecoratedFunction, TaskFunction, WorkflowFunction
from warrener.sdk.django_sites import set_up_django
from warrener.workflows.yaml_reader import read_source_file


class _UncachedLoader(SourceFileLoader):
    """Ignores `__pycache__`, which misses an edit that keeps the file's size and happens within the same second."""

    def get_code(self, fullname: str) -> CodeType:  # noqa: ARG002
        return self.source_to_code(self.get_data(self.path), self.path)


def list_workflows(path: Path) -> list[WorkflowFunction[..., Any]]:
    """Import a file, and return the workflows that it defines or, if there are none, those that it imports.

    A task that has a schedule counts as a workflow.

    Raises:
        InvalidWorkflowError: If the file cannot be imported or has no workflows.
    """
    module = import_file(path)
    values = [value for value in vars(module).values() if issubclass(type(value), DecoratedFunction)]
    found = [value for value in dict.fromkeys(values) if isinstance(value, WorkflowFunction)]
    tasks = (value for value in dict.fromkeys(values) if isinstance(value, TaskFunction))
    found += (_wrap_scheduled_task(task) for task in tasks if task.settings.get("schedule") is not None)
    if not found:
        raise InvalidWorkflowError([f"{path}: there is no workflow; decorate a top-level function with @workflow"])
    return [workflow for workflow in found if workflow.__module__ == module.__name__] or found


def _wrap_scheduled_task(task: TaskFunction[..., Any]) -> WorkflowFunction[..., Any]:
    """Return a workflow that consists of one call of a task, and has the same name as the runs of its other calls."""
    worker = task.settings["worker"]
    name = sanitize_name(f"{worker}.{task.__name__}", "call")
    workflow: WorkflowFunction[..., Any]
    workflow = WorkflowFunction(task.function, {"name": name, "worker": worker, "schedule": task.settings["schedule"]})
    workflow.scheduled_task = task
    return workflow


def select_workflows(
    path: Path, workflows: list[WorkflowFunction[..., Any]], name: str | None
) -> list[WorkflowFunction[..., Any]]:
    """Return the workflow with this name or function name, or else all whose functions do not begin with `_`.

    Raises:
        InvalidWorkflowError: If there is no such workflow.
    """
    if name is None:
        return [workflow for workflow in workflows if not workflow.__name__.startswith("_")] or workflows
    if found := [workflow for workflow in workflows if name in (workflow.name, workflow.__name__)]:
        return found
    names = [workflow.name for workflow in workflows]
    raise InvalidWorkflowError(
        [f"{path}: there is no workflow {name!r}; the file defines {', '.join(names)}{suggest_name(name, names)}"]
    )


def find_module_file(name: str) -> Path | None:
    """Return the file of a module in the current project, or of an installed one. Nothing is imported."""
    root = find_project_root(None)
    (top, *parts) = name.split(".")
    spec = PathFinder.find_spec(top, [str(Path.cwd()), str(root), str(root / "src")])
    spec = spec if spec and spec.origin else importlib.util.find_spec(top) or spec
    for part in parts:
        spec = spec and PathFinder.find_spec(part, [*(spec.submodule_search_locations or ())])
    return Path(spec.origin) if spec and spec.origin and spec.origin.endswith(".py") else None


def find_import_root(file: Path) -> Path:
    """Return the directory that contains a file's outermost package, or else the file. `file` must be absolute."""
    root = file.parent
    while (root / "__init__.py").is_file() and root.name.isidentifier():
        root = root.parent
    return root


def import_file(path: Path) -> ModuleType:
    """Import a file afresh, under the name that it has in its package, and make its neighbours importable."""
    read_source_file(path, str(path))
    begin_user_imports()
    file = path.absolute()
    root = find_import_root(file)
    parts = [*file.parent.relative_to(root).parts]
    parts += [] if file.stem == "__init__" else [file.stem.replace(".", "_")]
    name = ".".join(parts)
    if not is_user_file(str(file)) and str(root) in sys.path:  # It is installed.
        return importlib.import_module(name)
    loaded = sys.modules.get(parts[0])
    if parts[0] in ("warrener", "__main__") or (loaded and not is_user_file(getattr(loaded, "__file__", "<frozen >"))):
        raise InvalidWorkflowError([f"{path}: Python already has a module named {parts[0]}; rename the file"])
    if problem := describe_hidden_module(str(root)):
        raise InvalidWorkflowError([problem])
    sys.path[:] = [str(root), *(entry for entry in sys.path if entry != str(root))]
    python = _add_project_packages(file.parent)
    importlib.invalidate_caches()
    loader: Any = _UncachedLoader(name, str(file))  # The stubs demand `load_module`, which Python no longer has.
    spec = importlib.util.spec_from_file_location(name, file, loader=loader)
    assert spec is not None
    assert spec.loader is not None
    command_line = sys.argv
    sys.argv = [str(path)]  # The file may parse its options, and must not get those of the command.
    try:
        set_up_django()
        if package := name.rpartition(".")[0]:
            importlib.import_module(package)
        module = sys.modules[name] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
    except (Exception, SystemExit) as error:
        sys.modules.pop(name, None)
        if isinstance(error, InvalidWorkflowError):
            raise
        (problem,) = convert_user_error(error, str(file)).problems
        advice = _explain_import_error(python, file.parent) if isinstance(error, ImportError) else ""
        raise InvalidWorkflowError([problem + advice]) from None
    finally:
        sys.argv = command_line
    return module


def _add_project_packages(directory: Path) -> str:
    """Let this process import the packages of a project's environment, and return the interpreter of its tasks.

    They come last, so that Warrener keeps its own libraries. This process only reads the workflow's definition.
    """
    python = find_project_python(directory)
    if python != sys.executable:
        for packages in Path(python).parents[1].glob("lib/python3*/site-packages"):
            site.addsitedir(str(packages))
    return python


def _explain_import_error(python: str, directory: Path) -> str:
    if python == sys.executable:
        root = find_environment_root(directory)
        if root is None or find_local_environment(directory):
            return f"\nThe file was imported with {python}. Install the package there, or activate another environment."
        command = "run `uv sync`" if (root / UV_LOCK).is_file() else "use `pixi run warrener`"
        return f"\nThe environment of {root} is not available to import the file; {command}."
    prefix = Path(python).parents[1]
    own = f"{sys.version_info.major}.{sys.version_info.minor}"
    versions = [path.name.removeprefix("python") for path in prefix.glob("lib/python3.*")]
    if own in versions or not versions:
        return f"\nThe file was imported with the packages of {prefix}. Install the package there."
    return (
        f"\nWarrener runs on Python {own}, and cannot load the compiled packages of {prefix}. Install Warrener into "
        f"that environment, or for its Python, as with `uv tool install --python {versions[0]}`."
    )
