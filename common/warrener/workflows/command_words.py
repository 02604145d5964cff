"""Finds the words of a command that may be the names of files.

This is a heuristic and not a shell parser. It never fails, and it prefers finding too much, because the caller keeps
only the words that name an existing file.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from textwrap import dedent
from typing import Literal, NamedTuple

_TOKEN_PATTERN = re.compile(
    r"""(?P<comment>\#[^\n]*)
    |(?P<write>[0-9&]?>[>|&]?)
    |(?P<separator>[;|&()`\n])
    |(?P<word>(?:[^\s;|&()<>`'"\\]|\\.|'[^']*'|"(?:[^"\\]|\\.)*")+)""",
    re.VERBOSE | re.DOTALL,
)
_QUOTING_PATTERN = re.compile(r"""'([^']*)'|"((?:[^"\\]|\\.)*)"|\\(.)|([^'"\\]+)""", re.DOTALL)
_VARIABLE_PATTERN = re.compile(r"\$(?:(\w+)|\{(\w+)\})")
_FRAGMENT_PATTERN = re.compile(r"""[^\s'"`()\[\]{}<>|&;,=:@]+""")
_SHELL_PATTERN = re.compile(r"(?:.*/)?(?:ba|da|z|k)?sh")
_PROGRAM_PATTERN = re.compile(r"[\w-]+")
_PYTHON_PATTERN = re.compile(r"(?:.*/)?python[\d.]*")
_PYTHON_DOCUMENT_PATTERN = re.compile(
    r"""\bpython[\d.]* [^\n<]{0,1000}<<-? ?(['"]?)(\w+)\1[^\n]*\n(.*?)(?:^\s*\2$|\Z)""", re.DOTALL | re.MULTILINE
)
_BACKGROUND_PATTERN = re.compile(r"(?<![&>|<])&(?![&>\w])|\b(?:coproc|setsid)\b")
_EXPANSION_PATTERN = re.compile(r"\$\{?([A-Za-z_]\w*)")
_ASSIGNMENT_PATTERN = re.compile(r"(?m)^(?:export |readonly )?(\w+)=[^;\n]*|^[ \t]*(?:for (\w+) in\b|local (\w+))")
"""Matches the assignments that are certain to be executed. An indented one may depend on a condition."""
_ARITHMETIC_PATTERN = re.compile(r"\$\(\(([^\n]{0,200}?)\)\)")
_ENVIRONMENT_PATTERN = re.compile(r"\$\{!\w+\}|\b(?:printenv|ENVIRON|getenv)\b|\bENV[{\[]")
"""Matches where a command may look up a variable by a name without `$`."""
_MAX_WORD_LENGTH = 4096
_R_FILE_PATTERN = re.compile(r"""["']([^"'\n*\0]{1,1000}\.[Rr](?:md|MD)?)["']""")


class CommandWord(NamedTuple):
    """Text from a command that may be a path.

    A fragment is only part of an argument, such as `a.csv` in `python -c "open('a.csv')"`. Prose and code contain many
    words that happen to be the name of a directory, so a fragment can name only a file.
    """

    text: str
    is_fragment: bool = False
    use: Literal["read", "program", "redirect", "append", "python", "module", "literal", "variable", "syntax"] = "read"
    """`redirect` for the target of `>`, `append` for that of only `>>`, and `program` for a name on the search path.

    `python` is for code that the command gives to Python, `module` for a file that Python code imports, and `literal`
    for a text in Python or R code. `variable` is for an environment variable that a script reads, and may have `*`.
    """


BACKGROUND_WORD = CommandWord("&", is_fragment=True, use="syntax")
"""Says that a process may outlive the command that starts it."""
IPYTHON_WORD = CommandWord("!", is_fragment=True, use="syntax")
"""Says that a notebook runs a shell command, or calls IPython's `exit`."""


def list_command_words(argv: Sequence[str], env: Mapping[str, str]) -> list[CommandWord]:
    """Return the possible paths in a command, including those in the script of a shell.

    Args:
        argv: The program and its arguments.
        env: The job's variables, which are substituted into a script.
    """
    return list_script_words(argv[-1], env) if _is_script(argv) else list(_split_command(argv))


def list_stderr_targets(argv: Sequence[str], env: Mapping[str, str]) -> list[str]:
    """Return the relative paths to which a script redirects standard error, as in `2> a`, `&> a` or `> a 2>&1`."""
    targets = []
    operator = ""
    stdout = ""
    for token in _TOKEN_PATTERN.finditer(argv[-1].replace("\\\n", "")) if _is_script(argv) else ():
        if token.lastgroup == "separator":
            stdout = ""
        elif token.lastgroup == "word" and operator == "2>&":
            targets.append(stdout)
        elif token.lastgroup == "word" and operator.startswith(("2>", "&>")):
            targets.append(_unquote(token[0], env))
        elif token.lastgroup == "word" and operator and not operator.endswith("&"):
            stdout = _unquote(token[0], env)
        operator = token[0] if token.lastgroup == "write" else ""
    return [*dict.fromkeys(name.removeprefix("./") for name in targets if name and not name.startswith("/"))]


def _is_script(argv: Sequence[str]) -> bool:
    return tuple(argv[-2:-1]) == ("-c",) and any(map(_SHELL_PATTERN.fullmatch, argv[:2]))


def list_script_words(script: str, env: Mapping[str, str]) -> list[CommandWord]:
    """Return the possible paths in a shell script, without its comments."""
    commands: list[list[str]] = [[]]
    operator = ""
    redirects = dict[str, CommandWord]()
    for token in _TOKEN_PATTERN.finditer(script.replace("\\\n", "")):
        if (kind := token.lastgroup) == "separator":
            commands.append([])
        elif kind == "word" and not operator:
            commands[-1].append(_unquote(token[0], env))
        elif kind == "word" and operator.endswith(">>"):
            name = _unquote(token[0], env)
            redirects.setdefault(name, CommandWord(name, use="append"))
        elif kind == "word":
            name = _unquote(token[0], env)
            redirects[name] = CommandWord(name, use="redirect")
        operator = token[0] if kind == "write" else ""
    documents = (dedent(found[3]) for found in _PYTHON_DOCUMENT_PATTERN.finditer(script)) if "<<" in script else ()
    code = (CommandWord(text, is_fragment=True, use="python") for text in documents)
    words = [*(word for command in commands for word in _split_command(command)), *redirects.values(), *code]
    lookups = script if _ENVIRONMENT_PATTERN.search(script) else " ".join(_ARITHMETIC_PATTERN.findall(script))
    names = dict.fromkeys(re.findall(r"(?<![\w$/.-])[A-Z][A-Z0-9_]+\b", lookups))
    words += (CommandWord(name, is_fragment=True, use="variable") for name in names if f"{name}=" not in script)
    is_left_running = ">(" in script or _BACKGROUND_PATTERN.search(script.rpartition("wait")[2])
    return [*words, BACKGROUND_WORD] if is_left_running else words


def split_pipelines(script: str) -> list[list[list[str]]]:
    """Return the words of each command in each pipeline of a script, with the files after `<` but not after `>`."""
    pipelines: list[list[list[str]]] = [[[]]]
    is_target = False
    for token in _TOKEN_PATTERN.finditer(script.replace("\\\n", "")):
        if token[0] in ("|", "(", ")", "`"):
            pipelines[-1].append([])
        elif token.lastgroup == "separator":
            pipelines.append([[]])
        elif token.lastgroup == "word" and not is_target:
            pipelines[-1][-1].append(_unquote(token[0], {}))
        is_target = token.lastgroup == "write"
    return pipelines


def list_variable_words(script: str) -> list[CommandWord]:
    """Return the variables that a shell script may take from its environment."""
    assigned_at = {
        found[found.lastindex or 0]: found.end() for found in reversed([*_ASSIGNMENT_PATTERN.finditer(script)])
    }
    uses = _EXPANSION_PATTERN.finditer(script)
    names = {use[1] for use in uses if use.start() < assigned_at.get(use[1], len(script))}
    return [CommandWord(name, is_fragment=True, use="variable") for name in sorted(names)]


def list_sourced_words(code: str, path: str) -> list[CommandWord]:
    """Return the possible paths of the files that the R script at `path` sources, from its directory or the job's."""
    names = _R_FILE_PATTERN.findall(code)
    beside = [posixpath.join(posixpath.dirname(path), name.lstrip("/")) for name in names]
    return [CommandWord(posixpath.normpath(name), is_fragment=True) for name in dict.fromkeys((*names, *beside))]


def list_argument_words(arguments: Iterable[str]) -> Iterator[CommandWord]:
    """Yield the possible paths in arguments: each as a whole, the value of `--name=value`, and smaller fragments."""
    for argument in arguments:
        if len(argument) <= _MAX_WORD_LENGTH:
            yield CommandWord(argument)
            if "=" in argument:
                yield CommandWord(argument.partition("=")[2])
        for fragment in _FRAGMENT_PATTERN.findall(argument):
            if fragment != argument and len(fragment) <= _MAX_WORD_LENGTH:
                yield CommandWord(fragment, is_fragment=True)


def _split_command(argv: Sequence[str]) -> Iterator[CommandWord]:
    if not argv or argv[0] == "mkdir":  # It would fail if the directory were already there.
        return
    is_on_path = _PROGRAM_PATTERN.fullmatch(argv[0]) is not None
    yield from list_argument_words(argv[is_on_path:])
    if is_on_path:
        yield CommandWord(argv[0], use="program")
    for option, value in pairwise(argv):
        if option == "-c" and any(map(_PYTHON_PATTERN.fullmatch, argv)):
            yield CommandWord(value, is_fragment=True, use="python")
        if option == "-m" and ("python" in argv[0] or any(map(_PYTHON_PATTERN.fullmatch, argv))):
            yield CommandWord(f"import {value}.__main__", is_fragment=True, use="python")
            path = value.replace(".", "/")
            yield from (CommandWord(f"{path}.py"), CommandWord(f"{path}/__main__.py"))
            yield CommandWord(value.partition(".")[0])  # The whole package, which covers its relative imports.


def _unquote(word: str, env: Mapping[str, str]) -> str:
    if '"' not in word and "\\" not in word and not (env and "$" in word):
        return word.replace("'", "")

    def substitute(text: str) -> str:
        return _VARIABLE_PATTERN.sub(lambda found: env.get(found[1] or found[2], found[0]), text)

    return "".join(
        single + escaped + substitute(double + plain)
        for single, double, escaped, plain in _QUOTING_PATTERN.findall(word)
    )
