"""An action becomes a job: its program with its arguments, in the folder of the workflow."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass

from warrener.values.json_text import Json
from warrener.values.problems import printable
from warrener.workflows.imports.oozie.document import Element
from warrener.workflows.imports.oozie.parameters import FOLDER
from warrener.workflows.imports.oozie.programs import (
    INPUT,
    Operand,
    RemoteWord,
    RemoteWords,
    Words,
    commands,
    file_steps,
    is_file_step,
)
from warrener.workflows.imports.oozie.reading import ActionReader
from warrener.workflows.imports.stand_ins import NOTHING, shell_word
from warrener.workflows.imports.verdicts import Answer, Verdicts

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
