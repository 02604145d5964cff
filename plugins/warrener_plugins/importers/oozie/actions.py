"""Converts an Oozie action to a job that runs in the workflow's directory.

Each action becomes the commands that a user would type, and their arguments may contain templates. Hadoop actions
require the Hadoop command-line tools, such as `hadoop`, `hive` and `pig`, on the host where the job runs.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from warrener.core.json_utils import Json
from warrener.core.validation_messages import format_name
from warrener_plugins.importers.base import NOOP_JOB, ImportReport, LineImportStatus, quote_shell_argument
from warrener_plugins.importers.oozie.expressions import OozieExpressionNameResolver, translate_template
from warrener_plugins.importers.oozie.properties import DIRECTORY_PARAM
from warrener_plugins.importers.oozie.xml_parser import XmlElement


class UnsupportedActionError(Exception):
    """An action has no equivalent in Warrener. The message gives the reason."""


@dataclass(slots=True)
class OozieActionReader:
    """Reads the XML element of an Oozie action, such as `<shell>`, and translates its values to Warrener templates.

    Its methods raise `UntranslatableError` if an expression cannot be translated.
    """

    body: XmlElement
    resolver: OozieExpressionNameResolver
    global_properties: Mapping[str, str] = field(default_factory=dict)
    """The properties that `<global>` sets for all actions, as templates."""
    used_elements: set[str] = field(default_factory=set)
    """The names of the child elements that have been read."""

    def translate(self, text: str) -> str:
        return translate_template(text, self.resolver)

    def has_element(self, name: str) -> bool:
        return self.body.find(name) is not None

    def get_raw(self, name: str) -> list[str]:
        self.used_elements.add(name)
        return [child.text for child in self.body.find_all(name)]

    def get_all(self, name: str) -> list[str]:
        return [self.translate(text) for text in self.get_raw(name)]

    def require(self, name: str) -> str:
        """Return the text of a required element. Raise `UnsupportedActionError` if it is missing."""
        found = self.get_all(name)
        if not found:
            raise UnsupportedActionError(f"the action has no <{name}>")
        return found[0]

    def get_child(self, name: str) -> OozieActionReader | None:
        self.used_elements.add(name)
        element = self.body.find(name)
        return None if element is None else OozieActionReader(element, self.resolver)

    def list_properties(self) -> list[str]:
        """Return the action's properties as `name=value` strings."""
        return [f"{name}={value}" for name, value in self._get_properties().items()]

    def require_property(self, *names: str) -> str:
        """Return the first of the named properties that is set. Raise `UnsupportedActionError` if none is."""
        found = self._get_properties()
        for name in names:
            if name in found:
                return found[name]
        raise UnsupportedActionError(f"the action has no property {names[0]}")

    def _get_properties(self) -> dict[str, str]:
        self.used_elements.add("configuration")
        own = self.body.find("configuration")
        found = {name: self.translate(value) for name, value in iter_properties(own)}
        return {**self.global_properties, **found}


def iter_properties(configuration: XmlElement | None) -> Iterator[tuple[str, str]]:
    """Yield the name and value of each property in a `<configuration>` element."""
    for element in configuration.find_all("property") if configuration else ():
        name, value = element.find("name"), element.find("value")
        if name is not None:
            yield name.text, value.text if value else ""


Argv = list[str]
STDIN_MARKER = "\0"
"""A marker in an argument list. The argument after it is piped to the command's standard input instead."""


class NonOptionArgument(str):
    """An argument that must not be parsed as an option. The job fails if a template makes it start with a dash."""

    __slots__ = ()


class RemoteShellArgument(str):
    """An argument that a remote shell parses again, so template values are escaped for that shell."""

    __slots__ = ()


class RemoteShellArgumentList(str):
    """Like `RemoteShellArgument`, except that spaces in the value still separate arguments."""

    __slots__ = ()


_ARGUMENT_PATTERN = re.compile(r"(?:\$\{[^}]*+\}|\S)+")
"""Matches one argument in a line of options. Spaces inside an expression do not end the argument."""
_STREAMING_PATH_OPTIONS = {
    "-input": ("mapred.input.dir", "mapreduce.input.fileinputformat.inputdir"),
    "-output": ("mapred.output.dir", "mapreduce.output.fileoutputformat.outputdir"),
}
"""Maps the directory options of Hadoop Streaming to the properties that provide their values."""


def _translate_shell(action: OozieActionReader) -> Iterator[Argv]:
    yield [NonOptionArgument(action.require("exec")), *action.get_all("argument")]


def _translate_java(action: OozieActionReader) -> Iterator[Argv]:
    options = [arg for tag in ("java-opts", "java-opt") for arg in _split_options(action, tag)]
    yield ["java", *options, "-cp", ".:lib/*", NonOptionArgument(action.require("main-class")), *action.get_all("arg")]


def _translate_pig(action: OozieActionReader) -> Iterator[Argv]:
    params = _repeat_option("-param", action.get_all("param"))
    yield ["pig", *_build_property_args(action), *action.get_all("argument"), *params, "-f", action.require("script")]


def _build_query_args(action: OozieActionReader) -> Argv:
    settings, params = (
        _repeat_option("--hiveconf", action.list_properties()),
        _repeat_option("--hivevar", action.get_all("param")),
    )
    source = ["-e", action.require("query")] if action.has_element("query") else ["-f", action.require("script")]
    return [*settings, *params, *action.get_all("argument"), *source]


def _translate_hive(action: OozieActionReader) -> Iterator[Argv]:
    yield ["hive", *_build_query_args(action)]


def _translate_hive2(action: OozieActionReader) -> Iterator[Argv]:
    yield ["beeline", "-u", action.require("jdbc-url"), *_build_query_args(action)]


def _translate_sqoop(action: OozieActionReader) -> Iterator[Argv]:
    tool, *args = _split_options(action, "command") or action.get_all("arg") or [""]
    yield ["sqoop", tool, *_build_property_args(action), *args]


def _translate_spark(action: OozieActionReader) -> Iterator[Argv]:
    options = {"master": "--master", "mode": "--deploy-mode", "name": "--name", "class": "--class"}
    option_args = [arg for name, option in options.items() for arg in _build_option(action, name, option)]
    yield [
        "spark-submit",
        *option_args,
        *_split_options(action, "spark-opts"),
        NonOptionArgument(action.require("jar")),
        *action.get_all("arg"),
    ]


def _translate_distcp(action: OozieActionReader) -> Iterator[Argv]:
    yield ["hadoop", "distcp", *_build_property_args(action), *action.get_all("arg")]


def _translate_map_reduce(action: OozieActionReader) -> Iterator[Argv]:
    """Yield the command for a Hadoop Streaming action. Any other map-reduce action raises `UnsupportedActionError`."""
    streaming = action.get_child("streaming")
    if streaming is None:
        raise UnsupportedActionError(
            "a map-reduce job that is defined only by properties cannot be imported; write the command that starts it"
        )
    option_args = [arg for part in ("mapper", "reducer") for arg in _build_option(streaming, part, f"-{part}")]
    path_args = [
        arg for option, names in _STREAMING_PATH_OPTIONS.items() for arg in (option, action.require_property(*names))
    ]
    yield ["mapred", "streaming", *_build_property_args(action), *path_args, *option_args]


def _translate_ssh(action: OozieActionReader) -> Iterator[Argv]:
    args = [*map(RemoteShellArgumentList, action.get_all("args")), *map(RemoteShellArgument, action.get_all("arg"))]
    yield [
        "ssh",
        "-o",
        "BatchMode=yes",
        NonOptionArgument(action.require("host")),
        NonOptionArgument(action.require("command")),
        *args,
    ]


def _translate_email(action: OozieActionReader) -> Iterator[Argv]:
    others = [arg for name, option in (("cc", "-c"), ("bcc", "-b")) for arg in _build_option(action, name, option)]
    yield [
        "mail",
        "-s",
        action.require("subject"),
        *others,
        NonOptionArgument(action.require("to")),
        STDIN_MARKER,
        action.require("body"),
    ]


def _repeat_option(option: str, values: Argv) -> Argv:
    return [arg for value in values for arg in (option, value)]


def _build_property_args(action: OozieActionReader) -> Argv:
    return [f"-D{setting}" for setting in action.list_properties()]


def _build_option(action: OozieActionReader, name: str, option: str) -> Argv:
    return [option, action.require(name)] if action.has_element(name) else []


def _split_options(action: OozieActionReader, name: str) -> Argv:
    """Split the options in the named element into arguments, and translate each argument."""
    return [arg for line in action.get_raw(name) for arg in map(action.translate, _ARGUMENT_PATTERN.findall(line))]


# ── Hadoop file system operations ───────────────────────────────────────────────────────────────────────────


def _build_recursive_flag(step: XmlElement) -> Argv:
    return ["-R"] if step.find("recursive") is not None else []


_FS_COMMANDS: Mapping[str, Callable[[XmlElement, Callable[[str], str]], Argv]] = {
    "delete": lambda _, attribute: ["-rm", "-r", "-f", attribute("path")],
    "mkdir": lambda _, attribute: ["-mkdir", "-p", attribute("path")],
    "move": lambda _, attribute: ["-mv", attribute("source"), attribute("target")],
    "chmod": lambda step, attribute: [
        "-chmod",
        *_build_recursive_flag(step),
        attribute("permissions"),
        attribute("path"),
    ],
    "chgrp": lambda step, attribute: ["-chgrp", *_build_recursive_flag(step), attribute("group"), attribute("path")],
    "touchz": lambda _, attribute: ["-touchz", attribute("path")],
    "setrep": lambda _, attribute: ["-setrep", attribute("replication-factor"), attribute("path")],
}


def translate_fs_steps(parent: XmlElement, translate: Callable[[str], str]) -> Iterator[Argv]:
    """Yield a command for each step of `<fs>` or `<prepare>`. `translate` converts attribute values to templates."""

    def get_operand(name: str) -> str:
        return NonOptionArgument(translate(step.attributes.get(name, "")))

    for step in parent.children:
        if step.name in _FS_COMMANDS:
            yield ["hadoop", "fs", *_FS_COMMANDS[step.name](step, get_operand)]


def is_fs_step(element: XmlElement) -> bool:
    """Return whether `translate_fs_steps` supports an element."""
    return element.name in _FS_COMMANDS


def _translate_fs(action: OozieActionReader) -> Iterator[Argv]:
    yield from translate_fs_steps(action.body, action.translate)


ACTION_TRANSLATORS: Mapping[str, Callable[[OozieActionReader], Iterator[Argv]]] = {
    "shell": _translate_shell,
    "java": _translate_java,
    "pig": _translate_pig,
    "hive": _translate_hive,
    "hive2": _translate_hive2,
    "sqoop": _translate_sqoop,
    "spark": _translate_spark,
    "distcp": _translate_distcp,
    "map-reduce": _translate_map_reduce,
    "ssh": _translate_ssh,
    "email": _translate_email,
    "fs": _translate_fs,
}
"""The translator for each supported action type."""


def translate_action(action: OozieActionReader) -> list[Argv]:
    """Return the commands of an action in order. Raise `UnsupportedActionError` if it cannot be translated."""
    translator = ACTION_TRANSLATORS.get(action.body.name)
    if translator is None:
        raise UnsupportedActionError(f"the action type '{format_name(action.body.name)}' is not supported")
    return list(translator(action))


_HADOOP_CONFIG_REASON = "it is taken from the Hadoop configuration of the host that runs the job"
_IGNORED_ELEMENTS = {
    "job-tracker": _HADOOP_CONFIG_REASON,
    "resource-manager": _HADOOP_CONFIG_REASON,
    "name-node": _HADOOP_CONFIG_REASON,
    "launcher": "imported jobs do not use a launcher",
    "configuration": "the action's command does not read these properties",
}
_DISTRIBUTED_FILE_ELEMENTS = ("file", "archive")
_CAPTURING_ACTIONS = ("shell", "ssh")
"""The action types whose output consists of `key=value` lines."""
_REJECT_OPTION_SNIPPET = (
    """case {0} in -*) printf 'the value %s would be read as an option\\n' {0} >&2; exit 1;; esac"""
)
_ESCAPE_SNIPPET = r'''"$(printf %s {0} | tr '\n' ' ' | sed 's/[^[:alnum:]{1}_./=:,@+-]/\\&/g')"'''
_CAPTURE_SNIPPET = r"""code=$?
cat "$WARRENER_OUTPUT.txt"
tr -d '\000-\011\013-\037' <"$WARRENER_OUTPUT.txt" | sed -n 's/[\\"]/\\&/g; s/^ *\([^= ]*\) *= *\(.*\)$/,"\1": "\2"/p' |
  { printf '{'; sed '1s/,//'; printf '}'; } >"$WARRENER_OUTPUT"
rm "$WARRENER_OUTPUT.txt"
exit $code
"""
"""Shell code that converts the `key=value` lines printed by a command to a JSON object, the task's output."""


@dataclass(frozen=True, slots=True)
class OozieActionJobBuilder:
    """Builds the Warrener `job` section for one Oozie action.

    `subdir` is the workflow's directory, relative to the import directory.
    """

    reader: OozieActionReader
    report: ImportReport
    subdir: str

    def build(self, *, is_output_used: bool) -> dict[str, Json]:
        """Return the `job` section.

        Args:
            is_output_used: Whether other nodes read the output of this action.

        Raises:
            UnsupportedActionError: If the action has no equivalent command.
            UntranslatableError: If one of its expressions cannot be translated.
        """
        reader, body = self.reader, self.reader.body
        action_commands = translate_action(reader)
        prepare = body.find("prepare")
        prepare_commands = list(translate_fs_steps(prepare, reader.translate)) if prepare else []
        exports = reader.get_all("env-var") if body.name == "shell" else []
        self._report_files()
        self._report_unused_elements()
        if not action_commands and not prepare_commands:
            return dict(NOOP_JOB)
        needed = prepare_commands if body.name == "shell" else [*prepare_commands, *action_commands]
        if needed:
            message = f"the host that runs the job needs {' and '.join(dict.fromkeys(args[0] for args in needed))}"
            self.report.set_status(body.line, LineImportStatus.PARTIAL, message)
        script = _ShellScriptBuilder(self.subdir)
        if body.name == "shell":
            script.lines.append('PATH="$PATH:."')  # As in Oozie, the executable may be next to the action's files.
        script.lines += [f"export {script.quote(variable)}" for variable in exports]
        script.add_commands([*prepare_commands, *action_commands], captures=is_output_used and captures_output(body))
        return script.build_job()

    def _report_files(self) -> None:
        """Warn about each `<file>` or `<archive>` that Oozie would fetch but the imported job will not."""
        for child in self.reader.body.children:
            if child.name in _DISTRIBUTED_FILE_ELEMENTS:
                path, _, alias = child.text.partition("#")
                if child.name == "archive" or not re.fullmatch(r"[\w.-]+", path) or alias not in ("", path):
                    display_name = format_name(alias or path.rpartition("/")[2])
                    message = f"the file is not fetched: '{display_name}' must be in the workflow's directory"
                    self.report.set_status(child.line, LineImportStatus.PARTIAL, message)

    def _report_unused_elements(self) -> None:
        """Mark the action's XML elements that were not translated as ignored or unsupported in the import report."""
        known = {*self.reader.used_elements, *_DISTRIBUTED_FILE_ELEMENTS, "prepare", "capture-output"}
        for child in self.reader.body.children:
            if child.name in known or (self.reader.body.name == "fs" and is_fs_step(child)):
                continue
            if child.name in _IGNORED_ELEMENTS:
                self.report.set_status(child.line, LineImportStatus.IGNORED, _IGNORED_ELEMENTS[child.name])
            else:
                self.report.set_status(
                    child.line, LineImportStatus.UNSUPPORTED, f"<{format_name(child.name)}> is not supported"
                )


def captures_output(body: XmlElement) -> bool:
    """Return whether an Oozie action has `<capture-output>`, so that other nodes can read what it prints."""
    return body.name in _CAPTURING_ACTIONS and body.find("capture-output") is not None


class _ShellScriptBuilder:
    """Builds a shell script.

    Arguments that contain templates are passed to the script as positional parameters, so their values are never
    executed as code.
    """

    def __init__(self, subdir: str) -> None:
        self._arguments = {f"{{{{ params.{DIRECTORY_PARAM} }}}}": 1}
        self.lines = [f'cd "$1"{"/" + quote_shell_argument(subdir) if subdir else ""} || exit']

    def quote(self, text: str) -> str:
        if "{{" not in text:
            return quote_shell_argument(text)
        value = f'"${{{self._arguments.setdefault(str(text), len(self._arguments) + 1)}}}"'
        if isinstance(text, NonOptionArgument) and text.startswith("{{"):
            self.lines.append(_REJECT_OPTION_SNIPPET.format(value))
        if isinstance(text, RemoteShellArgument | RemoteShellArgumentList):
            return _ESCAPE_SNIPPET.format(value, " " if isinstance(text, RemoteShellArgumentList) else "")
        return value

    def add_commands(self, action_commands: Iterable[Argv], *, captures: bool) -> None:
        *first, last = map(self._format_command, action_commands)
        self.lines += [f"{command} || exit" for command in first]
        self.lines.append(f'{last} >"$WARRENER_OUTPUT.txt"\n{_CAPTURE_SNIPPET}' if captures else f"exec {last}")

    def _format_command(self, args: Argv) -> str:
        if STDIN_MARKER in args:
            return f"printf '%s\\n' {self.quote(args[-1])} | {self._format_command(args[: args.index(STDIN_MARKER)])}"
        return " ".join(map(self.quote, args))

    def build_job(self) -> dict[str, Json]:
        return {"argv": ["/bin/sh", "-c", "\n".join(self.lines), "sh", *self._arguments]}
