"""Tests for importing each DAGMan construct, and for the limits on untrusted input files."""

from __future__ import annotations

import contextlib
import os
import shlex
import subprocess
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.complexity import is_superlinear
from warrener.core.errors import InvalidWorkflowError
from warrener.core.shell_and_paths import build_script_command
from warrener.fs.confined_reader import ConfinedFileReader, SourceLocation
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_plugins.importers.base import ImportBudget
from warrener_plugins.importers.dagman.models import DagFileStatement
from warrener_plugins.importers.dagman.translator import DagImportResult, import_dag

SUB = "executable = /bin/echo\narguments = $(word)\nqueue\n"


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Provide a directory with the submit description a.sub. Its parent holds a file that must not be read."""
    (tmp_path / "secret.sub").write_text(SUB)
    inner = tmp_path / "dag"
    inner.mkdir()
    (inner / "a.sub").write_text(SUB)
    return inner


def import_text(directory: Path, text: str, **others: str) -> DagImportResult:
    """Import a DAG. Keyword arguments are other files in its directory, with `_` in place of the dot in their names."""
    (directory / "x.dag").write_text(text)
    for name, content in others.items():
        (directory / name.replace("_", ".")).write_text(content)
    return import_dag("x.dag", ConfinedFileReader(directory))


def task(directory: Path, text: str, name: str = "A", **others: str) -> dict[str, Any]:
    return dict(import_text(directory, text, **others).definition["tasks"][name])


def problems(directory: Path, text: str, **others: str) -> list[str]:
    with pytest.raises(InvalidWorkflowError) as caught:
        import_text(directory, text, **others)
    return list(caught.value.problems)


def list_remarks(dag: DagImportResult) -> list[str]:
    return [str(remark) for remark in dag.report if remark.status != "supported"]


# ── DAG structure ──


def test_splice_is_inlined_between_its_parents_and_children(directory: Path) -> None:
    inner = "JOB B a.sub\nJOB C a.sub\nJOB D a.sub\nPARENT B CHILD C"
    dag = import_text(
        directory, "JOB A a.sub\nSPLICE S s.dag\nJOB Z a.sub\nPARENT A CHILD S\nPARENT S CHILD Z", s_dag=inner
    )
    needs = {name: item.get("needs", []) for name, item in dag.definition["tasks"].items()}
    assert needs == {"A": [], "Z": ["S-C", "S-D"], "S-B": ["A"], "S-C": ["S-B"], "S-D": ["A"]}


def test_invalid_node_name_is_replaced_and_kept_in_description(directory: Path) -> None:
    tasks = import_text(directory, "JOB a.b a.sub\nJOB a-b a.sub\nPARENT a.b CHILD a-b").definition["tasks"]
    assert tasks["a-b-2"]["description"] == "a.b"
    assert tasks["a-b"]["needs"] == ["a-b-2"]


def test_many_to_many_dependency_goes_through_join_task(directory: Path) -> None:
    parents, children = ([f"{side}{n}" for n in range(101)] for side in "pc")
    jobs = "\n".join(f"JOB {name} a.sub" for name in parents + children)
    dag = import_text(directory, f"{jobs}\nPARENT {' '.join(parents)} CHILD {' '.join(children)}")
    assert dag.counts["nodes"] == 202
    joint = dag.definition["tasks"]["c7"]["needs"]
    assert len(joint) == 1
    assert dag.definition["tasks"][joint[0]]["needs"] == parents


def test_last_retry_command_for_node_wins(directory: Path) -> None:
    text = "JOB A a.sub\nJOB B a.sub\nFINAL F a.sub\nRETRY A 1\nRETRY ALL_NODES 2\nRETRY B 3\nRETRY B 0\n"
    tasks = import_text(directory, text).definition["tasks"]
    assert [tasks[name].get("retries") for name in "ABF"] == [2, None, None]


def test_weak_parent_may_fail(directory: Path) -> None:
    dag = import_text(directory, "JOB A a.sub\nJOB B a.sub\nWEAK PARENT A CHILD B")
    assert dag.definition["tasks"]["B"]["needs"] == [{"task": "A", "on": "done"}]
    strong = import_text(directory, "JOB A a.sub\nJOB B a.sub\nPARENT A CHILD B\nWEAK PARENT A CHILD B")
    assert strong.definition["tasks"]["B"]["needs"] == ["A"]


def test_post_script_cannot_mask_failure_of_untranslated_job(directory: Path) -> None:
    text = "JOB A gone.sub\nJOB B b.sub\nJOB C c.sub\nSCRIPT POST ALL_NODES /bin/true\n"
    tasks = import_text(directory, text, b_sub="universe = vm\nqueue", c_sub="queue").definition["tasks"]
    assert ["sets_result" in tasks[name]["after"] for name in "ABC"] == [False, False, True]


def test_deferred_script_is_retried_in_place(directory: Path) -> None:
    (directory / "look.sh").write_text('#!/bin/sh\necho "$@"\ntest -e there || { >there; exit 4; }\nexit 7\n')
    (directory / "look.sh").chmod(0o700)
    job = task(directory, "JOB A a.sub\nRETRY A 2\nSCRIPT DEFER 4 0 PRE A look.sh $JOB $MAX_RETRIES x$JOB")
    done = subprocess.run(
        build_script_command(job["before"]["shell"]),
        env={"DAG_DIR": str(directory)},
        check=False,
        capture_output=True,
    )
    assert (done.returncode, done.stdout) == (7, b"A 2 x$JOB\n" * 2)


def test_post_script_sets_result_and_receives_job_exit_code(directory: Path) -> None:
    after = task(directory, "JOB A a.sub\nSCRIPT POST A /bin/check $RETURN")["after"]
    assert after == {
        "shell": '#!/bin/sh\ncd "$DAG_DIR" || exit\nexec /bin/check "$WARRENER_MAIN_EXIT"\n',
        "sets_result": True,
    }


def test_missing_sub_dag_file_is_reported(directory: Path) -> None:
    dag = import_text(directory, "SUBDAG EXTERNAL A later.dag")
    (remark,) = list_remarks(dag)
    assert "there is no file 'later.dag'; if a PRE script creates it, import the DAG after the script has run" in remark


def test_unsupported_options_of_sub_dag_node_are_reported_per_line(directory: Path) -> None:
    text = "SUBDAG EXTERNAL A s.dag\nRETRY A 1 UNLESS-EXIT 2\nPRIORITY A 5\nABORT-DAG-ON A 0\nSCRIPT PRE A x $SUCCESS"
    found = list_remarks(import_text(directory, text, s_dag="JOB B a.sub"))
    assert [line.split(": ")[1] for line in found] == ["unsupported", "partial", "unsupported", "partial"]


def test_number_of_wrapper_workflows_for_sub_dag_scripts_is_limited(directory: Path) -> None:
    nodes = "".join(f"SUBDAG EXTERNAL n{n} s.dag\n" for n in range(100))
    assert (
        "more than 100 sub-workflows" in problems(directory, f"{nodes}SCRIPT PRE ALL_NODES x", s_dag="JOB B a.sub")[0]
    )


def test_done_node_has_no_dependencies(directory: Path) -> None:
    found = task(directory, "JOB A a.sub\nJOB B gone.sub DONE\nPARENT A CHILD B", "B")
    assert found == {"argv": ["true"]}


def test_commands_that_configure_dagman_are_omitted_with_note(directory: Path) -> None:
    dag = import_text(directory, "JOB A a.sub\nCONFIG x.cfg\nDOT x.dot UPDATE\nSERVICE S a.sub\nRETRY S 2")
    assert [line.split(": ")[:2] for line in list_remarks(dag)] == [
        ["x.dag:2", "ignored"], ["x.dag:3", "ignored"], ["x.dag:4", "unsupported"], ["x.dag:5", "ignored"],
    ]  # fmt: skip


# ── Jobs ──


def run(directory: Path, job: dict[str, Any], **env: str) -> str:
    """Run a job's command as a worker would, and return its output."""
    script = job["shell"]
    written = {name: value for name, value in job["env"].items() if name != "DAG_DIR"}
    environment = {"PATH": "/usr/bin:/bin", "DAG_DIR": str(directory), "WARRENER_ATTEMPT": "3", **written, **env}
    return subprocess.run(
        build_script_command(script), env=environment, check=True, capture_output=True, text=True
    ).stdout


@pytest.mark.parametrize(
    ("written", "args"),
    [
        ("one two", ["one", "two"]),
        ('"\'one two\' it\'\'s ""x"""', ["one two", "its", '"x"']),
        ("\"'a''b' $(JOB).$(RETRY)\"", ["a'b", "A.2"]),
        ("$(nothing:else) $(nothing)", ["else"]),
        ("{{ run.id }} {{{ $HOME `id` ; *", ["{{", "run.id", "}}", "{{{", "$HOME", "`id`", ";", "*"]),
    ],
)
def test_job_receives_arguments_verbatim(directory: Path, written: str, args: list[str]) -> None:
    sub = f"executable = /usr/bin/printf\narguments = $(all)\nall = {written}\nqueue\n"
    quoted = written.startswith('"')
    sub = sub.replace("$(all)", written) if quoted else sub
    (directory / "print.sh").write_text('#!/bin/sh\nfor word; do echo "$word"; done\n')
    (directory / "print.sh").chmod(0o700)
    dag = import_text(directory, "JOB A b.sub", b_sub=sub.replace("/usr/bin/printf", "print.sh"))
    assert run(directory, dag.definition["tasks"]["A"]).split("\n")[:-1] == args
    WorkflowDefinition.parse(dag.definition)


def test_input_output_and_environment_come_from_submit_description(directory: Path) -> None:
    (directory / "in put").write_text("hello")
    sub = "executable = /bin/sh\narguments = \"-c 'cat; echo $A-$B'\"\nenvironment = \"A=1 B='{{ x }}'\"\n"
    job = task(directory, "JOB A b.sub", b_sub=f"{sub}input = in put\noutput = $(JOB).out\nqueue")
    run(directory, job)
    assert (directory / "A.out").read_text() == "hello1-{{ x }}\n"


def test_node_runs_in_its_directory(directory: Path) -> None:
    (directory / "in").mkdir()
    (directory / "in/b.sub").write_text("executable = /bin/pwd\nqueue")
    assert run(directory, task(directory, "JOB A b.sub DIR in")) == f"{directory}/in\n"


def test_resource_requests_are_translated(directory: Path) -> None:
    sub = "executable = x\nrequest_cpus = 4\nrequest_memory = 2GB\nrequest_disk = 1048576\nqueue"
    assert task(directory, "JOB A b.sub", b_sub=sub)["resources"] == {
        "cpus": 4, "memory": "2GiB", "disk": "1048576KiB",
    }  # fmt: skip


@pytest.mark.parametrize(
    ("line", "remark"),
    [
        ("universe = java", "b.sub:1: unsupported: universe = java: the universe 'java' is not supported"),
        ("+Project = 1", "b.sub:1: ignored: +Project = 1: it is an HTCondor job attribute"),
        (
            "requirements = (Memory > 1)",
            "b.sub:1: unsupported: requirements = (Memory > 1): the job runs on any worker",
        ),
        ("hold = true", "b.sub:1: unsupported: hold = true: jobs are never put on hold"),
        (
            "request_cpus = x + 1",
            "b.sub:1: unsupported: request_cpus = x + 1: the resource request must be a constant number",
        ),
        ("if version > 9", "b.sub:1: unsupported: if version > 9: only HTCondor can evaluate this"),
        ("include : x", "b.sub:1: unsupported: include : x: 'include' is not supported in submit descriptions"),
    ],
)
def test_unsupported_submit_command_is_reported_with_line_number(directory: Path, line: str, remark: str) -> None:
    end = "\nendif" if line.startswith("if") else ""
    dag = import_text(directory, "JOB A b.sub", b_sub=f"{line}{end}\nexecutable = x\nqueue")
    assert list_remarks(dag)[0].startswith(remark)


@pytest.mark.parametrize(
    ("variables", "args"),
    [
        ('PREPEND a="1"', "prepended later"), ('APPEND a="1"', "nothing later"), ('a="1" b="0"', "prepended later"),
        ('APPEND c="mine"', "nothing mine"),
    ],
)  # fmt: skip
def test_submit_conditionals_can_use_node_variables(directory: Path, variables: str, args: str) -> None:
    sub = """executable = /bin/echo
        if defined a
            if ! $(b:0)
                arguments = prepended $(c)
            else
                arguments = never
            endif
        elif true
            arguments = nothing $(c)
        else
            arguments = never
        endif
        c = later
        queue"""
    dag = import_text(directory, f"JOB A b.sub\nJOB B b.sub\nVARS A {variables}", b_sub=sub)
    assert f"echo {args}\n" in dag.definition["tasks"]["A"]["shell"]
    assert "echo nothing later\n" in dag.definition["tasks"]["B"]["shell"]
    assert list_remarks(dag) == []


def test_queue_count_above_one_is_reported_as_unsupported(directory: Path) -> None:
    assert list_remarks(import_text(directory, "JOB A b.sub", b_sub="executable = x\nqueue 2")) == [
        "b.sub:2: unsupported: queue 2: 'queue 2' runs only one job; declare a node for each of the other jobs"
    ]


def test_inline_submit_description_can_be_shared_by_nodes(directory: Path) -> None:
    text = "SUBMIT-DESCRIPTION say {\nexecutable = /bin/echo\narguments = $(JOB)\n}\nJOB A say\nJOB B say\n"
    tasks = import_text(directory, text).definition["tasks"]
    assert ["exec /bin/echo A\n" in tasks["A"]["shell"], "echo B\n" in tasks["B"]["shell"]] == [
        True,
        True,
    ]


# ── Invalid input ──


def test_problems_in_all_files_are_reported_together(directory: Path) -> None:
    text = 'JOB A a.sub\nJOB A a.sub\nJBO C a.sub\nRETRY A many\nPARENT A CHILD Q\nVARS A x="1\nSPLICE S s.dag\n'
    assert problems(directory, f"{text}RETRY X 1\n", s_dag="PARENT A\n") == [
        "x.dag:2: JOB: the name 'A' is already used at x.dag:1",
        "x.dag:3: DAGMan has no command 'JBO'; did you mean 'JOB'?",
        "x.dag:4: RETRY: expected a whole number, got 'many'",
        'x.dag:6: VARS: expected name="value", got \'x="1\'',
        "s.dag:1: PARENT: expected PARENT NODE … CHILD NODE …",
        "x.dag:5: there is no node 'Q'",
        "x.dag:8: 'X' is not a node",
    ]


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("JOB A a.sub\nINCLUDE x.dag", "x.dag:2: the files reference each other in a cycle: x.dag → x.dag"),
        ("SPLICE S s.dag", "s.dag:1: the files reference each other in a cycle: x.dag → s.dag → x.dag"),
        ("JOB A a.sub\nJOB B a.sub\nPARENT A CHILD B\nPARENT B CHILD A", "x.dag:1: dependency cycle"),
        ("JOB A ../secret.sub", "x.dag:1: '../secret.sub' is outside the directory"),
        ("JOB A out.sub", "x.dag:1: 'out.sub' is outside the directory"),
        ("JOB A /etc/passwd", "x.dag:1: '/etc/passwd' is outside the directory"),
        ("INCLUDE ../secret.sub", "x.dag:1: '../secret.sub' is outside the directory"),
        ("SPLICE S b.dag DIR ..", "x.dag:1: '../b.dag' is outside the directory"),
        ("JOB A fifo", "x.dag:1: 'fifo' cannot be read: it is not a file"),
        ("JOB A .", "x.dag:1: '.' cannot be read"),
        ("JOB A bytes", "x.dag:1: 'bytes' is not valid UTF-8 text (byte 1)"),
        ("JOB A {\nexecutable = x", "x.dag:1: the inline submit description is not closed"),
        ("", "x.dag:1: the file has no nodes"),
        ("REJECT", "x.dag:1: REJECT marks this file"),
    ],
)
def test_invalid_file_is_rejected_with_line_number(directory: Path, text: str, problem: str) -> None:
    (directory / "out.sub").symlink_to("../secret.sub")
    os.mkfifo(directory / "fifo")
    (directory / "bytes").write_bytes(b"a\xff")
    found = problems(directory, text, s_dag="SPLICE T x.dag")
    assert found[0].startswith(problem)


def test_symlink_within_directory_is_followed(directory: Path) -> None:
    (directory / "b.sub").symlink_to("a.sub")
    assert "exec /bin/echo" in task(directory, "JOB A b.sub")["shell"]


def repeat(line: str, count: int) -> str:
    return "".join(line.replace("#", str(n)) for n in range(count))


def nest(line: str, last: str) -> dict[str, str]:
    """Return 18 levels of files, each of which has `line` twice. In it, @ stands for the next file."""
    return {f"s{n}_dag": repeat(line.replace("@", f"s{n + 1}.dag"), 2) for n in range(18)} | {"s18_dag": last}


NODES, SPLICES, LONG = repeat("JOB n# b.sub\n", 300), repeat("SPLICE s# s.dag\n", 300), "y" * 20_000
EXPANDING_FILES = {
    "splices": ("SPLICE A s0.dag", nest("SPLICE s# @\n", "JOB A a.sub")),
    "empty splices": ("SPLICE A s0.dag", nest("SPLICE s# @\n", "")),
    "includes": ("INCLUDE s0.dag", nest("INCLUDE @\n", "")),
    "sub-DAGs": (repeat("SUBDAG EXTERNAL s# ../s.dag DIR d#\n", 99), {"s_dag": "JOB A a.sub" + "\n" * 2_000}),
    "splice name": (f"SPLICE {LONG} s.dag", {"s_dag": NODES}),
    "spliced settings": (SPLICES, {"s_dag": repeat("MAXJOBS c# 1\n", 300)}),
    "edges": ("SPLICE a s.dag\nSPLICE b s.dag\n" + "PARENT a CHILD b\n" * 20, {"s_dag": repeat("JOB n# a.sub\n", 99)}),
    "parents": (f"SPLICE a s.dag\nJOB b a.sub\nPARENT {'a ' * 300} CHILD b", {"s_dag": NODES}),
    "arguments": (NODES, {"b_sub": f"executable = x\narguments = {LONG}"}),
    "environment": (NODES, {"b_sub": f"executable = x\nenvironment = A={LONG}"}),
    "empty macros": (NODES, {"b_sub": f"executable = x{'$(a)' * 50}\na = {'$(a)' * 50}"}),
    "conditionals": (NODES, {"b_sub": "executable = x\nif true\nendif" + "\n" * 2_000}),
    "script": (f"{NODES}SCRIPT PRE ALL_NODES {LONG}", {}),
    "script macros": (f"JOB {LONG} a.sub\nSCRIPT PRE ALL_NODES x {'$JOB ' * 300}", {}),
    "category": (f"{NODES}CATEGORY ALL_NODES {LONG}", {}),
}


@pytest.mark.sampled
@pytest.mark.parametrize("case", EXPANDING_FILES)
def test_every_kind_of_expansion_is_charged(directory: Path, monkeypatch: pytest.MonkeyPatch, case: str) -> None:
    monkeypatch.setattr(ImportBudget, "_INITIAL", 2_000_000)
    monkeypatch.setattr(ImportBudget, "_PER_INPUT_CHAR", 10)
    text, files = EXPANDING_FILES[case]
    assert "expand to too much work" in problems(directory, text, **files)[0]


def test_nesting_limit_applies_to_files_that_were_already_parsed(directory: Path) -> None:
    files = {f"s{n + 1}_dag": f"SPLICE s s{n}.dag" for n in range(25)}
    assert "levels deep" in problems(directory, repeat("SPLICE s# s#.dag\n", 25), s0_dag="JOB A a.sub", **files)[0]


@given(st.text("ab '\"\\", max_size=12))
def test_quoted_tokens_are_split_as_by_a_shell(text: str) -> None:
    statement = DagFileStatement(SourceLocation("x", 1), "JOB", f"'' {text}a")
    try:
        expected = shlex.split(statement.text)
    except ValueError:
        with pytest.raises(ValueError, match="not closed"):
            statement.split_tokens()
    else:
        assert statement.split_tokens() == expected


def test_exponential_and_cyclic_macros_are_rejected(directory: Path) -> None:
    doubles = "\n".join(f"m{n} = $(m{n + 1})$(m{n + 1})" for n in range(30))
    sub = f"executable = x\narguments = $(m0) $(self)\nself = $(self)\n{doubles}\nm30 = xx\nqueue"
    assert "KiB after macro expansion" in problems(directory, "JOB A b.sub", b_sub=sub)[0]
    cycle = "executable = x\narguments = $(a)\na = $(b)\nb = $(a)\nqueue"
    assert problems(directory, "JOB A b.sub", b_sub=cycle) == [
        "b.sub:2: arguments: the macros reference each other in a cycle"
    ]


@pytest.mark.sampled
@pytest.mark.parametrize(
    "line",
    [
        "JOB A{n} a.sub\n",
        'JOB A{n} a.sub\nVARS ALL_NODES v{n}="1"\n',
        "\\\n",
        "#\n",
        "PARENT A CHILD A",
        '"',
        'VARS A x{n}="',
        "{{",
    ],
)
def test_import_time_is_linear_in_input_size(directory: Path, line: str) -> None:
    def read(size: int) -> None:
        (directory / "x.dag").write_text(
            "JOB A a.sub\nJOB Z a.sub\n" + "".join(line.replace("{n}", str(n)) for n in range(size))
        )
        with contextlib.suppress(InvalidWorkflowError):
            import_dag("x.dag", ConfinedFileReader(directory))

    assert not is_superlinear(read, 500, 2_000, min_measurable_s=0.005)


# ── Order of macro definitions, and unsupported lines ──


@pytest.mark.parametrize(
    ("variables", "lines", "expected"),
    [
        ('job="$(JOB)" x="$(job)"', "", "A"),
        ('job="pre-$(JOB)" x="$(job)"', "", "pre-A"),
        ('x="$(x:none)"', "", "none"),
        ('x="a"', "x = $(x)b\nx = $(X)c", "abc"),
        ('APPEND x="$(x)z"', "x = a", "az"),
        ('y="1"', "x = $(y)$(x)\ny = $(y)2", "12"),
        ('x="a"', "arguments = $(x)\narguments = $(arguments) b", "a b"),
        ('x="1"', "x = $(x)\nif $(x)\nx = yes\nendif", "yes"),
        ('APPEND arguments="from vars"', "", "from vars"),
        ('arguments="lost" x="kept"', "", "kept"),
    ],
)
def test_self_referencing_macro_gets_its_previous_value(
    directory: Path, variables: str, lines: str, expected: str
) -> None:
    sub = f"executable = /bin/echo\narguments = $(x)\n{lines}\nqueue"
    job = task(directory, f"JOB A b.sub\nVARS A {variables}", b_sub=sub)
    assert job["shell"].endswith(f"exec /bin/echo {expected}\n")


def test_shared_description_gets_previous_macro_value_of_each_node(directory: Path) -> None:
    dag = 'JOB A b.sub\nJOB B b.sub\nVARS ALL_NODES executable="/bin/$(JOB)" arguments="$(JOB)"'
    tasks = import_text(directory, dag, b_sub="arguments = $(arguments).txt\nqueue").definition["tasks"]
    assert [task["shell"].splitlines()[-1] for task in tasks.values()] == [
        "exec /bin/A A.txt",
        "exec /bin/B B.txt",
    ]


def test_macro_that_doubles_itself_is_rejected(directory: Path) -> None:
    sub = "executable = x\nx = ab\n" + "x = $(x)$(x)\n" * 60 + "queue"
    assert "KiB after macro expansion" in problems(directory, "JOB A b.sub", b_sub=sub)[0]


def test_command_can_refer_to_node_inside_splice(directory: Path) -> None:
    dag = 'SPLICE S s.dag\nSPLICE T s.dag\nVARS S+B word="outer"\nRETRY S+B 2'
    tasks = import_text(directory, dag, s_dag='JOB B a.sub\nVARS ALL_NODES word="inner"').definition["tasks"]
    found = {name: (task["shell"].split()[-1], task.get("retries")) for name, task in tasks.items()}
    assert found == {"S-B": ("outer", 2), "T-B": ("inner", None)}


def test_final_node_without_other_nodes_becomes_ordinary_task(directory: Path) -> None:
    definition = import_text(directory, 'FINAL F a.sub\nVARS F word="$(DAG_STATUS)"').definition
    assert WorkflowDefinition.parse(definition).finally_count is None
    assert definition["tasks"]["F"]["env"]["DAG_STATUS"] == "0"


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ("SERVICE S a.sub\nPARENT S CHILD A", ["x.dag:3: 'S' is a SERVICE node and cannot have parents or children"]),
        ("PROVISIONER A a.sub", ["x.dag:2: PROVISIONER: the name 'A' is already used"]),
        ("SERVICE S a.sub\nJOB S a.sub", ["x.dag:3: JOB: the name 'S' is already used"]),
        ("TOLERANCE Y 2\nPRIORITY Y 2", ["x.dag:2: 'Y' is not a node", "x.dag:3: 'Y' is not a node"]),
        ("SAVE_POINT_FILE Y", ["x.dag:2: 'Y' is not a node"]),
        ("DONE ALL_NODES", ["x.dag:2: DONE: DAGMan does not accept ALL_NODES"]),
    ],
)
def test_only_lines_that_define_node_make_its_name_known(directory: Path, lines: str, expected: list[str]) -> None:
    found = problems(directory, f"JOB A a.sub\n{lines}")
    assert [one[: len(start)] for one, start in zip(found, expected, strict=True)] == expected
