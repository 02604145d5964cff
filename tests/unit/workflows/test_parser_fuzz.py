"""Only Warrener's own errors come out of the parsers of templates and of shell commands, whatever the text.

Each case is built from the grammar and then often damaged. `TEST_FUZZ_S=600` runs each test for ten minutes.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from random import Random

import pytest

from tests.support.sampling import iter_randoms
from warrener.workflows.command_words import list_command_words, list_sourced_words, list_stderr_targets
from warrener.workflows.spec.globs import get_glob_error, is_glob, match_glob
from warrener.workflows.templates.compiler import compile_expression, compile_template
from warrener.workflows.templates.evaluator import TESTS
from warrener.workflows.templates.filters import FILTERS, TemplateError, TemplateOutputBudget
from warrener.workflows.templates.requirement_expressions import parse_requirement
from warrener.workflows.templates.shell_scripts import compile_script

# ruff: noqa: SIM905

VALUES = {
    "none": None, "yes": True, "zero": 0, "big": 2**63 - 1, "low": -(2**63), "huge": 1e308, "tiny": 5e-324, "half": 0.5,
    "empty": "", "text": "a 'b\" é", "path": "/a/b.tar.gz", "flags": "-a -b", "digits": "9" * 5_000, "nan": "nan",
    "day": "2024-02-29", "first": "0001-01-01T00:00:00+14:00", "last": "9999-12-31T23:59:59-12:00",
    "nothing": [], "numbers": [1, 2.5], "mixed": [None, "a", [1], {"a": 1}], "mapping": {"a": {"b": []}, "": 1},
}  # fmt: skip
CONTEXT = {"params": VALUES, "run": {"id": "r"}, "tasks": {"a": {"output": VALUES}}, "item": "x", "attempt": 1}
ATTRIBUTES = {"cpus": 4, "memory": 2**33, "os": "linux", "software": ("gcc/12.1",), "ssd": True, "rack": "1.2"}
LITERALS = [
    *r"""0 1 -1 400 -400 1.5 1e308 1e999 0x1f 0b1 1_000 99999999999999999999 true none '' 'a' '/' '..' '{{' '%}' '\x00'
    '\ud800' '\N{x}' '\U99999999' 'é' '²' '%Y' '%' '%-d' '%s' '%9999Y' 'days' 'months' 'years' 'hours' 'UTC'
    'Europe/Berlin' 'Europe' '../x' '1e999' '2024-13-01' item attempt run run.id params tasks tasks.a.output""".split(),
    *(f"params.{name}" for name in VALUES),
]
REQUIREMENT_WORDS = """cpus memory os software ssd rack gpu.model 1 1.5 1e999 2GiB 1.2.3G 9999999999999999999d 1h 'a'
    '[' '1.2' 'gcc/*' true none version('gcc') version(1) version()""".split()
OPERATORS = [*"+-*/%~<>", "//", "**", "==", "!=", "<=", ">=", "in", "not in", "and", "or", "like", "not like"]
DAMAGE = [*"{}[]()'\"\\|.,:=-+*#%$`<>&;! \t\n\r\0é²١\u2028\x85", "{{", "}}", "{%", "\0%", "%\0", "\0#", "{{-", "-}}"]
SHELL_WORDS = r"""echo cat bash sh python python3 Rscript awk sed perl ssh env sudo timeout xargs find eval exec
    source . trap let declare local export read printf test [ ] [[ ]] uv run conda docker srun time ! function for in
    do done case esac if then fi while coproc mkdir -c -e -m -v -n -o -- - -exec -lc -eq 60 a.py a=b a[1]=b a+=( $a
    ${a} $@ '' "" \ * {a,b} ~ # > >> 2> 2>&1 &> < <<< <<E <<-E <<'E' << | || & && ; ;; é""".split()
SHELL_FORMS = [
    "@ @", "@ @ @", "@@", "@\n@", "@; @", "'@'", '"@"', "$'@'", "`@`", "$(@)", "<(@)", "(@)", "{ @; }", "$((@))",
    "((@))", "$[@]", "${a:-@}", "${a[@]}", "a=@ @", "a=(@)", "[[ @ ]]", "f() { @; }", "case @ in @) @;; esac",
    "for a in @; do @; done", "if @; then @; fi", "@ <<E\n@\nE\n@", "python <<-'E'\n\t@\n\tE", "@ -c @", "@ \\\n@",
    "#!@\n@", "#!/usr/bin/env @\n@", "@ > @",
]  # fmt: skip
SHELL_TEMPLATES = [*(f"{{{{ params.{name} }}}}" for name in VALUES), "{{ '{{' }}", "{{- item -}}", "{{ {'a': {}} }}"]


def build_expression(random: Random, atoms: list[str], depth: int) -> str:
    if depth == 0 or random.random() < 0.2:
        return random.choice(atoms)
    name, template_filter = random.choice([*FILTERS.items()])
    call = f"@ | {name}({', '.join('@' * random.choice(template_filter.arguments))})"
    operation = f"@ {random.choice(OPERATORS)} @"
    forms = ["(@)", "[@, @]", "(@, @)", "{@: @}", "@[@]", "@.a", "@.0", "-@", "not @", "@ if @ else @", "@(@)"]
    form = random.choice([call, call, operation, random.choice([*forms, f"@ is {random.choice([*TESTS])}"])])
    return fill(form, lambda: build_expression(random, atoms, random.randrange(depth)))


def build_script(random: Random, depth: int) -> str:
    if depth == 0 or random.random() < 0.1:
        return random.choice(SHELL_TEMPLATES if random.random() < 0.25 else SHELL_WORDS)
    form = random.choice(SHELL_FORMS if random.random() < 0.6 else SHELL_FORMS[:3])
    return fill(form, lambda: build_script(random, random.randrange(depth)))


def fill(form: str, build: Callable[[], str]) -> str:
    first, *others = form.split("@")
    return first + "".join(build() + text for text in others)


def damage(random: Random, text: str) -> str:
    """Insert, replace, drop or repeat some pieces of a text. Many repetitions give deep nesting."""
    while random.random() < 0.4:
        start = random.randint(0, len(text))
        end = start + random.randrange(5)
        repeated = text[start:end] * random.choice([2, 2, 2, 2, 2, 50, 1_200])
        text = text[:start] + random.choice(["", repeated, random.choice(DAMAGE), random.choice(DAMAGE)]) + text[end:]
    return text


def list_crashes(build: Callable[[Random], str], parse: Callable[[str], None], cases: int) -> dict[str, str]:
    """Return the shortest text for each kind of unexpected exception."""
    crashes = dict[str, str]()
    for random in iter_randoms(cases):
        text = damage(random, build(random))
        try:
            parse(text)
        except Exception as error:  # noqa: BLE001 - any exception is a finding
            kind = f"{type(error).__name__}: {str(error)[:30]}"
            crashes[kind] = min(crashes.get(kind, text), text, key=len)
    return crashes


def parse_expression(text: str) -> None:
    for compile_text, source in ((compile_template, f"a {{{{ {text} }}}}"), (compile_expression, text)):
        with suppress(TemplateError):
            value = compile_text(source).render(CONTEXT, TemplateOutputBudget())
            json.dumps(value, allow_nan=False, ensure_ascii=False).encode()
    if is_glob(text) and get_glob_error(text) is None and "{{" not in text:
        match_glob(text, [text, "a/b"])
    try:
        requirement = parse_requirement(text)
    except ValueError as error:
        assert type(error) in (ValueError, TemplateError)  # noqa: PT017 - most texts raise nothing
    else:
        requirement.matches(ATTRIBUTES)


def parse_script(text: str) -> None:
    for argv in (["bash", "-c", text], text.split(" ")):
        list_command_words(argv, {"a": "b c"})
        list_stderr_targets(argv, {})
    list_sourced_words(text, "a/b.R")
    with suppress(TemplateError):
        compile_script(text).render(CONTEXT, TemplateOutputBudget()).encode()


def test_templates_raise_only_our_errors() -> None:
    def build(random: Random) -> str:
        return build_expression(random, LITERALS if random.random() < 0.8 else REQUIREMENT_WORDS, 4)

    assert list_crashes(build, parse_expression, 200) == {}


def test_shell_commands_raise_only_our_errors() -> None:
    assert list_crashes(lambda random: build_script(random, 6), parse_script, 200) == {}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("{{ 1e3\u0661 }}", "only the digits 0 to 9"),
        ("{{ 1.\u0661 }} {{ ) }}", "only the digits 0 to 9"),
        (r"{{ '\ud800' }}", "a lone surrogate"),
    ],
)
def test_texts_that_the_fuzzer_found_are_refused(text: str, message: str) -> None:
    with pytest.raises(TemplateError, match=message):
        compile_template(text)
