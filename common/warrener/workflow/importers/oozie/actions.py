"""The programs of actions: each becomes commands as a person would type them, in words with templates.

Actions of Hadoop need its programs where the jobs run, such as `hadoop`, `hive` and `pig`.

An action becomes a job: its program with its arguments, in the folder of the workflow.

The texts of an action's element, as templates.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from warrener.core.json_utils import Json
from warrener.core.validation import printable
from warrener.workflow.importers.base import NOTHING, Answer, Verdicts, shell_word
from warrener.workflow.importers.oozie.document import Element
from warrener.workflow.importers.oozie.expressions import Names, as_template
from warrener.workflow.importers.oozie.properties import FOLDER


class NoProgram(Exception):
    """Nothing here does what an action does; the text says why."""


@dataclass(slots=True)
class ActionReader:
    """Reads the element of an action, such as `<shell>`; its texts become templates. Raises Untranslatable."""

    body: Element
    names: Names
    shared: Mapping[str, str] = field(default_factory=dict)
    """The properties that `<global>` gives to all actions, as templates."""
    read: set[str] = field(default_factory=set)
    """The names of the elements that were asked for."""

    def words(self, text: str) -> str:
        return as_template(text, self.names)

    def has(self, name: str) -> bool:
        return self.body.first(name) is not None

    def raw(self, name: str) -> list[str]:
        self.read.add(name)
        return [child.text for child in self.body.each(name)]

    def each(self, name: str) -> list[str]:
        return [self.words(text) for text in self.raw(name)]

    def one(self, name: str) -> str:
        """Return the text of an element that must be there; raises NoProgram."""
        found = self.each(name)
        if not found:
            raise NoProgram(f"it has no <{name}>")
        return found[0]

    def inner(self, name: str) -> ActionReader | None:
        self.read.add(name)
        element = self.body.first(name)
        return None if element is None else ActionReader(element, self.names)

    def settings(self) -> list[str]:
        """Return its properties, each as `name=value`."""
        return [f"{name}={value}" for name, value in self._properties().items()]

    def setting(self, *names: str) -> str:
        """Return a property that must be there under one of these names; raises NoProgram."""
        found = self._properties()
        for name in names:
            if name in found:
                return found[name]
        raise NoProgram(f"it has no property {names[0]}")

    def _properties(self) -> dict[str, str]:
        self.read.add("configuration")
        own = self.body.first("configuration")
        found = {name: self.words(value) for name, value in properties_of(own)}
        return {**self.shared, **found}


def properties_of(configuration: Element | None) -> Iterator[tuple[str, str]]:
    """Go through the names and values of properties."""
    for element in configuration.each("property") if configuration else ():
        name, value = element.first("name"), element.first("value")
        if name is not None:
            yield name.text, value.text if value else ""


Words = list[str]
INPUT = "\0"
"""Stands before a last word that the program reads as its input."""


class Operand(str):
    """A word that must not become an option: the job fails if a template makes it start with a dash."""

    __slots__ = ()


class RemoteWord(str):
    """A word that a remote shell parses again: the value of a template is escaped for that shell."""

    __slots__ = ()


class RemoteWords(str):
    """Like `RemoteWord`, but spaces in the value still separate words."""

    __slots__ = ()


_WORD = re.compile(r"(?:\$\{[^}]*+\}|\S)+")
"""A word of a line of options; an expression may have spaces."""
_PLACES = {
    "-input": ("mapred.input.dir", "mapreduce.input.fileinputformat.inputdir"),
    "-output": ("mapred.output.dir", "mapreduce.output.fileoutputformat.outputdir"),
}
"""The options of streaming for its folders, with the properties that name them."""


def _shell(action: ActionReader) -> Iterator[Words]:
    yield [Operand(action.one("exec")), *action.each("argument")]


def _java(action: ActionReader) -> Iterator[Words]:
    options = [word for said in ("java-opts", "java-opt") for word in _split(action, said)]
    yield ["java", *options, "-cp", ".:lib/*", Operand(action.one("main-class")), *action.each("arg")]


def _pig(action: ActionReader) -> Iterator[Words]:
    params = _each("-param", action.each("param"))
    yield ["pig", *_defined(action), *action.each("argument"), *params, "-f", action.one("script")]


def _query(action: ActionReader) -> Words:
    settings, params = _each("--hiveconf", action.settings()), _each("--hivevar", action.each("param"))
    source = ["-e", action.one("query")] if action.has("query") else ["-f", action.one("script")]
    return [*settings, *params, *action.each("argument"), *source]


def _hive(action: ActionReader) -> Iterator[Words]:
    yield ["hive", *_query(action)]


def _hive2(action: ActionReader) -> Iterator[Words]:
    yield ["beeline", "-u", action.one("jdbc-url"), *_query(action)]


def _sqoop(action: ActionReader) -> Iterator[Words]:
    tool, *words = _split(action, "command") or action.each("arg") or [""]
    yield ["sqoop", tool, *_defined(action), *words]


def _spark(action: ActionReader) -> Iterator[Words]:
    options = {"master": "--master", "mode": "--deploy-mode", "name": "--name", "class": "--class"}
    said = [word for name, option in options.items() for word in _option(action, name, option)]
    yield ["spark-submit", *said, *_split(action, "spark-opts"), Operand(action.one("jar")), *action.each("arg")]


def _distcp(action: ActionReader) -> Iterator[Words]:
    yield ["hadoop", "distcp", *_defined(action), *action.each("arg")]


def _map_reduce(action: ActionReader) -> Iterator[Words]:
    """Streaming has a command of its own; a job that is made of classes has none."""
    streaming = action.inner("streaming")
    if streaming is None:
        raise NoProgram("no command starts a map-reduce job that is made of properties; write the one of its program")
    said = [word for part in ("mapper", "reducer") for word in _option(streaming, part, f"-{part}")]
    places = [word for option, names in _PLACES.items() for word in (option, action.setting(*names))]
    yield ["mapred", "streaming", *_defined(action), *places, *said]


def _ssh(action: ActionReader) -> Iterator[Words]:
    words = [*map(RemoteWords, action.each("args")), *map(RemoteWord, action.each("arg"))]
    yield ["ssh", "-o", "BatchMode=yes", Operand(action.one("host")), Operand(action.one("command")), *words]


def _email(action: ActionReader) -> Iterator[Words]:
    others = [word for name, option in (("cc", "-c"), ("bcc", "-b")) for word in _option(action, name, option)]
    yield ["mail", "-s", action.one("subject"), *others, Operand(action.one("to")), INPUT, action.one("body")]


def _each(option: str, values: Words) -> Words:
    return [word for value in values for word in (option, value)]


def _defined(action: ActionReader) -> Words:
    return [f"-D{setting}" for setting in action.settings()]


def _option(action: ActionReader, name: str, option: str) -> Words:
    return [option, action.one(name)] if action.has(name) else []


def _split(action: ActionReader, name: str) -> Words:
    """Return the words of options that stand in one line."""
    return [word for line in action.raw(name) for word in map(action.words, _WORD.findall(line))]


# ── files of Hadoop ──────────────────────────────────────────────────────────────────────────────────────────


def _recursive(step: Element) -> Words:
    return ["-R"] if step.first("recursive") is not None else []


_STEPS: Mapping[str, Callable[[Element, Callable[[str], str]], Words]] = {
    "delete": lambda _, said: ["-rm", "-r", "-f", said("path")],
    "mkdir": lambda _, said: ["-mkdir", "-p", said("path")],
    "move": lambda _, said: ["-mv", said("source"), said("target")],
    "chmod": lambda step, said: ["-chmod", *_recursive(step), said("permissions"), said("path")],
    "chgrp": lambda step, said: ["-chgrp", *_recursive(step), said("group"), said("path")],
    "touchz": lambda _, said: ["-touchz", said("path")],
    "setrep": lambda _, said: ["-setrep", said("replication-factor"), said("path")],
}


def file_steps(parent: Element, words: Callable[[str], str]) -> Iterator[Words]:
    """Yield a command for each step of `<fs>` or `<prepare>`; `words` translates their texts."""

    def said(name: str) -> str:
        return Operand(words(step.attributes.get(name, "")))

    for step in parent.children:
        if step.name in _STEPS:
            yield ["hadoop", "fs", *_STEPS[step.name](step, said)]


def is_file_step(element: Element) -> bool:
    """Tell whether `file_steps` has a command for an element."""
    return element.name in _STEPS


def _fs(action: ActionReader) -> Iterator[Words]:
    yield from file_steps(action.body, action.words)


PROGRAMS: Mapping[str, Callable[[ActionReader], Iterator[Words]]] = {
    "shell": _shell, "java": _java, "pig": _pig, "hive": _hive, "hive2": _hive2, "sqoop": _sqoop, "spark": _spark,
    "distcp": _distcp, "map-reduce": _map_reduce, "ssh": _ssh, "email": _email, "fs": _fs,
}  # fmt: skip
"""The sorts of actions that have a program."""


def commands(action: ActionReader) -> list[Words]:
    """Return the commands of an action, in their order; raises NoProgram."""
    writer = PROGRAMS.get(action.body.name)
    if writer is None:
        raise NoProgram(f"there is no action '{printable(action.body.name)}' here")
    return list(writer(action))


_ELSEWHERE = "the configuration of Hadoop says this where the job runs"
_LEFT_OUT = {
    "job-tracker": _ELSEWHERE, "resource-manager": _ELSEWHERE, "name-node": _ELSEWHERE,
    "launcher": "there is no launcher here", "configuration": "its program reads none of them",
}  # fmt: skip
_BROUGHT = ("file", "archive")
_CAPTURED = ("shell", "ssh")
"""The actions whose output is a text of `key=value` lines."""
_REFUSE_OPTION = """case {0} in -*) printf 'the value %s would be read as an option\\n' {0} >&2; exit 1;; esac"""
_ESCAPED = r'''"$(printf %s {0} | tr '\n' ' ' | sed 's/[^[:alnum:]{1}_./=:,@+-]/\\&/g')"'''
_CAPTURE = r"""code=$?
cat "$WARRENER_OUTPUT.txt"
tr -d '\000-\011\013-\037' <"$WARRENER_OUTPUT.txt" | sed -n 's/[\\"]/\\&/g; s/^ *\([^= ]*\) *= *\(.*\)$/,"\1": "\2"/p' |
  { printf '{'; sed '1s/,//'; printf '}'; } >"$WARRENER_OUTPUT"
rm "$WARRENER_OUTPUT.txt"
exit $code
"""
"""Keeps what a program printed as its output: an object with its keys."""


@dataclass(frozen=True, slots=True)
class ActionWriter:
    """Writes the job of one action. `below`: the folder of the workflow within that of the import."""

    reader: ActionReader
    verdicts: Verdicts
    below: str

    def write(self, *, is_asked: bool) -> dict[str, Json]:
        """Return the section `job`. `is_asked`: whether others ask for its output. Raises NoProgram, Untranslatable."""
        reader, body = self.reader, self.reader.body
        every = commands(reader)
        prepare = body.first("prepare")
        first = list(file_steps(prepare, reader.words)) if prepare else []
        exports = reader.each("env-var") if body.name == "shell" else []
        self._judge_files()
        self._judge_rest()
        if not every and not first:
            return dict(NOTHING)
        needed = first if body.name == "shell" else [*first, *every]
        if needed:
            says = f"it needs {' and '.join(dict.fromkeys(words[0] for words in needed))} where it runs"
            self.verdicts.judge(body.line, Answer.PARTLY, says)
        script = _Script(self.below)
        if body.name == "shell":
            script.lines.append('PATH="$PATH:."')  # as in Oozie, where the program lies beside its files
        script.lines += [f"export {script.word(one)}" for one in exports]
        script.run([*first, *every], captures=is_asked and captures(body))
        return script.job()

    def _judge_files(self) -> None:
        """Files that lie in the folder of the workflow are there; Oozie brings others."""
        for child in self.reader.body.children:
            if child.name in _BROUGHT:
                path, _, alias = child.text.partition("#")
                if child.name == "archive" or not re.fullmatch(r"[\w.-]+", path) or alias not in ("", path):
                    shown = printable(alias or path.rpartition("/")[2])
                    says = f"nobody brings it: '{shown}' must lie in the folder of the workflow"
                    self.verdicts.judge(child.line, Answer.PARTLY, says)

    def _judge_rest(self) -> None:
        """Name the elements that nothing here has read."""
        known = {*self.reader.read, *_BROUGHT, "prepare", "capture-output"}
        for child in self.reader.body.children:
            if child.name in known or (self.reader.body.name == "fs" and is_file_step(child)):
                continue
            if child.name in _LEFT_OUT:
                self.verdicts.judge(child.line, Answer.LEFT_OUT, _LEFT_OUT[child.name])
            else:
                self.verdicts.judge(child.line, Answer.NO, f"nothing here reads <{printable(child.name)}>")


def captures(body: Element) -> bool:
    """Tell whether an action has an output that others can ask for."""
    return body.name in _CAPTURED and body.first("capture-output") is not None


class _Script:
    """Writes commands for a shell; words with templates are given to it as arguments, so none of them becomes code."""

    def __init__(self, below: str) -> None:
        self._given = {f"{{{{ params.{FOLDER} }}}}": 1}
        self.lines = [f'cd "$1"{"/" + shell_word(below) if below else ""} || exit']

    def word(self, text: str) -> str:
        if "{{" not in text:
            return shell_word(text)
        value = f'"${{{self._given.setdefault(str(text), len(self._given) + 1)}}}"'
        if isinstance(text, Operand) and text.startswith("{{"):
            self.lines.append(_REFUSE_OPTION.format(value))
        if isinstance(text, RemoteWord | RemoteWords):
            return _ESCAPED.format(value, " " if isinstance(text, RemoteWords) else "")
        return value

    def run(self, every: Iterable[Words], *, captures: bool) -> None:
        *first, last = map(self._command, every)
        self.lines += [f"{command} || exit" for command in first]
        self.lines.append(f'{last} >"$WARRENER_OUTPUT.txt"\n{_CAPTURE}' if captures else f"exec {last}")

    def _command(self, words: Words) -> str:
        if INPUT in words:
            return f"printf '%s\\n' {self.word(words[-1])} | {self._command(words[: words.index(INPUT)])}"
        return " ".join(map(self.word, words))

    def job(self) -> dict[str, Json]:
        return {"argv": ["/bin/sh", "-c", "\n".join(self.lines), "sh", *self._given]}
