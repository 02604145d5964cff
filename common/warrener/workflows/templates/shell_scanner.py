"""Decides whether a quoted value is safe at each place of a shell script where its author wrote a template.

A value in single quotes is inert only where the shell is outside all other quoting and reads an ordinary word. The
scanner therefore follows the lexical structure of the script, and rejects a template anywhere else. It also rejects a
template in an argument that the shell, or a well-known interpreter, evaluates a second time.

Two exceptions widen that. A *plain* value, such as a number, has no character that is special anywhere, so it stands
without quotes wherever others are rejected. And any value may stand in double quotes in an assignment or after `echo`,
where the renderer closes them around it.

A value that names a script file, as in `bash {{ x }}`, is not code. The scanner marks that place, so that the renderer
can keep the value from being read as an option such as `-c`.

The scanner knows the syntax that POSIX shells and bash share, and the common extensions of bash. It never guesses: a
construct whose end it cannot determine, or that shells read differently, makes the whole script unsafe.

It does not follow a value through variables or functions. What a script does with `$name` is up to its author, as it is
for an environment variable.
"""

from __future__ import annotations

import re
from bisect import bisect
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import dropwhile, pairwise
from typing import Final, Literal, NamedTuple, NoReturn

PLACEHOLDER: Final = "\0"
"""Stands for a template in the text that is scanned. A definition cannot contain this character."""

_USE_ENV = 'pass the value as env: {NAME: "{{ … }}"}'
_READ_ENV = f'{_USE_ENV}, and write "$NAME" in the script'
_LITERAL_BRACES = "for two literal braces, write {{ '{{' }}"
_MOVE_OUTSIDE = f"values are quoted automatically, so put it outside them ({_LITERAL_BRACES})"
_IN_BACKTICKS = "is inside backticks; write $(…) instead of `…`"
_IN_HERE_DOCUMENT = (
    f"is in a here-document; to write a file, use templates: {{NAME: TEXT}}, or else {_READ_ENV}; {_LITERAL_BRACES}"
)
_IN_COMMENT = "is in a comment, which a newline in the value would end; remove it"
_IN_PARAMETER_EXPANSION = f"is inside ${{…}}; {_READ_ENV}"
_IN_ARITHMETIC = (
    "is in an arithmetic expression or array subscript, where the shell runs commands that the value contains; "
    "if the value is a number, add | int or | float"
)
_IN_RANGE = "is in a brace range, which the shell would not expand; add | int"
_AFTER_BACKSLASH = "follows a backslash, which would undo its quoting; remove the backslash"
_AFTER_DOLLAR = "follows a $, which would change its quoting; remove the $, or write \\$ for a dollar sign"
_AS_COMMAND = (
    "is the name of a command, so the value would run as code; name the interpreter, as in bash {{ … }}, "
    "write the program literally or with its directory, as in bin/{{ … }}, or use argv instead of shell"
)
_AS_DESCRIPTOR = "follows >& or <&, where the shell evaluates it again; write > {{ … }} 2>&1"
_AS_VARIABLE = "could be taken as the name of a variable, whose subscript the shell evaluates; write the name literally"
_AS_FORMAT = "is the format of printf; write printf '%s' {{ … }}"
_AS_SHELL_OPTION = "is in an option of the shell, which could make it run code; write the option literally"
_IN_EVALUATED_VARIABLE = "is assigned to a variable whose value the shell may evaluate; use an ordinary variable"
_IN_DECLARATION = "is an argument of a builtin that can evaluate it; assign it in a separate command: NAME={{ … }}"

_MAX_NESTING = 30
_MAX_INTERPRETERS = 10
"""The maximum number of interpreters in one command. The rest of the command is searched for each of them."""
_METACHARACTERS = " \t\n;&|<>()"
_BLANKS_PATTERN = re.compile(r"(?:[ \t]|\\\n)*")
_REDIRECTION_PATTERN = re.compile(r"(?:[0-9]+|\{\w+\})?(<<<|<<-|<<|>>|>\||<>|>&|<&|[<>](?!\())|&>>?")
_OPERATOR_PATTERN = re.compile(r"\|\||&&|\|&|[;&|()]")
_SPLIT_TOKEN_PATTERN = re.compile(r"[$<>(]\\\n\S")
_ASSIGNMENT_PATTERN = re.compile(r"([A-Za-z_]\w*)(?:\[.*\])?\+?=", re.DOTALL)
_SUBSCRIPT_PATTERN = re.compile(r"\{?[A-Za-z_]\w*\[")
_RANGE_PATTERN = re.compile(r"\{[\w\0-]+\.\.[\w\0.-]+\}")
_FUNCTION_PARENTHESES_PATTERN = re.compile(r"\([ \t]*\)")
_BACKTICKS_PATTERN = re.compile(r"`(?:[^`\\]|\\.)*`", re.DOTALL)
_ANSI_C_QUOTES_PATTERN = re.compile(r"\$'(?:[^'\\]|\\[^'])*'")
_PLAIN_DOUBLE_QUOTES_PATTERN = re.compile(r'"(?:[^"\\`$]|\\[^\0]|\$\w|\$\{\w+\})*"')
"""Matches a string in double quotes that can be closed and reopened around each of its templates."""

_KEYWORDS = frozenset({"if", "then", "elif", "else", "while", "until", "do", "!", "{"})
_GROUP_STARTS = frozenset({"{", "if", "while", "until", "for", "select", "case"})
_GROUP_ENDS = frozenset({"}", "fi", "done", "esac"})
_WRAPPERS = frozenset({"command", "builtin", "exec", "time", "env", "nohup"})
"""The commands whose first operand is another command."""
LAUNCHERS = frozenset(
    {"timeout", "nice", "ionice", "stdbuf", "setsid", "sudo", "taskset", "numactl", "xargs", "srun", "mpirun"}
    | {"mpiexec", "conda", "mamba", "micromamba", "uv", "pixi", "apptainer", "singularity"}
)
"""The commands that take another command after arguments of their own."""
_EVALUATING_COMMANDS = frozenset(
    {"eval", "trap", "coproc", "compgen", "complete", "bind", "fc", "enable", "hash", "jobs", "mapfile", "readarray"}
    | {"ssh", "watch", "parallel"}
)
_DECLARING_BUILTINS = frozenset({"declare", "typeset", "local", "readonly"})
_VARIABLE_BUILTINS = frozenset({"read", "unset", "getopts", "wait"})
_EVALUATED_VARIABLE_PATTERN = re.compile(r"S?RANDOM|SECONDS|OPTIND|HISTCMD|LINENO|MAILCHECK|PS[0-4]|BASH\w*")
_ARITHMETIC_TESTS = frozenset({"-eq", "-ne", "-lt", "-le", "-gt", "-ge"})
_SHELLS = frozenset({"sh", "bash", "dash", "ash", "ksh", "zsh", "csh", "tcsh", "fish"})
_CODE_OPTION_PATTERNS = (
    (re.compile(r"python[0-9.]*|su|runuser|flock|script"), re.compile(r"-[A-Za-z]*c|--command=?")),
    (re.compile(r"perl|ruby|node|R|Rscript|julia|sed"), re.compile(r"-[A-Za-z]*e|--eval=?|--expression=?")),
    (re.compile(r"perl|julia"), re.compile(r"-[alnpw]*E")),
    (re.compile(r"node"), re.compile(r"-p|--print=?")),
    (re.compile(r"sbatch"), re.compile(r"--wrap=?")),
)
"""Patterns for the names of programs, each with a pattern for the option whose value that program runs as code."""
_SCRIPT_RUNNER_PATTERN = re.compile(r"python[0-9.]*|perl|ruby|node|Rscript|julia")
_RUNNER_FLAG_PATTERN = re.compile(r"-[uBOw]+|--vanilla")
"""Matches the common options of those programs that take no value, so that the script file is still to come."""
_AWKS = frozenset({"awk", "gawk", "mawk"})


class UnsafeTemplateError(ValueError):
    """A template is at a place where its value could run as code. The message continues "the template …".

    Attributes:
        index: The number of the template in the script, counted from 0.
        correction: If the template is inside quotes, the quoted string with its templates moved outside them.
    """

    def __init__(self, index: int, reason: str, correction: Correction | None = None) -> None:
        super().__init__(reason)
        self.index = index
        self.correction = correction


class Correction(NamedTuple):
    """A replacement for the part of a script between two positions. It has as many templates as that part."""

    start: int
    end: int
    text: str
    first: int
    """The number of the first of them."""


class TemplatePlace(NamedTuple):
    """What a template stands for in its command."""

    is_argument: bool
    """Whether it is a whole argument, and so can become any number of words."""
    starts_script_file: bool
    """Whether it is the start of the name of the file that a shell or another interpreter runs."""
    quotes: Literal["outside", "inside", "none"]
    """Whether it is outside all quotes, inside double quotes, or at a place that only an unquoted value can take."""
    is_command: bool
    """Whether it is the whole name of a command."""


UNQUOTED_PLACE: Final = TemplatePlace(is_argument=False, starts_script_file=False, quotes="none", is_command=False)


def scan_script(script: str, plain: Collection[int] = ()) -> list[TemplatePlace]:
    """Check the places of the templates in a script.

    Args:
        script: The script, with `PLACEHOLDER` instead of each template.
        plain: The numbers of the templates whose values are plain. If one of them must go without quotes, the result
            for the others holds only once the script has been scanned again with that value in its place.

    Returns:
        The place of each template.

    Raises:
        UnsafeTemplateError: If a value could run as code at one of the places, or if that cannot be ruled out.
    """
    if PLACEHOLDER not in script:
        return []
    try:
        return _ScriptScanner(script, plain).scan()
    except UnsafeTemplateError as error:
        if len(plain) == script.count(PLACEHOLDER):  # The scanner has given up, but there is nothing to quote.
            return [UNQUOTED_PLACE] * len(plain)
        if (fix := error.correction) is not None:
            try:
                _ScriptScanner(script[: fix.start] + fix.text + script[fix.end :], plain).scan()
            except UnsafeTemplateError as other:
                if other.index == error.index:  # The correction would only lead to this error.
                    raise other from None
        raise


class _QuotedTemplate(NamedTuple):
    """A template in double quotes, of which it is not yet known whether its command may have it."""

    position: int
    quote: int
    """The position of the opening quote."""
    depth: int


class _Word(NamedTuple):
    """A word of a command."""

    start: int
    end: int
    source: str
    """The word as written, without line continuations."""
    text: str
    """The word without its quotes. An expansion is represented by `$`, and a template by `PLACEHOLDER`."""

    @property
    def is_literal(self) -> bool:
        return "$" not in self.text and PLACEHOLDER not in self.text

    @property
    def program(self) -> str:
        return self.text.rpartition("/")[2]


class _HereDocument(NamedTuple):
    """A here-document whose body begins on the next line."""

    delimiter: str
    strips_tabs: bool
    is_quoted: bool
    depth: int


@dataclass(slots=True)
class _ScriptScanner:
    """Reads a script from start to end. Each `_read_…` method consumes one construct at `position`."""

    script: str
    plain: Collection[int]
    position: int = 0
    depth: int = 0
    """The number of expansions and arrays that enclose the position."""
    here_documents: list[_HereDocument] = field(default_factory=list)
    arguments: set[int] = field(default_factory=set)
    """The positions of the templates that are whole arguments."""
    script_files: set[int] = field(default_factory=set)
    """The positions of the templates that start the name of a script file."""
    indexes: dict[int, int] = field(default_factory=dict)
    """The number of the template at each position."""
    commands: set[int] = field(default_factory=set)
    unquoted: set[int] = field(default_factory=set)
    in_double_quotes: set[int] = field(default_factory=set)
    """The positions of the templates with these kinds of places."""
    undecided: list[_QuotedTemplate] = field(default_factory=list)
    assigned: list[_Word] = field(default_factory=list)
    """The words that give a variable its value."""
    has_evaluated_variables: bool = False
    """Whether the script declares an integer or a name reference. Assigning to those evaluates the value."""

    def scan(self) -> list[TemplatePlace]:
        """Check the whole script, and return the place of each template."""
        self.indexes = {found.start(): n for n, found in enumerate(re.finditer(PLACEHOLDER, self.script))}
        if found := _SPLIT_TOKEN_PATTERN.search(self.script):
            self.position = found.start()
            self._give_up("a line continuation inside an operator")
        self._read_commands()
        if self.has_evaluated_variables:
            self._reject_words(self.assigned, _IN_EVALUATED_VARIABLE)
        return [*map(self._describe_place, self.indexes)]

    def _describe_place(self, at: int) -> TemplatePlace:
        if at in self.unquoted:
            return UNQUOTED_PLACE._replace(is_command=at in self.commands)
        quotes: Literal["outside", "inside"] = "inside" if at in self.in_double_quotes else "outside"
        return TemplatePlace(at in self.arguments, at in self.script_files, quotes, is_command=False)

    def _find_unsafe(self, start: int, end: int) -> int | None:
        """Return the number of the first template between two positions that is not plain, and unquote the others."""
        while (found := self.script.find(PLACEHOLDER, start, end)) >= 0:
            if self.indexes[found] not in self.plain:
                return self.indexes[found]
            self.unquoted.add(found)
            start = found + 1
        return None

    def _reject(self, start: int, end: int, reason: str) -> None:
        """Raise `UnsafeTemplateError` if there is a template between two positions that is not plain."""
        if (index := self._find_unsafe(start, end)) is not None:
            raise UnsafeTemplateError(index, reason)

    def _reject_quoted(self, start: int, end: int, opening: str, *, can_correct: bool = True) -> None:
        """Like `_reject`, for the quoted string between two positions."""
        if (index := self._find_unsafe(start, end)) is None:
            return
        parts = self.script[start + len(opening) : end - 1].split(PLACEHOLDER)
        text = PLACEHOLDER.join(part and f"{opening}{part}{opening[-1]}" for part in parts)
        kind = "double" if opening == '"' else "single"
        reason = f"is inside {kind} quotes; {_MOVE_OUTSIDE}"
        first = self.indexes[self.script.index(PLACEHOLDER, start)]
        raise UnsafeTemplateError(index, reason, Correction(start, end, text, first) if can_correct else None)

    def _decide_double_quotes(self, allowed: Sequence[_Word]) -> None:
        """Accept the templates in double quotes within some words of a command, and reject those in its other parts."""
        templates = []
        while self.undecided and self.undecided[-1].depth >= self.depth:
            templates.append(self.undecided.pop())
        starts = [word.start for word in allowed]
        for position, quote, depth in reversed(templates):
            n = bisect(starts, position) - 1
            if depth == self.depth and n >= 0 and position < allowed[n].end:
                self.in_double_quotes.add(position)
            elif self._find_unsafe(position, position + 1) is not None:
                self._reject_double_quoted(quote, position)

    def _reject_double_quoted(self, quote: int, position: int) -> None:
        if plain := _PLAIN_DOUBLE_QUOTES_PATTERN.match(self.script, quote):
            self._reject_quoted(quote, plain.end(), '"', can_correct=self.script[quote - 1 : quote] != "$")
        self._reject_quoted(position, position + 1, '"', can_correct=False)

    def _reject_words(self, words: Sequence[_Word], reason: str) -> None:
        for word in words:
            self._reject(word.start, word.end, reason)

    def _give_up(self, construct: str) -> NoReturn:
        line = self.script.count("\n", 0, self.position) + 1
        others = {at: n for at, n in self.indexes.items() if n not in self.plain} or self.indexes
        index = next((n for at, n in others.items() if at >= self.position), max(others.values()))
        raise UnsafeTemplateError(index, f"cannot be quoted safely, because line {line} has {construct}; {_READ_ENV}")

    def _is_at(self, *texts: str) -> bool:
        return self.script.startswith(texts, self.position)

    def _skip(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        if found := pattern.match(self.script, self.position):
            self.position = found.end()
        return found

    def _skip_blanks(self) -> bool:
        """Skip spaces and line continuations, and return whether the script goes on."""
        self._skip(_BLANKS_PATTERN)
        return self.position < len(self.script)

    def _find_line_end(self) -> int:
        end = self.script.find("\n", self.position)
        return len(self.script) if end < 0 else end

    # ── Commands ────────────────────────────────────────────────────────────────────────────────────────────

    def _read_commands(self) -> None:
        """Read the whole script or, inside a substitution, the commands up to its closing parenthesis."""
        subshells: list[int] = []
        pipeline_start = self.position
        is_piped = False
        groups = [self.position]  # A pipe after a group of commands gets the output of all of them.
        while True:
            words = self._read_simple_command()
            leading = words[: len(words) - len(_skip_prefixes(words)) + 1]
            groups += [pipeline_start for word in leading if word.source in _GROUP_STARTS]
            if words and words[0].source in _GROUP_ENDS:
                pipeline_start = groups.pop() if groups[1:] else groups[0]
            self._check_command(words, pipeline_start)
            self._decide_double_quotes(_list_text_words(words))
            if self.position >= len(self.script):
                if self.depth:
                    self._give_up("a parenthesis that is not closed")
                return
            if self._is_at("\n"):
                self._read_newline()
                is_piped = is_piped and not words
            elif operator := self._skip(_OPERATOR_PATTERN):
                if operator[0] == "(":
                    subshells.append(pipeline_start)
                elif operator[0] == ")" and subshells:
                    pipeline_start = subshells.pop()
                elif operator[0] == ")" and self.depth:
                    return
                is_piped = operator[0] in ("|", "|&", "(", ")")
            if not is_piped:
                pipeline_start = self.position

    def _read_simple_command(self) -> list[_Word]:
        """Read up to the next control operator or newline, and return the words that are not redirections."""
        words: list[_Word] = []
        while self._skip_blanks():
            if self._is_at("#"):
                self._read_comment()
            elif self._is_at("(("):
                self._read_arithmetic("((", "))")
            elif redirection := self._skip(_REDIRECTION_PATTERN):
                self._read_redirection_target(redirection[1])
            elif self._is_at(*"\n;&|()"):
                break
            elif (word := self._read_word()).source == "[[" and not _skip_prefixes(words):
                self._read_conditional()
            elif word.source == "case" and self.depth:  # Its patterns have unbalanced parentheses.
                self._give_up("a case statement inside a substitution")
            else:
                words.append(word)
        return words

    def _read_comment(self) -> None:
        start, self.position = self.position, self._find_line_end()
        self._reject(start, self.position, _IN_COMMENT)

    def _read_redirection_target(self, operator: str | None) -> None:
        if not self._skip_blanks() or self._is_at("#"):
            self._give_up("a redirection without a target")
        word = self._read_word()
        if operator in (">&", "<&"):
            self._reject_words([word], _AS_DESCRIPTOR)
        elif operator in ("<<", "<<-"):
            self._reject_words([word], _IN_HERE_DOCUMENT)
            if not re.fullmatch(r"[\w.!-]+", word.text):
                self._give_up("an unusual delimiter for a here-document")
            self.here_documents.append(
                _HereDocument(word.text, operator == "<<-", word.text != word.source, self.depth)
            )

    def _read_newline(self) -> None:
        """Read a newline, and the bodies of the here-documents that the line has started."""
        self.position += 1
        for document in self.here_documents:
            if document.depth != self.depth:
                self._give_up("a here-document that crosses the boundary of a substitution")
            start = self.position
            self._read_here_document(document)
            self._reject(start, self.position, _IN_HERE_DOCUMENT)
        self.here_documents.clear()

    def _read_here_document(self, document: _HereDocument) -> None:
        continued = ""
        while self.position < len(self.script):
            end = self._find_line_end()
            line = self.script[self.position : end].lstrip("\t" if document.strips_tabs else "")
            if continued and document.delimiter in (line, continued.replace("\\\n", "") + line):
                self._give_up("a line continuation before the end of a here-document")
            if self.depth and line.startswith(document.delimiter) and ")" in line:
                self._give_up("a parenthesis after the delimiter of a here-document")
            self.position = min(end + 1, len(self.script))
            if line == document.delimiter:
                return
            continued = f"{continued}{line}\n" if line.endswith("\\") and not document.is_quoted else ""

    def _read_conditional(self) -> None:
        """Read the rest of `[[ … ]]`."""
        words: list[_Word] = []
        while not words or words[-1].source != "]]":
            if not self._skip_blanks() or self._is_at("#", ";", "<<") or (self._is_at("\n") and self.here_documents):
                self._give_up("an unusual [[ … ]]")
            if self._is_at(*_METACHARACTERS):
                self.position += 1
            else:
                words.append(self._read_word(is_pattern=True))
        for before, operator, after in zip([words[-1], *words], words, words[1:], strict=False):
            if operator.source in _ARITHMETIC_TESTS:
                self._reject_words([before, after], _IN_ARITHMETIC)
            elif operator.source in ("-v", "-R"):
                self._reject_words([after], _AS_VARIABLE)

    # ── Words ───────────────────────────────────────────────────────────────────────────────────────────────

    def _read_word(self, *, is_pattern: bool = False) -> _Word:
        start = self.position
        text = ""
        while self.position < len(self.script):
            if self._is_at("<(", ">("):
                text += self._read_substitution()
            elif self._is_at("(") and not is_pattern:
                if _ASSIGNMENT_PATTERN.fullmatch(text):
                    self._read_array()
                    text += "$"
                elif _FUNCTION_PARENTHESES_PATTERN.match(self.script, self.position) or text in _KEYWORDS - {"!"}:
                    break
                else:
                    self._give_up("a parenthesis directly after a word")
            elif self._is_at(*_METACHARACTERS):
                break
            else:
                text += self._read_word_part()
        if self.position == start:
            self._give_up("an operator where a word is expected")
        word = _Word(start, self.position, self.script[start : self.position].replace("\\\n", ""), text)
        if _SUBSCRIPT_PATTERN.match(word.source) and not is_pattern:
            self._check_subscript(word)
        if any(PLACEHOLDER in found for found in _RANGE_PATTERN.findall(word.source)):
            self._reject_words([word], _IN_RANGE)
        return word

    def _check_subscript(self, word: _Word) -> None:
        unquoted = re.sub(r"""\\.|'[^']*'|"(?:[^"\\]|\\.)*\"""", "", word.source)
        if unquoted.count("[") > unquoted.count("]"):  # In an assignment, bash would read on to the closing bracket.
            self._give_up("a space or an operator inside square brackets")
        self._reject(word.start, self.script.rfind("]", word.start, word.end), _IN_ARITHMETIC)

    def _read_word_part(self) -> str:
        """Read one character, quoted string or expansion outside quotes, and return its part of `_Word.text`."""
        start = self.position
        if self._is_at("'"):
            end = self.script.find("'", start + 1)
            if end < 0:
                self._give_up("a quote that is not closed")
            self._reject_quoted(start, end + 1, "'")
            self.position = end + 1
            return self.script[start + 1 : end]
        if self._is_at("$'"):
            if not self._skip(_ANSI_C_QUOTES_PATTERN):
                self._give_up("a $'…' string whose end differs between shells")
            self._reject_quoted(start, self.position, "$'", can_correct=False)
            return "$"
        return self._read_double_quotes() if self._is_at('"') else self._read_expansion_or_character()

    def _read_double_quotes(self) -> str:
        start = self.position
        text = ""
        self.position += 1
        while not self._is_at('"'):
            if self.position >= len(self.script):
                self._give_up("a quote that is not closed")
            if self._is_at(PLACEHOLDER) and self.script[start - 1 : start] != "$":
                self.undecided.append(_QuotedTemplate(self.position, start, self.depth))
            elif self._is_at(PLACEHOLDER, f"${PLACEHOLDER}", f"\\{PLACEHOLDER}"):
                position = self.script.index(PLACEHOLDER, self.position)
                if self._find_unsafe(position, position + 1) is not None:
                    self._reject_double_quoted(start, position)
            text += self._read_expansion_or_character()
        self.position += 1
        return text

    def _read_expansion_or_character(self) -> str:
        start = self.position
        if self._is_at("$(("):
            self._read_arithmetic("$((", "))")
        elif self._is_at("$["):
            self._read_arithmetic("$[", "]")
        elif self._is_at("$("):
            self._read_substitution()
        elif self._is_at("${"):
            self._read_parameter_expansion()
        elif self._is_at("$"):
            self._reject(start, start + 2, _AFTER_DOLLAR)
            self.position += 1 + self._is_at("$$")
        elif self._is_at("`"):
            if not self._skip(_BACKTICKS_PATTERN):
                self._give_up("a backtick that is not closed")
            self._reject(start, self.position, _IN_BACKTICKS)
        elif self._is_at("\\"):
            self._reject(start, start + 2, _AFTER_BACKSLASH)
            self.position = min(start + 2, len(self.script))
            return self.script[start + 1 : start + 2].strip("\n")
        else:
            self.position += 1
            return self.script[start]
        return "$"

    def _enter(self, opening: str) -> None:
        self.position += len(opening)
        self.depth += 1
        if self.depth > _MAX_NESTING:
            self._give_up(f"more than {_MAX_NESTING} levels of nesting")

    def _leave(self) -> None:
        if any(document.depth == self.depth for document in self.here_documents):
            self._give_up("a here-document that crosses the boundary of a substitution")
        self.depth -= 1

    def _read_substitution(self) -> str:
        """Read `$(…)`, `<(…)` or `>(…)`. Quoting starts afresh inside them."""
        self._enter("$(")
        self._read_commands()
        self._leave()
        return "$"

    def _read_array(self) -> None:
        self._enter("(")
        while not (self._skip_blanks() and self._is_at(")")):
            if self._is_at("#"):
                self._read_comment()
            elif self._is_at("\n"):
                self._read_newline()
            elif (word := self._read_word()).source.startswith("["):
                self._check_subscript(word)
            else:
                self._accept_arguments([word])
        self.position += 1
        self._leave()

    def _read_parameter_expansion(self) -> None:
        start = self.position
        self._enter("${")
        if self._is_at(*" \t\n|"):
            self._give_up("a command inside ${…}")
        while not self._is_at("}"):
            self._read_enclosed_part(start, _IN_PARAMETER_EXPANSION, ambiguous=("'", "{", "<(", ">("))
        self.position += 1
        self._leave()

    def _read_arithmetic(self, opening: str, closing: str) -> None:
        start = self.position
        open_brackets = 0
        self._enter(opening)
        while open_brackets or not self._is_at(")", "]"):
            open_brackets += self._is_at("(", "[") - self._is_at(")", "]")
            self._read_enclosed_part(start, _IN_ARITHMETIC, ambiguous=("'", " #", "\t#", "\n#", "(#", ";#"))
        if not self._is_at(closing):
            self._give_up("two opening parentheses that are not arithmetic")
        self.position += len(closing)
        self._leave()

    def _read_enclosed_part(self, start: int, reason: str, ambiguous: Sequence[str]) -> None:
        """Read one part of an expansion that began at `start`, and that cannot contain templates."""
        part_start = self.position
        if part_start >= len(self.script) or self._is_at(*ambiguous):
            self._reject(start, self._find_line_end(), reason)
            self._give_up("an expansion whose end is unclear")
        try:
            if self._is_at('"'):
                self._read_double_quotes()
            else:
                self._read_expansion_or_character()
        except UnsafeTemplateError:  # Its advice, such as to remove quotes, would not help with a template in here.
            self._reject(part_start, self.position + 1, reason)
            raise
        self._reject(part_start, self.position, reason)

    # ── What commands do with their arguments ───────────────────────────────────────────────────────────────

    def _accept_arguments(self, words: Sequence[_Word]) -> None:
        self.arguments.update(
            self.script.index(PLACEHOLDER, word.start) for word in words if word.source == PLACEHOLDER
        )

    def _check_command(self, all_words: Sequence[_Word], pipeline_start: int) -> None:
        words = _skip_prefixes(all_words)
        self._check_prefixes(all_words[: len(all_words) - len(words)])
        if not words:
            return
        command = words[0]
        arguments = words[1:]
        if command.text == PLACEHOLDER:
            self.commands.add(self.script.index(PLACEHOLDER, command.start))
        if "/" not in command.text:
            self._reject_words([command], _AS_COMMAND)
        if self._check_builtin(command.text, arguments):
            return
        if command.program in _EVALUATING_COMMANDS:
            self._reject_words(arguments, _format_code_reason(command.program))
        if sum(_is_interpreter(word.program) for word in words) > _MAX_INTERPRETERS:
            self._give_up(f"a command that names more than {_MAX_INTERPRETERS} interpreters")
        if _SCRIPT_RUNNER_PATTERN.fullmatch(command.program) and self._mark_script_file(_skip_runner_flags(arguments)):
            words = arguments  # The further options belong to the script.
        if command.program in LAUNCHERS:
            self._mark_script_file(_find_launched_script(arguments))
        for program, code in _find_code_arguments(words):
            self._reject_words([code], _format_code_reason(program))
        if command.program in _SHELLS or command.text in ("source", "."):
            self._check_script_file(command, arguments, pipeline_start)
        elif program := _find_input_interpreter([command, *arguments]):
            self._reject(pipeline_start, self.position, _format_code_reason(program))
        self._accept_arguments(arguments)

    def _check_prefixes(self, words: Sequence[_Word]) -> None:
        for word in words:
            if assignment := _ASSIGNMENT_PATTERN.match(word.source):
                self.assigned.append(word)
                if _EVALUATED_VARIABLE_PATTERN.fullmatch(assignment[1]):
                    self._reject_words([word], _IN_EVALUATED_VARIABLE)
            else:
                self._reject_words([word], _AS_COMMAND)

    def _check_builtin(self, name: str, arguments: Sequence[_Word]) -> bool:
        """Check the arguments of a keyword or builtin that treats them specially. Return whether `name` is one."""
        if name == "alias":
            self._give_up("an alias, which can change how later lines are read")
        elif name == "let":
            self._reject_words(arguments, _IN_ARITHMETIC)
        elif name in ("for", "select"):
            self._reject_words(arguments[:2], _AS_VARIABLE)
            if arguments and _EVALUATED_VARIABLE_PATTERN.fullmatch(arguments[0].text):
                self._reject_words(arguments, _IN_EVALUATED_VARIABLE)
            self.assigned += arguments[2:]
            self._accept_arguments(arguments[2:])
        elif name == "export" and all(
            _ASSIGNMENT_PATTERN.match(word.source) or word.text.isidentifier() for word in arguments
        ):
            self._check_prefixes(arguments)
        elif name in _DECLARING_BUILTINS or name == "export":
            self._reject_words(arguments, _IN_DECLARATION)
            self.has_evaluated_variables |= any(re.match(r"-\w*[in]", word.text) for word in arguments)
        elif name in _VARIABLE_BUILTINS:
            self._reject_words(arguments, _AS_VARIABLE)
        elif name == "printf":
            self._check_printf(arguments)
        elif name in ("test", "["):
            # A value can itself be -v, which makes the next argument the name of a variable.
            names = [
                word for before, word in pairwise(arguments) if before.text in ("-v", "-R") or not before.is_literal
            ]
            self._reject_words(names, _AS_VARIABLE)
        else:
            return name == "case"
        return True

    def _check_printf(self, arguments: Sequence[_Word]) -> None:
        if arguments and arguments[0].text.startswith("-v"):
            self._reject_words(arguments, _IN_DECLARATION)
        first_value = 2 if arguments and arguments[0].text == "--" else 1
        self._reject_words(arguments[:first_value], _AS_FORMAT)
        self._accept_arguments(arguments[first_value:])

    def _check_script_file(self, shell: _Word, arguments: Sequence[_Word], pipeline_start: int) -> None:
        """Check where a shell reads its script from: a file, a substitution or its standard input."""
        options, operands = _split_shell_arguments(arguments)
        self._reject_words(options, _AS_SHELL_OPTION)
        if not operands or operands[0].text == "/dev/stdin" or _has_option(options, "s"):
            self._reject(pipeline_start, self.position, _format_code_reason(shell.program))
        elif operands[0].source.startswith("<("):
            self._reject_words(operands[:1], _format_code_reason(shell.program))
        else:
            self._mark_script_file(operands)

    def _mark_script_file(self, operands: Sequence[_Word]) -> bool:
        """Record the template at the start of an interpreter's first operand. Return whether there is one."""
        if has_template := bool(operands) and operands[0].text.startswith(PLACEHOLDER):
            self.script_files.add(self.script.index(PLACEHOLDER, operands[0].start))
        return has_template


def _list_text_words(all_words: Sequence[_Word]) -> list[_Word]:
    """Return the words of a command that can only be text: its assignments, and the arguments of `echo`."""
    words = _skip_prefixes(all_words)
    command = words[0].source if words else ""
    candidates = all_words if command == "export" else all_words[: len(all_words) - len(words)]
    assignments = [word for word in candidates if _ASSIGNMENT_PATTERN.match(word.source)]
    return [*assignments, *words[1:]] if command == "echo" else assignments


def _skip_runner_flags(arguments: Sequence[_Word]) -> Sequence[_Word]:
    return [*dropwhile(lambda word: _RUNNER_FLAG_PATTERN.fullmatch(word.text), arguments)]


def _find_launched_script(arguments: Sequence[_Word]) -> Sequence[_Word]:
    """Return the operands of the first interpreter among the arguments of a launcher."""
    for n, word in enumerate(arguments, start=1):
        if word.program in _SHELLS:
            return _split_shell_arguments(arguments[n:])[1]
        if _SCRIPT_RUNNER_PATTERN.fullmatch(word.program):
            return _skip_runner_flags(arguments[n:])
    return ()


def _find_input_interpreter(words: Sequence[_Word]) -> str:
    """Return the interpreter that a command starts without any script, so that it runs its standard input."""
    last = words[-1].program
    is_interpreter = last in _SHELLS or _SCRIPT_RUNNER_PATTERN.fullmatch(last)
    return last if is_interpreter and (len(words) == 1 or words[0].program in LAUNCHERS) else ""


def _format_code_reason(program: str) -> str:
    return f"would be run as code by {program}; pass it to that code as a separate argument, or {_USE_ENV}"


def _skip_prefixes(words: Sequence[_Word]) -> Sequence[_Word]:
    """Return the words of a command from its name on, without keywords, assignments and wrappers such as `exec`."""
    n = 0
    is_wrapped = False
    while n < len(words):
        word = words[n]
        if word.source == "function" or (word.source in ("for", "select") and _is_at_keyword(words, n + 2, "do")):
            n += 1
        elif word.source == "for" and _is_at_keyword(words, n + 1, "do", "{"):  # It was followed by (( … )).
            pass
        elif word.program in _WRAPPERS:
            is_wrapped = True
        elif not (
            word.source in _KEYWORDS
            or _ASSIGNMENT_PATTERN.match(word.source)
            or (is_wrapped and word.text.startswith("-"))
        ):
            break
        n += 1
    return words[n:]


def _is_at_keyword(words: Sequence[_Word], n: int, *keywords: str) -> bool:
    return n < len(words) and words[n].source in keywords


def _split_shell_arguments(arguments: Sequence[_Word]) -> tuple[Sequence[_Word], Sequence[_Word]]:
    """Split the arguments of a shell into its options, with their values, and its operands."""
    n = 0
    while n < len(arguments) and arguments[n].text.startswith(("-", "+")):
        n += 2 if re.fullmatch(r"[-+][A-Za-z]*[oO][A-Za-z]*|--rcfile|--init-file", arguments[n].text) else 1
    return arguments[:n], arguments[n:]


def _has_option(options: Sequence[_Word], letter: str) -> bool:
    return any(re.match(rf"-[A-Za-z]*{letter}", option.text) for option in options)


def _is_interpreter(program: str) -> bool:
    return program in _SHELLS or program in _AWKS or any(name.fullmatch(program) for name, _ in _CODE_OPTION_PATTERNS)


def _find_code_arguments(words: Sequence[_Word]) -> Iterator[tuple[str, _Word]]:
    """Yield the arguments of a command that a shell or a well-known interpreter runs as code, with that program.

    The program can be any word of the command, as in `srun bash -c …`.
    """
    for n, word in enumerate(words):
        program = word.program
        if program in _SHELLS or (n == 0 and program.startswith("$") and "SHELL" in word.source):
            options, operands = _split_shell_arguments(words[n + 1 :])
            if _has_option(options, "c"):
                yield from ((program if word.is_literal else "a shell", code) for code in operands[:1])
        elif program in _AWKS or program == "sed":
            yield from ((program, code) for code in _find_inline_program(program, words[n + 1 :]))
        for program_pattern, option_pattern in _CODE_OPTION_PATTERNS:
            if program_pattern.fullmatch(program):
                yield from ((program, code) for code in _find_option_values(option_pattern, words[n + 1 :]))


def _find_option_values(option_pattern: re.Pattern[str], arguments: Sequence[_Word]) -> Iterator[_Word]:
    """Yield the words that hold the value of an option. The arguments after a script file belong to that script."""
    for n, word in enumerate(arguments):
        if word.text == "-m" or word.text.endswith((".py", ".pl", ".rb", ".js", ".R", ".jl")):
            return
        if option_pattern.fullmatch(word.text):
            yield from arguments[n + 1 : n + 2]
        elif option_pattern.match(word.text):
            yield word


def _find_inline_program(program: str, arguments: Sequence[_Word]) -> Sequence[_Word]:
    """Return the first operand of awk or sed, unless an option gives the program."""
    n = 0
    while n < len(arguments) and arguments[n].text.startswith("-"):
        if re.fullmatch(r"-[A-Za-z]*[ef]" if program == "sed" else "-f", arguments[n].text):
            return ()
        n += 2 if program != "sed" and arguments[n].text in ("-v", "-F") else 1
    return arguments[n : n + 1]
