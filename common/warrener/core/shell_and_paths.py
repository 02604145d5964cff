"""POSIX helpers that build the commands for users' and administrators' shell scripts, and normalize paths.

Use `normalize_path` wherever paths are compared.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Sequence

INHERITED_ENV_VARS = (
    *("PATH", "HOME", "LANG", "TMPDIR", "MODULEPATH", "MODULESHOME", "XDG_RUNTIME_DIR"),
    *("DOCKER_HOST", "DOCKER_CONTEXT", "DOCKER_CONFIG", "CONTAINERS_CONF", "CONTAINERS_STORAGE_CONF"),
)
"""The only variables that a job inherits from its host. Other variables may contain passwords."""
STRICT_BASH = ("bash", "-e", "-u", "-o", "pipefail", "-c")
GIT_REPOSITORY_ENV_VARS = frozenset({
    "GIT_DIR", "GIT_COMMON_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_OBJECT_DIRECTORY", "GIT_QUARANTINE_PATH",
})  # fmt: skip
"""The variables that direct Git to a repository. A command has them if a Git hook has started it."""
R_MARKDOWN_SUFFIXES = (".Rmd", ".rmd", ".RMD")
R_SUFFIXES = (".R", ".r", *R_MARKDOWN_SUFFIXES)
_MAX_VARIABLE_CHARS = 32_000
"""Linux allows 128 KiB for one variable, so a script that gathers thousands of files needs several."""
_POSIX_SHELLS = frozenset({"sh", "ash", "bash", "dash", "ksh", "zsh"})
_FIND_BASH = """\
for bash in bash /bin/bash; do
  command -v "$bash" >/dev/null && exec "$bash" "$@"
done
echo "warrener: warning: bash is not installed, so /bin/sh runs the script and may ignore a failure inside a pipeline.\
 Install bash, or begin the script with #!/bin/sh." >&2
(set -o pipefail) 2>/dev/null && exec /bin/sh "$@"
shift 4
exec /bin/sh -e -u "$@"
"""


def build_script_command(script: str) -> list[str]:
    """Return the command that runs a script.

    Args:
        script: The text of the script. A first line such as `#!/bin/sh` chooses its interpreter and that
            interpreter's options. Without one, bash runs it with `-e`, `-u` and `pipefail`.

    Returns:
        The program and its arguments. The last two are `-c` and the script.

    Raises:
        ValueError: The `#!` line names no interpreter.
    """
    if not script.startswith("#!"):
        return [*STRICT_BASH, script]
    interpreter = script[2:].partition("\n")[0].split()
    if not interpreter:
        raise ValueError("the #! line of the script names no interpreter; write for example #!/bin/sh")
    return [*interpreter, "-c", script]


def format_command(argv: Sequence[str]) -> str:
    """Return a command as shell text. For the default command of `build_script_command`, that is its script."""
    return argv[-1] if tuple(argv[:-1]) == STRICT_BASH else shlex.join(argv)


def add_shell_fallback(argv: Sequence[str]) -> Sequence[str]:
    """Wrap the default command of a script so that it also works on a host without bash.

    The shell is chosen when the command starts, because only the host that runs it knows which shells it has.

    Args:
        argv: Any command. Only the default command of `build_script_command` is changed.

    Returns:
        A command that runs bash if it exists, and otherwise prints a warning and runs `/bin/sh -e -u`.
    """
    if tuple(argv[:-1]) != STRICT_BASH:
        return argv
    return ("/bin/sh", "-c", _FIND_BASH, "sh", *argv[1:])


def remove_shell_fallback(argv: Sequence[str]) -> Sequence[str]:
    """Undo `add_shell_fallback`, for a job that is known to find bash. That saves the start of one shell."""
    return ("bash", *argv[4:]) if tuple(argv[:3]) == ("/bin/sh", "-c", _FIND_BASH) else argv


def hide_script(argv: Sequence[str], variable: str) -> tuple[Sequence[str], dict[str, str]]:
    """Move a script from the command line, which every user of a host can read, into the environment.

    Unlike a file, a variable reaches every target and container, and leaves `$0` and Python's module path unchanged.

    Args:
        argv: Any command. Only a result of `build_script_command` is changed.
        variable: The name of the variable for the script. The script's own commands do not inherit it.

    Returns:
        The command to run, and the variables that it needs.
    """
    *interpreter, script = argv
    is_shebang = script.startswith("#!") and interpreter == [*script[2:].partition("\n")[0].split(), "-c"]
    if tuple(interpreter) != STRICT_BASH and not is_shebang:
        return argv, {}
    programs = [word.rpartition("/")[2] for word in interpreter]
    starts = range(0, len(script) or 1, _MAX_VARIABLE_CHARS)
    pieces = {f"{variable}{n or ''}": script[start : start + _MAX_VARIABLE_CHARS] for n, start in enumerate(starts)}
    # Without its variable, the script would be empty and would succeed.
    message = "the script is lost, because its interpreter or setup has cleared the environment"
    names = " ".join(pieces)
    expansion = "".join(f"${{{name}?{message}}}" for name in pieces)
    if not _POSIX_SHELLS.isdisjoint(programs):
        argv = [*interpreter, f'eval "unset {names}; {expansion}"']
    elif any(name.startswith("python") for name in programs):
        argv = [*interpreter, f"exec(''.join(map(__import__('os').environ.pop, {[*pieces]})))"]
    else:
        loader = f': "{expansion}"; exec 9<<END\n${"$".join(pieces)}\nEND\nunset {names}; exec "$@" /dev/fd/9'
        argv = ["/bin/sh", "-c", loader, "sh", *interpreter[:-1]]
    return argv, pieces


def keep_exported_functions(argv: Sequence[str]) -> Sequence[str]:
    """Make `/bin/bash` run the wrapper from `add_shell_fallback`, on a host that is known to have it.

    `/bin/sh` may remove exported functions, such as `module`, from the environment.
    """
    return [
        "/bin/bash" if tuple(argv[index : index + 3]) == ("/bin/sh", "-c", _FIND_BASH) else word
        for index, word in enumerate(argv)
    ]


def is_url(path: str) -> bool:
    """Return whether an input, a glob or a destination is a URL such as `s3://bucket/key`, and not a path."""
    return "://" in path and path.partition("://")[0].replace("+", "").replace("-", "").isalnum()


def is_web_url(path: str) -> bool:
    """Return whether an input is an `http:` or `https:` URL."""
    return path.startswith(("https://", "http://"))


def get_input_path(name: str) -> str:
    """Return the path at which a job finds one of its inputs. For `s3://bucket/key`, that is `s3/bucket/key`.

    A web address that is not a plain path, such as one with a query, gets a directory that is named by its digest.
    The file thus keeps its extension.
    """
    if not is_url(name):
        return name
    path = name.replace("://", "/", 1)
    plain = re.split(r"[?#]", path, maxsplit=1)[0]
    if not is_web_url(name) or (path == normalize_path(plain) and path.count("/") > 1):
        return path
    import hashlib

    scheme, host, *parts = plain.split("/")
    file_name = normalize_path(parts[-1]) if parts else ""
    digest = hashlib.sha256(name.encode(errors="replace")).hexdigest()[:16]
    return f"{scheme}/{host}/{digest}/{file_name or 'download'}"


def normalize_path(path: str) -> str:
    """Return a POSIX path without `.` components, repeated slashes or a trailing slash.

    Args:
        path: A relative or absolute path. `..` components are kept, because resolving them needs the file system.

    Returns:
        The normalized path; empty for the current directory. A URL loses only its trailing slash.
    """
    padded = f"/{path}/"
    if "//" not in padded and "/./" not in padded:
        return path
    if is_url(path) and is_url(url := path.rstrip("/")):
        return url
    return "/" * path.startswith("/") + "/".join(part for part in path.split("/") if part not in ("", "."))


def is_external_path(path: str) -> bool:
    """Return whether a normalized path lies outside its base directory: it is absolute, a URL, or starts with `..`."""
    return path.partition("/")[0] in ("", "..") or is_url(path)


def split_stage_roots(text: str) -> list[str]:
    """Split a colon-separated list of directories and `s3://` URLs, each of which may have the prefix `ro:`."""
    return [root.strip() for root in re.findall(r"(?:ro:)?(?:s3://|[^:\s])[^:]*", text)]


def find_program(name: str, path: str) -> str:
    """Return the first executable file with a name in a search path, or an empty string. This blocks."""
    for directory in path.split(":"):
        program = f"{directory or '.'}/{name}"
        if os.access(program, os.X_OK) and os.path.isfile(program):  # noqa: PTH113 - this is done for every job
            return program
    return ""
