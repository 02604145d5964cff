"""Wraps a command so that it runs after a target's `init` lines, and with environment modules loaded.

Only administrators write `init` lines. A user's command is passed to the shell as arguments, and never becomes part of
the script.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence

SETUP_FAILED_EXIT_CODE = 126
SETUP_ERROR_PREFIX = "warrener: "
"""Starts the last line of standard error if the setup has failed."""

_MODULE_PATTERN = re.compile(r"\w[\w.+@=~-]*(/\.?\w[\w.+@=~-]*)*", re.ASCII)
_MAX_MODULE_LENGTH = 500

# `module` is a shell function, which usually only login shells define. The profile comes before the packages' own
# scripts, because it also sets the site's MODULEPATH. Some profiles replace PATH.
_DEFINE_MODULE_COMMAND = """\
for warrener_file in "$MODULESHOME/init/bash" /etc/profile ~/.bash_profile ~/.profile \\
    {/usr/share,/usr/local,/opt/apps}/{lmod/lmod,modules,Modules}/init/bash; do
  type module >/dev/null 2>&1 && break
  warrener_path=$PATH warrener_dir=$PWD
  [ -r "$warrener_file" ] && . "$warrener_file" "" </dev/null >/dev/null 2>&1
  case ":$PATH:" in *":$warrener_path:"*) ;; *) PATH=$warrener_path:$PATH;; esac
  cd "$warrener_dir"
done"""
_NO_MODULE_COMMAND = (
    "this host has no `module` command; install Lmod or Environment Modules, set MODULESHOME to its directory, "
    "or choose a target that has one"
)


def validate_module_name(value: str) -> str:
    """Return the name of a module. Raise `ValueError` if it could be taken for an option, a path or shell syntax."""
    if len(value) > _MAX_MODULE_LENGTH or not _MODULE_PATTERN.fullmatch(value):
        raise ValueError(
            f"{value[:80]!r} is not a valid module name such as gromacs/2024: use letters, digits, ., _, +, - and /"
        )
    return value


def wrap_with_setup(argv: Sequence[str], init: Sequence[str] = (), modules: Sequence[str] = ()) -> Sequence[str]:
    """Return a command that runs shell lines, loads modules in order, and then executes `argv`."""
    if not (init or modules):
        return argv
    lines = ["set -o pipefail", 'warrener_command=("$@")']
    # Each line is checked separately: `-e` would also apply inside sourced profiles, which are not written for it.
    for number, text in enumerate(init, 1):
        message = f"init line {number} has failed; an administrator can correct it in the targets file"
        lines += [text, f"[ $? = 0 ] || {_build_failure(message)}"]
    if modules:
        lines += ["set +eu", _DEFINE_MODULE_COMMAND]
        lines += [f"type module >/dev/null 2>&1 || {_build_failure(_NO_MODULE_COMMAND)}", *map(_build_load, modules)]
    return ("bash", "-c", "\n".join([*lines, 'exec "${warrener_command[@]}"']), "bash", *argv)


def _build_load(module: str) -> str:
    """Return shell lines that load a module or exit. `module load` can return 0 although it has loaded nothing."""
    name = shlex.quote(module)
    failure = _build_failure(f"the module {module} cannot be loaded on this host; check its name with `module avail`")
    # An alias or a partial version is listed under another name. Old versions answer every query with success.
    return (
        f"warrener_loaded=$LOADEDMODULES; module load {name} </dev/null || {failure}\n"
        f'case ":$LOADEDMODULES:" in *:{name}[:/.]*) ;; ":$warrener_loaded:") '
        f"module is-loaded {name} 2>/dev/null && ! module is-loaded no-such-module 2>/dev/null || {failure};; esac"
    )


def _build_failure(message: str) -> str:
    return f"{{ echo {shlex.quote(SETUP_ERROR_PREFIX + message)} >&2; exit {SETUP_FAILED_EXIT_CODE}; }}"
