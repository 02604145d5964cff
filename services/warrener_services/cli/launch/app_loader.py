"""Load the Python workers that users specify with `--app MODULE[:WORKER]`."""

from __future__ import annotations

import sys
import traceback
from collections.abc import Sequence
from importlib import import_module
from pathlib import Path
from types import ModuleType

from warrener.core.errors import InvalidSettingsError
from warrener.core.ids import sanitize_name
from warrener.worker.functions.registry import list_worker_tasks
from warrener.worker.functions.worker import Worker


def load_apps(references: Sequence[str]) -> list[Worker]:
    """Import the modules, searching the current directory first, and return their workers.

    Raises:
        InvalidSettingsError: If a module cannot be imported or has no task with the option `worker`.
    """
    cwd = str(Path.cwd())
    if references and cwd not in sys.path:
        sys.path.insert(0, cwd)
    modules: dict[str, list[str]] = {}
    for text in references:
        name, _, wanted = text.partition(":")
        if not name:
            raise InvalidSettingsError(f"--app {text!r} names no module; write --app MODULE or --app MODULE:WORKER")
        _import_app_module(name, text)
        apps = dict.fromkeys(str(task.settings["worker"]) for task in list_worker_tasks([name]))
        if not (selected := [app for app in apps if wanted in ("", app)]):
            decorator = f'@task(worker="{wanted or _suggest_app_name(name)}")'
            raise InvalidSettingsError(f"--app {text}: {name} has no top-level function with {decorator}; add one")
        for app in selected:
            modules.setdefault(app, []).append(name)
    return [Worker(app, list_worker_tasks(names), names) for app, names in modules.items()]


def _import_app_module(name: str, text: str) -> ModuleType:
    if name.endswith(".py") or "/" in name:
        raise InvalidSettingsError(
            f"--app {text}: expected a module name, as in `import`: {_suggest_app_name(Path(name).stem)}"
        )
    try:
        return import_module(name)
    except ModuleNotFoundError as error:
        if error.name is not None and (name == error.name or name.startswith(f"{error.name}.")):
            raise InvalidSettingsError(
                f"--app {text}: there is no module {name} in the current directory or the installed packages"
            ) from error
        raise InvalidSettingsError(f"--app {text}: {name} needs {error.name}, which is not installed") from error
    except SyntaxError as error:
        where = f"{Path(error.filename or name).name}:{error.lineno}"
        raise InvalidSettingsError(f"--app {text}: cannot be imported: {error.msg} ({where})") from error
    except (Exception, SystemExit) as error:
        last = traceback.extract_tb(error.__traceback__)[-1]
        where = f"{Path(last.filename).name}:{last.lineno}"
        raise InvalidSettingsError(
            f"--app {text}: cannot be imported: {type(error).__name__}: {error} ({where})"
        ) from error


def _suggest_app_name(name: str) -> str:
    return sanitize_name(name.rpartition(".")[2], "my-app")
