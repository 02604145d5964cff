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
from warrener.worker.functions.worker import Worker


def load_apps(references: Sequence[str]) -> list[Worker]:
    """Import the modules, searching the current directory first, and return their workers.

    Raises:
        InvalidSettingsError: If a module cannot be imported or has no worker, or if two workers have the same name.
    """
    cwd = str(Path.cwd())
    if references and cwd not in sys.path:
        sys.path.insert(0, cwd)
    workers: list[Worker] = []
    for text in references:
        workers += [worker for worker in _find_workers(text) if worker not in workers]
    apps = [worker.app for worker in workers]
    duplicate = next((app for app in apps if apps.count(app) > 1), None)
    if duplicate is not None:
        raise InvalidSettingsError(f"--app: two workers are named {duplicate!r}; give each Worker(…) a unique name")
    return workers


def _find_workers(text: str) -> list[Worker]:
    name, colon, attribute = text.partition(":")
    if not name:
        raise InvalidSettingsError(f"--app {text!r} names no module; write --app MODULE or --app MODULE:WORKER")
    module = _import_app_module(name, text)
    if colon:
        worker = getattr(module, attribute, None)
        if not isinstance(worker, Worker):
            raise InvalidSettingsError(f"--app {text}: {name} has no warrener.Worker named {attribute!r}")
        return [worker]
    found = [value for value in vars(module).values() if isinstance(value, Worker)]
    if not found:
        raise InvalidSettingsError(
            f"--app {text}: {name} has no worker; define one at module level: "
            f'worker = warrener.Worker("{_suggest_app_name(name)}")'
        )
    return found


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
