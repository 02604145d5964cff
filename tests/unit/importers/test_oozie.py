"""Tests for importing each Oozie construct, and for the limits on untrusted input files."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.support.complexity import is_superlinear
from tests.support.oozie_reference import has_succeeded, run_imported
from tests.support.scheduler_harness import SchedulerHarness
from warrener.core.errors import InvalidWorkflowError
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState
from warrener.fs.confined_reader import ConfinedFileReader
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_plugins.importers.base import ImportResult
from warrener_plugins.importers.oozie.workflow import import_oozie

SHELL = "<shell><exec>true</exec></shell>"
END = '<kill name="kill"><message>no</message></kill><end name="end"/>'


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Provide an application directory. The importer must not read its parent."""
    inner = tmp_path / "app"
    inner.mkdir()
    return inner


def action(name: str = "a", body: str = SHELL, ok: str = "end", error: str = "kill", **more: str) -> str:
    text = "".join(f' {token.replace("_", "-")}="{value}"' for token, value in more.items())
    return f'<action name="{name}"{text}>\n{body}\n<ok to="{ok}"/><error to="{error}"/></action>\n'


def import_nodes(directory: Path, *nodes: str, start: str = "a", properties: str = "", top: str = "") -> ImportResult:
    """Import a workflow that consists of these nodes, a kill node and an end node."""
    text = f'<workflow-app xmlns="uri:oozie:workflow:1.0" name="My App">{top}<start to="{start}"/>\n'
    (directory / "workflow.xml").write_text(f"{text}{''.join(nodes)}{END}</workflow-app>")
    if properties:
        (directory / "job.properties").write_text(properties)
    return import_oozie("workflow.xml", ConfinedFileReader(directory))


def problems(directory: Path, *nodes: str, start: str = "a") -> list[str]:
    with pytest.raises(InvalidWorkflowError) as caught:
        import_nodes(directory, *nodes, start=start)
    return list(caught.value.problems)


def list_remarks(found: ImportResult) -> list[str]:
    return [str(remark) for remark in found.report if remark.status != "supported"]


def job(directory: Path, body: str, **more: str) -> dict[str, Any]:
    found = import_nodes(directory, action(body=body), **more)
    WorkflowDefinition.parse(found.definition)
    return dict(found.definition["tasks"]["a"]["job"])


# ── Control flow ──


def test_end_node_inside_fork_ends_run_and_is_reported(directory: Path) -> None:
    fork = '<fork name="f"><path start="a"/><path start="b"/></fork><join name="j" to="c"/>'
    nodes = fork, action("a", ok="j", error="end"), action("b", ok="j"), action("c")
    found = import_nodes(directory, *nodes, start="f")
    assert "partial" in list_remarks(found)[0]
    assert "other running tasks are cancelled, and the run succeeds" in list_remarks(found)[0]
    harness = SchedulerHarness()
    run = run_imported(harness, found.definition, frozenset("a"))
    assert has_succeeded(harness, run)
    assert harness.get_states(run)["c"] in (TaskState.CANCELLED, TaskState.UPSTREAM_FAILED)


def test_kill_node_aborts_parallel_branches(directory: Path) -> None:
    fork = '<fork name="f"><path start="a"/><path start="b"/></fork><join name="j" to="end"/>'
    found = import_nodes(directory, fork, action("a", ok="j"), action("b", ok="j"), start="f")
    assert found.definition["tasks"]["kill"]["abort_on"] == {"exit": 1, "as": "failed"}
    harness = SchedulerHarness()
    assert harness.get_run(run_imported(harness, found.definition, frozenset("a"))).state == RunState.FAILED


@pytest.mark.parametrize(
    ("nodes", "description"),
    [
        ('<fork name="a"><path start="b"/><path start="c"/></fork>',
         "the fork 'a' needs one join: none of its paths reaches a join"),
        ('<fork name="a"><path start="b"/><path start="j"/></fork><join name="j" to="c"/><join name="k" to="end"/>',
         "the fork 'a' needs one join: its paths reach different joins: 'j', 'k'"),
        ('<join name="a" to="end"/>', "this join can be reached without passing through a fork"),
        ('<decision name="a"><switch><case to="end">true</case></switch></decision>', "and a <default>"),
        ('<action name="a"><ok to="end"/></action>', 'this action has no <error to="…"/>'),
        (action("a", ok="edn"), "there is no node 'edn'; did you mean 'end'?"),
        (action("a") + action("a"), "the node 'a' is already defined at workflow.xml:2"),
        ('<acton name="a"/>', "unknown node type <acton>; did you mean 'action'?"),
        ('<start to="end"/>' + action("a"), 'a workflow must have exactly one <start to="…"/>, and this one has 2'),
    ],
)  # fmt: skip
def test_workflow_that_oozie_rejects_is_rejected(directory: Path, nodes: str, description: str) -> None:
    found_problems = problems(directory, nodes, action("b", ok="k" if 'name="k"' in nodes else "end"), action("c"))
    assert any(description in item for item in found_problems), found_problems
    assert all(item.startswith("workflow.xml:") for item in found_problems)


def test_error_transition_to_end_allows_failure(directory: Path) -> None:
    assert import_nodes(directory, action(error="end")).definition["tasks"]["a"]["allow_failure"] is True


# ── Actions ──


def run(job: dict[str, Any], directory: Path, **programs: str) -> subprocess.CompletedProcess[str]:
    """Run a job's command as a worker would, with the given shell scripts in place of the executables that it calls."""
    (directory / "bin").mkdir(exist_ok=True)
    for name, script in programs.items():
        place = directory / "bin" / name
        place.write_text(f"#!/bin/sh\n{script}\n")
        place.chmod(0o700)
    argv = [token.replace("{{ params.source_dir }}", str(directory)) for token in job["argv"]]
    env = {"PATH": f"{directory}/bin:{os.environ['PATH']}", "WARRENER_OUTPUT": str(directory / "output")}
    return subprocess.run(argv, env=env, check=False, capture_output=True, text=True)


def test_shell_action_runs_in_app_directory_with_its_variables(directory: Path) -> None:
    (directory / "say.sh").write_text('#!/bin/sh\necho "$WORD" "$@"; exit 3\n')
    (directory / "say.sh").chmod(0o700)
    body = "<shell><exec>say.sh</exec><argument>it's {{ x }}</argument><argument>$HOME</argument>"
    found = job(directory, f"{body}<env-var>WORD=a b</env-var><file>say.sh#say.sh</file></shell>")
    found["argv"] = [token.replace("{{ '{' }}", "{") for token in found["argv"]]
    done = run(found, directory)
    assert (done.returncode, done.stdout) == (3, "a b it's {{ x }} $HOME\n")


@pytest.mark.parametrize(
    ("body", "printed"),
    [
        ("<fs><mkdir path='/a b'/><move source='/x' target='/y'/></fs>",
         "hadoop fs -mkdir -p /a b\nhadoop fs -mv /x /y\n"),
        ("<pig><prepare><delete path='/o'/></prepare><script>x.pig</script><param>A=1</param></pig>",
         "hadoop fs -rm -r -f /o\npig -param A=1 -f x.pig\n"),
        ("<hive><script>x.q</script><param>A=1</param></hive>", "hive --hivevar A=1 -f x.q\n"),
        ("<sqoop><command>import --table x</command></sqoop>", "sqoop import --table x\n"),
        ("<spark><master>yarn</master><class>X</class><jar>x.jar</jar><arg>1</arg></spark>",
         "spark-submit --master yarn --class X x.jar 1\n"),
        ("<java><main-class>X</main-class><arg>1</arg></java>", "java -cp .:lib/* X 1\n"),
        ("<ssh><host>me@there</host><command>ls</command><args>-l</args></ssh>",
         "ssh -o BatchMode=yes me@there ls -l\n"),
        ("<email><to>me</to><subject>s</subject><body>hello</body></email>", "mail -s s me\nhello\n"),
    ],
)  # fmt: skip
def test_other_action_types_run_their_executables(directory: Path, body: str, printed: str) -> None:
    echo = 'echo "${0##*/}" "$@"; test "${0##*/}" != mail || cat'
    names = ("hadoop", "pig", "hive", "sqoop", "spark-submit", "java", "ssh", "mail")
    done = run(job(directory, body), directory, **dict.fromkeys(names, echo))
    assert (done.returncode, done.stdout) == (0, printed)


def _run_with_value(directory: Path, body: str, value: str, **programs: str) -> subprocess.CompletedProcess[str]:
    """Run an action's job with the property `x` set to `value` at run time."""
    spec = job(directory, body, properties="x=1")
    assert "{{ params.x }}" in spec["argv"]
    argv = [value if token == "{{ params.x }}" else token for token in spec["argv"]]
    return run({**spec, "argv": argv}, directory, **programs)


@pytest.mark.parametrize(
    "body",
    [
        "<ssh><host>${x}</host><command>ls</command></ssh>",
        "<email><to>${x}</to><subject>s</subject><body>hello</body></email>",
        "<fs><delete path='${x}'/></fs>",
        "<java><main-class>${x}</main-class></java>",
    ],
)
def test_property_value_cannot_inject_option(directory: Path, body: str) -> None:
    programs = dict.fromkeys(("ssh", "mail", "hadoop", "java"), "echo started")
    assert _run_with_value(directory, body, "plain", **programs).stdout == "started\n"
    done = _run_with_value(directory, body, "-oProxyCommand=id", **programs)
    assert (done.returncode, done.stdout) == (1, "")
    assert "would be read as an option" in done.stderr


@pytest.mark.parametrize(("element", "printed"), [("arg", "[a;b $(id) 'c'\\]"), ("args", "[a;b][$(id)]['c'\\]")])
def test_property_value_cannot_inject_remote_shell_command(directory: Path, element: str, printed: str) -> None:
    body = f"<ssh><host>h</host><command>show</command><{element}>${{x}}</{element}></ssh>"
    done = _run_with_value(directory, body, "a;b $(id)\n'c'\\", ssh='shift 3; sh -c "$*"', show='printf "[%s]" "$@"')
    assert done.stdout == printed


def test_unsupported_action_fails_with_reason(directory: Path) -> None:
    found = import_nodes(directory, action(body="<git><git-uri>x</git-uri></git>"))
    assert list_remarks(found) == ["workflow.xml:3: unsupported: <git>: the action type 'git' is not supported"]
    script = found.definition["tasks"]["a"]["job"]["shell"]
    done = subprocess.run(["/bin/sh", "-c", script], check=False, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (1, "a: the action type 'git' is not supported\n")


def test_unsupported_action_elements_are_reported(directory: Path) -> None:
    more = "<job-xml>x.xml</job-xml>\n<file>/lib/x.jar#y.jar</file>\n<name-node>n</name-node>\n"
    found = import_nodes(directory, action(body=f"<shell><exec>true</exec>\n{more}</shell>", cred="c"))
    assert [description.partition(": ")[2].partition(":")[0] for description in list_remarks(found)] == [
        "unsupported",
        "unsupported",
        "partial",
        "ignored",
    ]


def test_retry_intervals_are_in_minutes(directory: Path) -> None:
    def retry(**text: str) -> Any:
        return import_nodes(directory, action(**text)).definition["tasks"]["a"].get("retry")

    assert retry(retry_max="2") == {"count": 2, "delay": "10m", "backoff": 1}
    assert retry(retry_max="3", retry_interval="30", retry_policy="exponential") == {
        "count": 3, "delay": "30m", "backoff": 2, "max_delay": "120m",
    }  # fmt: skip
    assert retry(retry_max="0") is None


def test_captured_output_reaches_decision_that_uses_it(directory: Path) -> None:
    body = "<shell><exec>echo</exec><argument>size = 7</argument><capture-output/></shell>"
    case = """<case to="b">${wf:actionData("a")["size"] gt 5}</case>"""
    choice = f'<decision name="d"><switch>{case}<default to="end"/></switch></decision>'
    found = import_nodes(directory, action(body=body, ok="d"), choice, action("b"))
    WorkflowDefinition.parse(found.definition)
    assert found.definition["tasks"]["d"]["switch"]["cases"] == {
        "(((tasks['a'].output['size'] | default('')) | float) > 5)": "b"
    }
    done = run(found.definition["tasks"]["a"]["job"], directory)
    assert (done.returncode, done.stdout) == (0, "size = 7\n")
    assert json.loads((directory / "output").read_text()) == {"size": "7"}


def test_reference_to_output_that_may_be_missing_is_reported(directory: Path) -> None:
    body = "<shell><exec>echo</exec><capture-output/></shell>"
    requests = "<shell><exec>echo</exec><argument>${wf:actionData('a')['x']}</argument></shell>"
    found = import_nodes(directory, action(body=body, ok="b", error="b"), action("b", body=requests))
    assert "unsupported: <shell>: 'a' is not guaranteed to have succeeded before this node" in list_remarks(found)[0]


# ── Properties ──


def test_properties_become_parameters(directory: Path) -> None:
    properties = "# mine\nnameNode = hdfs://n:8020\nout: ${nameNode}/\\\n   out\nunused=1\noozie.suspend.on.nodes=a\n"
    body = "<shell><exec>echo</exec><argument>${out}/${wf:user()}/${day}</argument></shell>"
    found = import_nodes(directory, action(body=body), properties=properties)
    params = {name: param.get("default") for name, param in found.definition["params"].items()}
    assert params == {"source_dir": str(directory), "out": "hdfs://n:8020/out", "day": None}
    assert found.definition["tasks"]["a"]["job"]["argv"][-1] == "{{ params.out }}/{{ run.owner }}/{{ params.day }}"
    assert found.definition["tasks"]["a"]["approve"] is True
    assert list_remarks(found) == ["job.properties:5: ignored: unused=1: no task uses this property"]


# ── Sub-workflows ──

SUB = "<sub-workflow><app-path>${nameNode}/apps/inner</app-path>%s</sub-workflow>"


def inner(directory: Path, body: str) -> None:
    (directory / "inner").mkdir(exist_ok=True)
    text = f'<workflow-app name="inner"><start to="a"/>{action(body=body)}{END}</workflow-app>'
    (directory / "inner" / "workflow.xml").write_text(text)


def test_sub_workflow_receives_its_properties(directory: Path) -> None:
    inner(directory, "<shell><exec>${one}</exec><argument>${two}</argument></shell>")
    one = "<property><name>one</name><value>1${x}</value></property>"
    given = f"<propagate-configuration/><configuration>{one}</configuration>"
    found = import_nodes(directory, action(body=SUB % given))
    task = found.definition["tasks"]["a"]
    params = {"source_dir": "{{ params.source_dir }}", "one": "1{{ params.x }}", "two": "{{ params.two }}"}
    assert (task["workflow"], task["params"]) == ("inner", params)
    assert 'cd "$1"/inner' in found.definition["workflows"]["inner"]["tasks"]["a"]["job"]["argv"][2]
    WorkflowDefinition.parse(found.definition)
    assert (
        "requires the property 'one', which is not set"
        in list_remarks(import_nodes(directory, action(body=SUB % "")))[0]
    )


def test_missing_sub_workflow_is_reported(directory: Path) -> None:
    (description,) = list_remarks(import_nodes(directory, action(body=SUB % "")))
    assert "there is no workflow '${nameNode}/apps/inner' in the import directory" in description


def test_cycle_of_sub_workflows_is_rejected(directory: Path) -> None:
    inner(directory, SUB % "")
    assert "the sub-workflows form a cycle" in problems(directory, action(body=SUB % ""))[0]


# ── Untrusted input ──


@pytest.mark.parametrize(
    ("text", "description"),
    [
        ('<!DOCTYPE a [<!ENTITY x SYSTEM "file:///etc/passwd">]>\n<a>&x;</a>', "x.xml:1: a document type"),
        ('<!DOCTYPE a [<!ENTITY x "yy"><!ENTITY z "&x;&x;">]>\n<a>&z;</a>', "x.xml:1: a document type"),
        ("<a>\n&x;</a>", "x.xml:2: invalid XML: undefined entity"),
        ("<a>\n" * 60, "x.xml:51: 'a' is nested more than 50 elements deep"),
        ("<a>" + " " * 1_000_000, "x.xml:1: an XML file can have at most 1,000,000 characters"),
        ("<project/>", "x.xml:1: <project> is not an Oozie workflow"),
    ],
)
def test_xml_entities_and_oversized_documents_are_rejected(directory: Path, text: str, description: str) -> None:
    (directory / "x.xml").write_text(text)
    with pytest.raises(InvalidWorkflowError, match=description.replace("(", "\\(")):
        import_oozie("x.xml", ConfinedFileReader(directory))


def test_app_path_cannot_leave_directory(directory: Path) -> None:
    inner(directory.parent, SHELL)
    body = "<sub-workflow><app-path>../inner</app-path></sub-workflow>"
    assert (
        "there is no workflow '../inner' in the import directory"
        in list_remarks(import_nodes(directory, action(body=body)))[0]
    )


def test_untrusted_text_does_not_become_template_or_shell_code(directory: Path) -> None:
    evil = "{{ run.id }} {% for x %} $(touch evil) `touch evil` '; touch evil"
    arguments = f"<argument>{evil}</argument><argument>${{p}}; touch evil</argument>"
    found = job(directory, f"<shell><exec>echo</exec>{arguments}</shell>")
    assert "touch" not in found["argv"][2]


def test_import_time_is_linear_in_node_count(directory: Path) -> None:
    def wide(size: int) -> None:
        paths = "".join(f'<path start="a{n}"/>' for n in range(size))
        nodes = "".join(action(f"a{n}", ok="j") for n in range(size))
        again = "".join(f'<path start="b{n}"/>' for n in range(size))
        more = "".join(action(f"b{n}", ok="k") for n in range(size))
        text = f'<fork name="f">{paths}</fork>{nodes}<join name="j" to="g"/><fork name="g">{again}</fork>{more}'
        import_nodes(directory, text + '<join name="k" to="end"/>', start="f")

    assert not is_superlinear(wide, 100, 400)


@pytest.mark.parametrize(
    ("end", "deadline"),
    [("30", "30m"), ("${2 * HOURS}", "120m"), ("${n}", "365m"), ("${n * DAYS}", "525600m"), ("${x}", None),
     ("999999999", None)],
)  # fmt: skip
def test_sla_should_end_becomes_deadline(directory: Path, end: str, deadline: str | None) -> None:
    sla = f'\n<s:info xmlns:s="uri:oozie:sla:0.2"><s:should-end>{end}</s:should-end></s:info>\n'
    found = import_nodes(directory, action(body=SHELL + sla), top=sla, properties="n=365")
    WorkflowDefinition.parse(found.definition)
    assert found.definition["tasks"]["a"].get("deadline") == deadline
    assert found.definition.get("defaults", {}).get("deadline") == deadline
    assert sum("<should-end>" in line for line in list_remarks(found)) == 2


def test_suspend_on_decision_needs_approval_and_on_end_node_is_reported(directory: Path) -> None:
    choice = '<decision name="d"><switch><case to="a">true</case><default to="end"/></switch></decision>\n'
    found = import_nodes(directory, choice, action(), start="d", properties="oozie.suspend.on.nodes=d,end")
    WorkflowDefinition.parse(found.definition)
    assert found.definition["tasks"]["d"]["approve"] is True
    assert "this end does not become a task, so it cannot wait" in list_remarks(found)[0]
