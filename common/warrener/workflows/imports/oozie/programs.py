"""The programs of actions: each becomes commands as a person would type them, in words with templates.

Actions of Hadoop need its programs where the jobs run, such as `hadoop`, `hive` and `pig`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping

from warrener.values.problems import printable
from warrener.workflows.imports.oozie.document import Element
from warrener.workflows.imports.oozie.reading import ActionReader, NoProgram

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
