"""Oozie's constructs, one by one; what a stranger's files cannot do."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.support.complexity import grows_too_fast
from tests.support.oozie_reference import run_imported, succeeded
from tests.support.scheduler_harness import Rig
from warrener.core.errors import InvalidWorkflow
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.fs.confined import Folder
from warrener.workflow.importers.base import Imported
from warrener.workflow.importers.oozie.importer import import_oozie
from warrener.workflow.planning.definition import Definition

SHELL = "<shell><exec>true</exec></shell>"
END = '<kill name="kill"><message>no</message></kill><end name="end"/>'


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A folder below one that must not be read."""
    inner = tmp_path / "app"
    inner.mkdir()
    return inner


def action(name: str = "a", body: str = SHELL, ok: str = "end", error: str = "kill", **more: str) -> str:
    said = "".join(f' {word.replace("_", "-")}="{value}"' for word, value in more.items())
    return f'<action name="{name}"{said}>\n{body}\n<ok to="{ok}"/><error to="{error}"/></action>\n'


def translated(folder: Path, *nodes: str, start: str = "a", properties: str = "", top: str = "") -> Imported:
    """Translate a workflow of these nodes, with a kill and an end."""
    text = f'<workflow-app xmlns="uri:oozie:workflow:1.0" name="My App">{top}<start to="{start}"/>\n'
    (folder / "workflow.xml").write_text(f"{text}{''.join(nodes)}{END}</workflow-app>")
    if properties:
        (folder / "job.properties").write_text(properties)
    return import_oozie("workflow.xml", Folder(folder))


def problems(folder: Path, *nodes: str, start: str = "a") -> list[str]:
    with pytest.raises(InvalidWorkflow) as caught:
        translated(folder, *nodes, start=start)
    return list(caught.value.problems)


def judged(found: Imported) -> list[str]:
    return [str(verdict) for verdict in found.verdicts if verdict.answer != "yes"]


def job(folder: Path, body: str, **more: str) -> dict[str, Any]:
    found = translated(folder, action(body=body), **more)
    Definition.parse(found.definition)
    return dict(found.definition["tasks"]["a"]["job"])


# ── the token ────────────────────────────────────────────────────────────────────────────────────────────────


def test_an_end_on_the_path_of_a_fork_ends_the_run_and_is_named(folder: Path) -> None:
    fork = '<fork name="f"><path start="a"/><path start="b"/></fork><join name="j" to="c"/>'
    nodes = fork, action("a", ok="j", error="end"), action("b", ok="j"), action("c")
    found = translated(folder, *nodes, start="f")
    assert "partly" in judged(found)[0]
    assert "what else runs then is cancelled, and the run succeeds" in judged(found)[0]
    rig = Rig()
    run = run_imported(rig, found.definition, frozenset("a"))
    assert succeeded(rig, run)
    assert rig.states(run)["c"] in (State.CANCELLED, State.UPSTREAM_FAILED)


def test_a_kill_ends_what_runs_beside_it(folder: Path) -> None:
    fork = '<fork name="f"><path start="a"/><path start="b"/></fork><join name="j" to="end"/>'
    found = translated(folder, fork, action("a", ok="j"), action("b", ok="j"), start="f")
    assert found.definition["tasks"]["kill"]["abort_on"] == {"exit": 1, "as": "failed"}
    rig = Rig()
    assert rig.run(run_imported(rig, found.definition, frozenset("a"))).state == RunState.FAILED


@pytest.mark.parametrize(
    ("nodes", "says"),
    [
        ('<fork name="a"><path start="b"/><path start="c"/></fork>',
         "the fork 'a' needs one join: none of its paths comes to a join"),
        ('<fork name="a"><path start="b"/><path start="j"/></fork><join name="j" to="c"/><join name="k" to="end"/>',
         "the fork 'a' needs one join: its paths come to different joins: 'j', 'k'"),
        ('<join name="a" to="end"/>', "this join is reached by a way without a fork"),
        ('<decision name="a"><switch><case to="end">true</case></switch></decision>', "and a <default>"),
        ('<action name="a"><ok to="end"/></action>', 'this action has no <error to="…"/>'),
        (action("a", ok="edn"), "there is no node 'edn'; did you mean 'end'?"),
        (action("a") + action("a"), "there is a node 'a' already: workflow.xml:2"),
        ('<acton name="a"/>', "there is no node <acton>; did you mean 'action'?"),
        ('<start to="end"/>' + action("a"), 'a workflow has one <start to="…"/>, and this one has 2'),
    ],
)  # fmt: skip
def test_what_oozie_refuses_is_refused(folder: Path, nodes: str, says: str) -> None:
    told = problems(folder, nodes, action("b", ok="k" if 'name="k"' in nodes else "end"), action("c"))
    assert any(says in one for one in told), told
    assert all(one.startswith("workflow.xml:") for one in told)


def test_a_failure_that_leads_to_the_end_is_allowed(folder: Path) -> None:
    assert translated(folder, action(error="end")).definition["tasks"]["a"]["allow_failure"] is True


# ── actions ──────────────────────────────────────────────────────────────────────────────────────────────────


def run(job: dict[str, Any], folder: Path, **programs: str) -> subprocess.CompletedProcess[str]:
    """Run a command as a worker would, with stand-ins for its programs; they print their arguments."""
    (folder / "bin").mkdir(exist_ok=True)
    for name, script in programs.items():
        place = folder / "bin" / name
        place.write_text(f"#!/bin/sh\n{script}\n")
        place.chmod(0o700)
    argv = [word.replace("{{ params.folder }}", str(folder)) for word in job["argv"]]
    env = {"PATH": f"{folder}/bin:{os.environ['PATH']}", "WARRENER_OUTPUT": str(folder / "output")}
    return subprocess.run(argv, env=env, check=False, capture_output=True, text=True)


def test_a_shell_action_runs_in_the_folder_with_its_variables(folder: Path) -> None:
    (folder / "say.sh").write_text('#!/bin/sh\necho "$WORD" "$@"; exit 3\n')
    (folder / "say.sh").chmod(0o700)
    body = "<shell><exec>say.sh</exec><argument>it's {{ x }}</argument><argument>$HOME</argument>"
    found = job(folder, f"{body}<env-var>WORD=a b</env-var><file>say.sh#say.sh</file></shell>")
    found["argv"] = [word.replace("{{ '{' }}", "{") for word in found["argv"]]
    done = run(found, folder)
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
def test_other_actions_run_their_programs(folder: Path, body: str, printed: str) -> None:
    echo = 'echo "${0##*/}" "$@"; test "${0##*/}" != mail || cat'
    names = ("hadoop", "pig", "hive", "sqoop", "spark-submit", "java", "ssh", "mail")
    done = run(job(folder, body), folder, **dict.fromkeys(names, echo))
    assert (done.returncode, done.stdout) == (0, printed)


def _run_with_value(folder: Path, body: str, value: str, **programs: str) -> subprocess.CompletedProcess[str]:
    """Run the job of an action whose property `x` has this value when the job starts."""
    section = job(folder, body, properties="x=1")
    assert "{{ params.x }}" in section["argv"]
    argv = [value if word == "{{ params.x }}" else word for word in section["argv"]]
    return run({**section, "argv": argv}, folder, **programs)


@pytest.mark.parametrize(
    "body",
    [
        "<ssh><host>${x}</host><command>ls</command></ssh>",
        "<email><to>${x}</to><subject>s</subject><body>hello</body></email>",
        "<fs><delete path='${x}'/></fs>",
        "<java><main-class>${x}</main-class></java>",
    ],
)
def test_a_value_does_not_become_an_option(folder: Path, body: str) -> None:
    programs = dict.fromkeys(("ssh", "mail", "hadoop", "java"), "echo started")
    assert _run_with_value(folder, body, "plain", **programs).stdout == "started\n"
    done = _run_with_value(folder, body, "-oProxyCommand=id", **programs)
    assert (done.returncode, done.stdout) == (1, "")
    assert "would be read as an option" in done.stderr


@pytest.mark.parametrize(("element", "printed"), [("arg", "[a;b $(id) 'c'\\]"), ("args", "[a;b][$(id)]['c'\\]")])
def test_a_value_does_not_become_a_command_of_a_remote_shell(folder: Path, element: str, printed: str) -> None:
    body = f"<ssh><host>h</host><command>show</command><{element}>${{x}}</{element}></ssh>"
    done = _run_with_value(folder, body, "a;b $(id)\n'c'\\", ssh='shift 3; sh -c "$*"', show='printf "[%s]" "$@"')
    assert done.stdout == printed


def test_an_action_that_nothing_here_does_fails_and_says_why(folder: Path) -> None:
    found = translated(folder, action(body="<git><git-uri>x</git-uri></git>"))
    assert judged(found) == ["workflow.xml:3: no: <git>: there is no action 'git' here"]
    script = found.definition["tasks"]["a"]["job"]["shell"]
    done = subprocess.run(["/bin/sh", "-c", script], check=False, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (1, "a: there is no action 'git' here\n")


def test_what_an_action_says_beyond_its_program_is_named(folder: Path) -> None:
    more = "<job-xml>x.xml</job-xml>\n<file>/lib/x.jar#y.jar</file>\n<name-node>n</name-node>\n"
    found = translated(folder, action(body=f"<shell><exec>true</exec>\n{more}</shell>", cred="c"))
    assert [says.partition(": ")[2].partition(":")[0] for says in judged(found)] == ["no", "no", "partly", "left out"]


def test_retries_are_in_minutes(folder: Path) -> None:
    def retry(**said: str) -> Any:
        return translated(folder, action(**said)).definition["tasks"]["a"].get("retry")

    assert retry(retry_max="2") == {"count": 2, "delay": "10m", "backoff": 1}
    assert retry(retry_max="3", retry_interval="30", retry_policy="exponential") == {
        "count": 3, "delay": "30m", "backoff": 2, "max_delay": "120m",
    }  # fmt: skip
    assert retry(retry_max="0") is None


def test_an_output_reaches_the_decision_that_asks_for_it(folder: Path) -> None:
    body = "<shell><exec>echo</exec><argument>size = 7</argument><capture-output/></shell>"
    case = """<case to="b">${wf:actionData("a")["size"] gt 5}</case>"""
    choice = f'<decision name="d"><switch>{case}<default to="end"/></switch></decision>'
    found = translated(folder, action(body=body, ok="d"), choice, action("b"))
    Definition.parse(found.definition)
    assert found.definition["tasks"]["d"]["switch"]["cases"] == {
        "(((tasks['a'].output['size'] | default('')) | float) > 5)": "b"
    }
    done = run(found.definition["tasks"]["a"]["job"], folder)
    assert (done.returncode, done.stdout) == (0, "size = 7\n")
    assert json.loads((folder / "output").read_text()) == {"size": "7"}


def test_an_output_that_need_not_be_there_is_named(folder: Path) -> None:
    body = "<shell><exec>echo</exec><capture-output/></shell>"
    asks = "<shell><exec>echo</exec><argument>${wf:actionData('a')['x']}</argument></shell>"
    found = translated(folder, action(body=body, ok="b", error="b"), action("b", body=asks))
    assert "no: <shell>: 'a' need not have run before" in judged(found)[0]


# ── properties ───────────────────────────────────────────────────────────────────────────────────────────────


def test_properties_become_parameters(folder: Path) -> None:
    properties = "# mine\nnameNode = hdfs://n:8020\nout: ${nameNode}/\\\n   out\nunused=1\noozie.suspend.on.nodes=a\n"
    body = "<shell><exec>echo</exec><argument>${out}/${wf:user()}/${day}</argument></shell>"
    found = translated(folder, action(body=body), properties=properties)
    params = {name: param.get("default") for name, param in found.definition["params"].items()}
    assert params == {"folder": str(folder), "out": "hdfs://n:8020/out", "day": None}
    assert found.definition["tasks"]["a"]["job"]["argv"][-1] == "{{ params.out }}/{{ run.owner }}/{{ params.day }}"
    assert found.definition["tasks"]["a"]["approve"] is True
    assert judged(found) == ["job.properties:5: left out: unused=1: no task asks for it"]


# ── workflows within workflows ───────────────────────────────────────────────────────────────────────────────

SUB = "<sub-workflow><app-path>${nameNode}/apps/inner</app-path>%s</sub-workflow>"


def inner(folder: Path, body: str) -> None:
    (folder / "inner").mkdir(exist_ok=True)
    text = f'<workflow-app name="inner"><start to="a"/>{action(body=body)}{END}</workflow-app>'
    (folder / "inner" / "workflow.xml").write_text(text)


def test_a_sub_workflow_gets_its_properties(folder: Path) -> None:
    inner(folder, "<shell><exec>${one}</exec><argument>${two}</argument></shell>")
    one = "<property><name>one</name><value>1${x}</value></property>"
    given = f"<propagate-configuration/><configuration>{one}</configuration>"
    found = translated(folder, action(body=SUB % given))
    task = found.definition["tasks"]["a"]
    params = {"folder": "{{ params.folder }}", "one": "1{{ params.x }}", "two": "{{ params.two }}"}
    assert (task["workflow"], task["params"]) == ("inner", params)
    assert 'cd "$1"/inner' in found.definition["workflows"]["inner"]["tasks"]["a"]["job"]["argv"][2]
    Definition.parse(found.definition)
    assert "needs the property 'one', and nobody gives it" in judged(translated(folder, action(body=SUB % "")))[0]


def test_a_sub_workflow_that_is_not_there_fails(folder: Path) -> None:
    (says,) = judged(translated(folder, action(body=SUB % "")))
    assert "there is no workflow '${nameNode}/apps/inner' below the folder" in says


def test_workflows_that_run_one_another_are_refused(folder: Path) -> None:
    inner(folder, SUB % "")
    assert "workflows run one another in a circle" in problems(folder, action(body=SUB % ""))[0]


# ── strangers ────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ('<!DOCTYPE a [<!ENTITY x SYSTEM "file:///etc/passwd">]>\n<a>&x;</a>', "x.xml:1: a document type"),
        ('<!DOCTYPE a [<!ENTITY x "yy"><!ENTITY z "&x;&x;">]>\n<a>&z;</a>', "x.xml:1: a document type"),
        ("<a>\n&x;</a>", "x.xml:2: this is no XML: undefined entity"),
        ("<a>\n" * 60, "x.xml:51: 'a' lies more than 50 elements deep"),
        ("<a>" + " " * 1_000_000, "x.xml:1: an XML file has at most 1,000,000 characters here"),
        ("<project/>", "x.xml:1: <project> is no workflow of Oozie"),
    ],
)
def test_xml_reaches_nothing_and_is_bounded(folder: Path, text: str, says: str) -> None:
    (folder / "x.xml").write_text(text)
    with pytest.raises(InvalidWorkflow, match=says.replace("(", "\\(")):
        import_oozie("x.xml", Folder(folder))


def test_no_path_leads_out_of_the_folder(folder: Path) -> None:
    inner(folder.parent, SHELL)
    body = "<sub-workflow><app-path>../inner</app-path></sub-workflow>"
    assert "there is no workflow '../inner' below the folder" in judged(translated(folder, action(body=body)))[0]


def test_texts_of_strangers_become_no_template_and_no_code(folder: Path) -> None:
    evil = "{{ run.id }} {% for x %} $(touch evil) `touch evil` '; touch evil"
    arguments = f"<argument>{evil}</argument><argument>${{p}}; touch evil</argument>"
    found = job(folder, f"<shell><exec>echo</exec>{arguments}</shell>")
    assert "touch" not in found["argv"][2]


def test_the_time_of_an_import_grows_with_its_nodes(folder: Path) -> None:
    def wide(size: int) -> None:
        paths = "".join(f'<path start="a{n}"/>' for n in range(size))
        nodes = "".join(action(f"a{n}", ok="j") for n in range(size))
        again = "".join(f'<path start="b{n}"/>' for n in range(size))
        more = "".join(action(f"b{n}", ok="k") for n in range(size))
        text = f'<fork name="f">{paths}</fork>{nodes}<join name="j" to="g"/><fork name="g">{again}</fork>{more}'
        translated(folder, text + '<join name="k" to="end"/>', start="f")

    assert not grows_too_fast(wide, 100, 400)


@pytest.mark.parametrize(
    ("end", "deadline"),
    [("30", "30m"), ("${2 * HOURS}", "120m"), ("${n}", "365m"), ("${n * DAYS}", "525600m"), ("${x}", None),
     ("999999999", None)],
)  # fmt: skip
def test_the_end_of_an_sla_becomes_a_deadline(folder: Path, end: str, deadline: str | None) -> None:
    sla = f'\n<s:info xmlns:s="uri:oozie:sla:0.2"><s:should-end>{end}</s:should-end></s:info>\n'
    found = translated(folder, action(body=SHELL + sla), top=sla, properties="n=365")
    Definition.parse(found.definition)
    assert found.definition["tasks"]["a"].get("deadline") == deadline
    assert found.definition.get("defaults", {}).get("deadline") == deadline
    assert sum("<should-end>" in line for line in judged(found)) == 2


def test_a_decision_waits_for_a_person_and_a_node_without_a_task_says_that_it_cannot(folder: Path) -> None:
    choice = '<decision name="d"><switch><case to="a">true</case><default to="end"/></switch></decision>\n'
    found = translated(folder, choice, action(), start="d", properties="oozie.suspend.on.nodes=d,end")
    Definition.parse(found.definition)
    assert found.definition["tasks"]["d"]["approve"] is True
    assert "this end has no task that could wait" in judged(found)[0]
