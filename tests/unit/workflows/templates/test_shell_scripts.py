"""Templates in shell scripts: a real shell receives exactly the value, and unsafe places are rejected."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from tests.support.sampling import case_count
from warrener.core.shell_and_paths import build_script_command
from warrener.formats.json_utils import Json
from warrener.sdk.encoding import OPTION_STRING_PATTERN
from warrener.workflows.templates.filters import TemplateError, TemplateOutputBudget
from warrener.workflows.templates.shell_scanner import PLACEHOLDER, UnsafeTemplateError, scan_script
from warrener.workflows.templates.shell_scripts import compile_script, split_script

SHOW = "show() { for word; do printf '%s\\0' \"$word\"; done; }\n"
FRAGMENTS = [*"'\"\\\n\r\t $`*?[]{}()<>|&;#!~=-\x01\x7fé𝄞2", "$(echo x)", "{{ x }}", "{%", "'\\''", "EOF", "-n"]
VALUES = st.lists(st.sampled_from(FRAGMENTS) | st.characters(min_codepoint=1, codec="utf-8"), max_size=8).map("".join)


def render(script: str, **context: Json) -> str:
    return compile_script(script).render(context, TemplateOutputBudget())


def run(script: str, directory: Path) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(
        build_script_command(script), cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, check=False
    )


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("scripts")
    (path / "matched-by-a-star").touch()
    return path


POSIX_PLACES = {
    "show {{ x }}": "X",
    "show {{ x }}.bam": "X.bam",
    "show --out={{ x }}": "--out=X",
    "show 'a '{{ x }}\" b\"": "a X b",
    "show {{ x }}>&1": "X",
    "e=; show $e{{ x }}": "X",
    'v={{ x }}; show "$v"': "X",
    'export v={{ x }}; show "$v"': "X",
    'show "$(printf %s. {{ x }})"': "X.",
    'for v in {{ x }}; do show "$v"; done': "X",
    "case a in a) show {{ x }};; esac": "X",
    "if [ {{ x }} = {{ x }} ]; then show \\\n  {{ x }}; fi": "X",
    ": <<'EOF' # it's\n\"'\nEOF\nshow {{ x }}": "X",
    ': $((1 << 2)) "${e:-"}"}" `echo` $#; show a#{{ x }}': "a#X",
    'v="a {{ x }}$#"; show "$v"': "a X0",
    'export v="{{ x }}"; show "$v"': "X",
    'e=; v="$e{{ x }}$(printf %s. {{ x }})" eval \'show "$v"\'': "XX.",
    'sh -c \'printf "%s\\0" "$1"\' sh {{ x }}': "X",
}
BASH_PLACES = {
    'show "$(echo "<{{ x }}>")"': "<X>",
    'a=({{ x }}); show "${a[@]}"': "X",
    "[[ {{ x }} == {{ x }} ]] && show {{ x }}": "X",
    "cat <(show {{ x }})": "X",
    'show "$(cat <<< {{ x }}.)"': "X.",
}


@pytest.mark.parametrize(("shebang", "places"), [("", POSIX_PLACES | BASH_PLACES), ("#!/bin/sh\n", POSIX_PLACES)])
@settings(max_examples=case_count(40), deadline=None)
@given(value=VALUES.filter(lambda value: not OPTION_STRING_PATTERN.match(value)))
@example(value="")
@example(value="2")
@example(value="*")
@example(value="'; echo injected; '\n")
def test_command_receives_exactly_the_value(shebang: str, places: dict[str, str], directory: Path, value: str) -> None:
    result = run(render(shebang + SHOW + "\n".join(places), x=value), directory)
    assert result.stdout.decode().split("\0")[:-1] == [word.replace("X", value) for word in places.values()]
    assert (result.returncode, result.stderr) == (0, b"")


@settings(max_examples=case_count(25), deadline=None)
@given(values=st.lists(VALUES, max_size=4))
def test_list_becomes_separate_words(directory: Path, values: list[str]) -> None:
    result = run(render(SHOW + "show first {{ x }} last", x=values), directory)
    assert result.stdout.decode().split("\0")[:-1] == ["first", *values, "last"]


@pytest.mark.parametrize(
    "program",
    ["bash", "sh -e", "timeout 60 nice bash", "source", ".", "exec /bin/bash -o pipefail", f"{sys.executable} -u"],
)
def test_value_names_a_script_file_and_is_never_an_option(tmp_path: Path, program: str) -> None:
    for name in ("it's a.sh", str(tmp_path / "absolute"), "-c", "+c", "-", "-cprint(1)", "$(echo a)"):
        (tmp_path / name).write_text("import sys; print(*sys.argv[1:])" if "python" in program else 'echo "$@"')
        result = run(render(program + " {{ x }} -c {{ y }}", x=name, y="echo code"), tmp_path)
        assert (result.stdout, result.stderr) == (b"-c echo code\n", b"")


@pytest.mark.parametrize(("script", "value"), [("bash {{ x }} {{ y }} a", []), ("bash {{ x }}{{ y }} a", "")])
def test_empty_name_of_script_file_is_rejected(script: str, value: Json) -> None:
    with pytest.raises(TemplateError, match="is empty"):
        render(script, x=value, y="-c")


@pytest.mark.parametrize("path", ["/dev/stdin", "../../dev//./fd/0", "/dev/fd/../environ", "/proc/sys/../self/environ"])
def test_script_file_cannot_be_the_input_of_its_command(path: str) -> None:
    with pytest.raises(TemplateError, match="own input"):
        render("echo {{ y }} | bash {{ x }}", x=path, y="echo code")


SYNTAX = [
    *"'\"`\\$#(){};\n ", "$(", "$((", "))", "${v:-", "$'", "<<E\n", "<<'E'\n", "\nE\n", "\\\n", "a[", "]=", "v=", "[[ ",
    " ]]", " -eq 1", "eval ", "echo ", "case a in a) ", ";; esac", "{{ x }}", "{{ x }}", '"{{ x }}"', 'v="', "export ",
    "| sh", "{{ n }}", "<<1\n",
]  # fmt: skip
ATTACKS = ["$(>hit)", "`>hit`", "a[$(>hit)]", "\n>hit\n", "';>hit;'", '";>hit;"', "\nE\n>hit\n", ";>hit;#"]
STARTS = st.sampled_from(["echo ", 'echo "', 'v="', "{{ n }} "])
SYNTAX_RUNS = st.lists(st.sampled_from(SYNTAX), max_size=5).map("".join)


@settings(max_examples=case_count(150), deadline=None)
@given(
    parts=st.tuples(STARTS, SYNTAX_RUNS, st.just("{{ x }}"), SYNTAX_RUNS, st.sampled_from(["", '"'])),
    plain=st.sampled_from([1, -1, "E", "eval", "bash"]),
)
def test_no_accepted_script_runs_a_value(directory: Path, parts: tuple[str, ...], plain: Json) -> None:
    script = "".join(parts)
    try:
        indexes = [index for index, node in enumerate(split_script(script)[1]) if getattr(node, "name", "") == "n"]
        template = compile_script(script, indexes)
        scripts = [template.render({"x": attack, "n": plain}, TemplateOutputBudget()) for attack in ATTACKS]
    except TemplateError:
        return
    driver = 'for script; do (eval "$script"); done'
    subprocess.run(
        ["bash", "-c", driver, "bash", *scripts],
        cwd=directory,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        check=False,
    )
    assert not (directory / "hit").exists()


@given(st.lists(st.sampled_from([*SYNTAX, *"<>|&[]=", PLACEHOLDER, "for ", "function ", "bash "]), max_size=20))
def test_scanner_accepts_or_rejects_any_text(pieces: list[str]) -> None:
    script = "".join(pieces)
    try:
        is_consistent = len(scan_script(script)) == script.count(PLACEHOLDER)
    except UnsafeTemplateError as error:
        is_consistent = 0 <= error.index < script.count(PLACEHOLDER)
    assert is_consistent


UNSAFE = {
    "inside single quotes": ["echo '@'", "echo $'@'", "echo \"$(echo '@')\"", "echo 'a\n@'"],
    "inside double quotes": [
        'psql -c "@"',
        'echo $"@"',
        'tool "\\" @"',
        'tool "$(echo) @"',
        'echo "$@"',
        'echo "\\@"',
        'echo a > "@"',
        'a=("@")',
        'a="$(tool "@")"',
        'tool a="@"',
        '[[ "@" == a ]]',
    ],
    "inside backticks": ["echo `echo @`", 'echo "`echo @`"'],
    "here-document": ["cat <<E\n@\nE", "cat <<'E'\n@\nE", "cat <<A <<B\nA\n@\nB", "cat <<@", "cat <<E\n E\n@"],
    "in a comment": ["echo # @", "echo;#@", "#!/bin/bash @", "a=(\n# @\n)"],
    r"inside \$\{": ["echo ${a:-@}", "echo ${a[@]}", 'echo ${a:-"@"}', "echo ${a:$(echo @)}"],
    "arithmetic": [
        "echo $((@ + 1))",
        "((a = @))",
        "let a=@",
        "[[ @ -eq 1 ]]",
        "[[ 1 -lt @ ]]",
        "a[@]=1",
        "a=([@]=1)",
        "echo $[@]",
        "for ((i = 0; i < @; i++)); do :; done",
        "echo $(( $(echo @) ))",
        "if ! [[ a && 1 -ge @ ]]; then :; fi",
    ],
    "follows a backslash": ["echo \\@"],
    r"follows a \$": ["echo $@"],
    "brace range": ["echo {1..@}"],
    "run as code": [
        "eval @",
        "eval echo a@",
        "'ev'al @",
        "a=1 command eval @",
        'eval "$(echo @)"',
        "f() { eval @; }",
        "trap @ EXIT",
        "function f { eval @; }",
        "for a do eval @; done",
        "case a in a) eval @;; esac",
        "sh -c @",
        "sh -c 'echo '@",
        "/bin/bash -o pipefail -ec @",
        "xargs bash -c -- @",
        "$SHELL -c @",
        "echo @ | sh",
        'echo "@" | sh',
        '{ echo "@"; } | bash',
        "(echo @; echo a) | bash",
        "for a in b; do if true; then echo @; fi; done | bash",
        "echo @ | timeout 5 bash",
        "echo @ | python3",
        "python3 <<< @",
        "perl -E @",
        "node -p @",
        'ssh host "ls @"',
        'sed "s/a/@/"',
        'ssh host "$(echo "@")"',
        "echo @ |\n bash",
        "bash <<< @",
        "source <(echo @)",
        "ssh host ls @",
        "python3 -c @",
        "flock @ -c @",
        "perl -ne @",
        "awk -F , @ file",
        "sed s/a/@/",
        "2>a eval @",
    ],
    "name of a command": ["@", "a=1 @ b", "true && @", "echo $(@)", "exec @", "$(echo @) a", "if @; then :; fi"],
    "name of a variable": ["read @", "unset @", "[ -v @ ]", "test @ @", "[[ -v @ ]]", "for @ in a; do :; done"],
    "builtin that can evaluate": ["declare -i a=@", "local a=@", "export @", "printf -v @ a"],
    "may evaluate": ["RANDOM=@", "declare -i a; a=@", "PS4=@", 'PS4="@"', 'declare -i a; a="@"'],
    "format of printf": ["printf @"],
    "option of the shell": ["bash -@ a", "bash -o @ a"],
    "follows >&": ["echo >&@"],
    "only for sh and bash": ["#!/usr/bin/env python3\nprint(@)", "#!/bin/zsh\necho @"],
    "cannot be quoted safely": [
        'echo "$(case a in a) echo @;; esac)"',
        "echo $'\\'' @",
        "echo $\\\n(echo @)",
        "a[ @ ]=1",
        "echo @ '",
        "alias a=eval\na @",
        "echo !(a) @",
        "cat <<E\na\\\nE\necho @",
        "echo $((echo) ) @",
        "echo " + "$(" * 40 + "@",
        "echo " + "perl " * 3000 + "@",
    ],
}


@pytest.mark.parametrize("reason", UNSAFE)
def test_unsafe_place_is_rejected(reason: str) -> None:
    for script in UNSAFE[reason]:
        with pytest.raises(TemplateError, match=reason):
            compile_script(script.replace("@", "{{ x }}"))


@pytest.mark.parametrize(
    "script",
    [
        "bwa mem -t @ index @ 2> @.log | samtools view -b - > @",
        'eval "$(conda shell.bash hook)"; python plot.py -c @',
        "#!/usr/bin/env bash\nbin/@ --fast",
        "bash run.sh -c @; bash ./@",
        "if true; then echo @; fi; { cat a.sh; } | bash; echo @ | python3 a.py",
        "awk -v n=@ '{print $1}' @ | sed -n -e 1p @",
        '[ "$(wc -l < @)" -gt @ ] && [[ -s @ && $n -gt 1 ]]',
        "f() (cd @); for i in $(seq 1 @); do f; done; echo \\$@ {a,b}@",
    ],
)
def test_common_script_is_accepted(script: str) -> None:
    assert render(script.replace("@", "{{ x }}"), x="v") == script.replace("@", "'v'")


def test_error_names_the_line_and_the_template() -> None:
    with pytest.raises(TemplateError, match=r"^\{\{ y \}\} on line 3 of the script is inside double quotes"):
        compile_script("""echo {{ x }} {{ '}}' }}\n\ntool {{ x }} "{{ y }}"\n""")


@pytest.mark.parametrize(
    ("word", "corrected"),
    [
        (r"'@RG\tID:{{ x }}\tSM:{{ y }}'", r"'@RG\tID:'{{ x }}'\tSM:'{{ y }}"),
        ("'QUAL>={{x | default('a')}}'", "'QUAL>='{{x | default('a')}}"),
        ('"$HOME/{{ x }}.txt"', '"$HOME/"{{ x }}".txt"'),
        ('"{{ x }}"', "{{ x }}"),
    ],
)
def test_error_ends_with_the_corrected_word(word: str, corrected: str) -> None:
    with pytest.raises(TemplateError) as raised:
        compile_script(f"tool {{{{ z }}}} {word} file")
    assert str(raised.value).endswith(f": {corrected}")
    compile_script(f"tool {corrected} file")


def test_correction_that_would_be_rejected_too_is_not_suggested() -> None:
    with pytest.raises(TemplateError, match="would be run as code by awk"):
        compile_script("awk '$1 > {{ x }}' file")


@pytest.mark.parametrize("script", ["a={{ x }}", "echo {{ x }}.bam", "echo > {{ x }}", "[ {{ x }} ]"])
def test_list_must_have_one_item_where_one_word_is_needed(script: str) -> None:
    assert render(script, x=["a"]) == render(script, x="a")
    for values in ([], ["a", "b"]):
        with pytest.raises(TemplateError, match="needs exactly one"):
            render(script, x=values)


def test_escaped_braces_are_script_text_in_any_place() -> None:
    script = "docker ps --format '{{ \"{{.Names}}\" }}' | awk '{{ '{{' }}print}}' {{ x }}"
    assert render(script, x="{{") == "docker ps --format '{{.Names}}' | awk '{{print}}' '{{'"
    assert render("#!/usr/bin/python3\nprint(f'{{ '{{' }}')") == "#!/usr/bin/python3\nprint(f'{{')"


def test_unset_variable_fails_the_script(directory: Path) -> None:
    result = run('echo "$NEVER_SET"; echo reached', directory)
    assert (result.returncode != 0, result.stdout) == (True, b"")
