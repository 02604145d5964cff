"""The closed list of what library functions do with their arguments, for `python_scanner`.

It does not grow with each new library. A user declares the files that it misses.
"""

from __future__ import annotations

import ast
import re
import sys
from enum import Enum, auto

from warrener.fs.module_names import Target, get_called_name, get_dotted_name

_READERS = re.compile(r"(?i)(read|scan|load|open_|from_|import_).*|.*(read|reader|dataset)|sql|execute|query")
_WRITERS = re.compile(
    r"(write|to|sink)_(csv|parquet|json|ndjson|ipc|feather|excel|pickle|hdf|table|netcdf|zarr|html|image)"
    r"|save(txt|z|fig|z_compressed|_model|_pretrained)?|dump|imwrite|\w*FileHandler|basicConfig"
)
_MOVERS = re.compile(r"os\.(replace|rename)|shutil\.(copy|copy2|copyfile|move)")
_COMMANDS = re.compile(
    r"subprocess\..*|shlex\.(split|join)|os\.(system|popen|exec|spawn|posix_spawn).*|asyncio\.create_subp.*"
)
_UNWATCHED = re.compile(rf"(sqlite3|dbm|shelve|ctypes|shlex)\..*|{_COMMANDS.pattern}")
"""Python's audit events show the files of all other functions of the standard library."""
_LABELLERS = ("print", "get", "task", "workflow", "import_module", "info", "debug")
"""A plain word among their arguments is not the name of a directory."""
_PATH_KEYWORD = re.compile(r".*(path|file|name|dir).*|f|fp|dst|where|args|cmd")


class Use(Enum):
    """How code uses a path."""

    SEEN_READ = auto()
    """Python opens it for reading, which its audit events show."""
    READ = auto()
    UPDATE = auto()
    WRITE = auto()
    CHECK = auto()
    """The code asks whether it exists."""
    WATCHED = auto()
    """Another function of the standard library gets it, or one of its methods is called."""
    PASSED = auto()
    """A library gets it, and may do anything with it."""
    COMMAND = auto()
    """It is a command line, or a word of one."""
    OUTPUT = auto()
    """It is a declared output, which may have placeholders."""
    MENTION = auto()
    """It is no argument of a call, so a plain word is not taken for a directory."""
    NONE = auto()


class Lookup(Enum):
    """What a text certainly stands for."""

    PATH = auto()
    LISTING = auto()
    """A pattern for the files that the code lists."""
    NEW_DIRECTORY = auto()
    """The directory to which the process changes."""
    SEARCH_PATH = auto()
    MODULE = auto()
    VARIABLE = auto()


def get_open_mode(call: ast.Call, *, is_function: bool = False) -> str | None:
    """Return the mode of a call of `open`, `Path.open` or a function such as `gzip.open`, or None if it is computed."""
    position = 0 if isinstance(call.func, ast.Attribute) and not is_function else 1
    mode = getattr(get_argument(call, position, "mode") or ast.Constant("r"), "value", None)
    return mode if isinstance(mode, str) and re.fullmatch("[rwaxbt+]+", mode) else None


def get_argument(call: ast.Call, position: int, name: str) -> ast.expr | None:
    """Return an argument that a call may give by position or by name."""
    named = [keyword.value for keyword in call.keywords if keyword.arg == name]
    return next(iter([*named, *call.args[position : position + 1]]), None)


def list_operands(call: ast.Call, target: Target) -> list[tuple[ast.expr, Use]]:
    """Return the arguments and the receiver of a call, each with how the call would use it as a path."""
    receiver, first, other = _classify(call, target)
    operands = [(node, other if position else first) for position, node in enumerate(call.args)]
    for keyword in call.keywords:
        use = other if operands else first
        if operands and not _PATH_KEYWORD.fullmatch(keyword.arg or ""):
            use = {Use.WRITE: Use.MENTION, Use.COMMAND: Use.PASSED}.get(use, use)
        operands.append((keyword.value, Use.OUTPUT if keyword.arg == "outputs" else use))
    return [*operands, (call.func.value if isinstance(call.func, ast.Attribute) else call.func, receiver)]


def _classify(call: ast.Call, target: Target) -> tuple[Use, Use, Use]:  # noqa: PLR0911 - one for each kind of function
    """Return the uses of a call's receiver, of its first argument, and of its other arguments."""
    name = get_called_name(call)
    is_watched = name == "add" or any(  # A logger's `add` opens its file in Python.
        full.partition(".")[0] in sys.stdlib_module_names and not _UNWATCHED.fullmatch(full) for full in target.external
    )
    usual = Use.WATCHED if is_watched else Use.READ if _READERS.fullmatch(name) or name == "connect" else Use.PASSED
    usual = Use.MENTION if name in _LABELLERS or target.definitions else usual
    match name:
        case _ if get_dotted_name(call.func)[:2] == ("sys", "path") or name == "getLogger":
            return Use.WATCHED, Use.NONE, Use.NONE
        case "open":
            mode = get_open_mode(call, is_function=bool(target.external))
            opening = Use.CHECK if mode is None else Use.SEEN_READ if "r" in mode else Use.WRITE
            if isinstance(call.func, ast.Attribute) and not target.external:
                return (opening, Use.MENTION, usual) if mode else (Use.WATCHED, usual, usual)
            return Use.WATCHED, opening if is_watched or not target.external or opening is Use.WRITE else usual, usual
        case "read_text" | "read_bytes":
            return Use.SEEN_READ, usual, usual
        case "write_text" | "write_bytes" | "touch":
            return Use.WRITE, usual, usual
        case "exists" | "isfile" | "is_file":
            return Use.CHECK, Use.CHECK if is_watched else usual, usual
        case "mkdir":
            return Use.NONE, usual, usual
        case "connect":
            is_read_only = any(keyword.arg == "read_only" for keyword in call.keywords) or "mode=ro" in ast.dump(call)
            return Use.WATCHED, Use.READ if is_read_only else Use.UPDATE, usual
        case _ if any(map(_COMMANDS.fullmatch, target.external)):
            return Use.WATCHED, Use.COMMAND, Use.COMMAND
        case _ if _WRITERS.fullmatch(name) and not target.definitions:
            return Use.WATCHED, Use.WRITE, Use.WRITE
    return Use.WATCHED, usual, Use.WRITE if any(map(_MOVERS.fullmatch, target.external)) else usual


def find_lookup(call: ast.Call, target: Target) -> tuple[Lookup, list[ast.expr]] | None:  # noqa: PLR0911 - as above
    """Return what a call looks up, if anything. One of the expressions says which."""

    def join(*parts: ast.expr | str | None) -> list[ast.expr]:
        nodes = [ast.Constant(part) if isinstance(part, str) else part for part in parts if part]
        return [ast.Call(ast.Name("Path"), nodes, [])]

    name = get_called_name(call)
    receiver = call.func.value if isinstance(call.func, ast.Attribute) else None
    first = [*call.args, *(keyword.value for keyword in call.keywords)][:1]
    full_name = next(iter(target.external), f".{name}").removeprefix("builtins.")
    match full_name:
        case "os.listdir" | "os.scandir" | "os.walk":
            return Lookup.LISTING, join(*first, "**" if name == "walk" else "*")
        case "glob.glob" | "glob.iglob":
            return Lookup.LISTING, join(get_argument(call, len(call.args), "root_dir"), *first)
        case ".glob" | ".rglob" | ".iterdir" | ".walk" if receiver and bool(first) == name.endswith("glob"):
            return Lookup.LISTING, join(receiver, {"rglob": "**", "walk": "**", "iterdir": "*"}.get(name), *first)
        case "os.chdir" | "contextlib.chdir":
            return Lookup.NEW_DIRECTORY, first
        case "sys.path.insert" | "sys.path.append" | "sys.path.extend" | "site.addsitedir":
            return Lookup.SEARCH_PATH, call.args[-1:] if name == "insert" else first
        case "os.getenv" | "os.environ.get" | "os.environ.setdefault" | "os.environ.pop":
            return Lookup.VARIABLE, first
        case _ if name in ("import_module", "__import__"):
            return Lookup.MODULE, first
        case "os.getcwd" | "pathlib.Path.cwd" | "os.mkdir" | "os.makedirs" | "os.remove" | "shutil.rmtree":
            return Lookup.PATH, join(*first)
        case _ if _COMMANDS.fullmatch(full_name) or full_name.startswith("warrener.shell"):
            return Lookup.PATH, join()  # The program starts in the current directory.
    certain = [Use.SEEN_READ, Use.WRITE, Use.UPDATE, Use.CHECK]
    certain += [Use.READ] if name.startswith(("read_", "scan_")) else []
    certain += [Use.NONE] if name == "mkdir" else []
    paths = [node for node, use in list_operands(call, target) if use in certain]
    return (Lookup.PATH, paths) if paths else None
