"""`warrener run --touch` adopts what bash has computed, and keeps results after an edit. No job runs in it."""

from __future__ import annotations

import json
import subprocess
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from tests.support.terminal import Terminal

pytestmark = pytest.mark.integration

WORKFLOW = """
workflow: {name}
publish: [report/]
defaults: {{workdir: {workdir}, old_outputs: replace}}
finally: [mail]
tasks:
  upper:
    for_each: texts/{{name}}.txt
    inputs: texts/{{{{ name }}}}.txt
    outputs: upper/{{{{ name }}}}.txt
    temporary: true
    shell: echo upper >> $LOG; tr a-z A-Z < {{{{ inputs }}}} > {{{{ outputs }}}}
  count:
    inputs: upper/{{{{ name }}}}.txt
    outputs: counts/{{{{ name }}}}.txt
    shell: echo count >> $LOG; sh count.sh < {{{{ inputs }}}} > {{{{ outputs }}}}
  report:
    inputs: counts/{{{{ name }}}}.txt
    outputs: report/
    shell: echo report >> $LOG; mkdir -p report; cat {{{{ inputs }}}} > report/all.txt
  mail:
    shell: echo mail >> $LOG
"""
BY_HAND = """
mkdir counts report
for name in a b; do tr a-z A-Z < texts/$name.txt | sh count.sh > counts/$name.txt; done
cat counts/*.txt > report/all.txt
"""


@dataclass
class Lab:
    terminal: Terminal
    log: Path

    def bash(self, script: str) -> str:
        return subprocess.check_output(["bash", "-ec", script], cwd=self.terminal.directory, text=True)

    def run(self, *options: str) -> str:
        return self.terminal.check_output("run", "w.yaml", *options)

    def take_jobs(self) -> list[str]:
        """Return the tasks whose jobs have run since the last call."""
        names = sorted(self.log.read_text().split())
        self.log.write_text("")
        return names


@pytest.fixture
def lab(shared_server: Terminal, tmp_path: Path, request: pytest.FixtureRequest) -> Lab:
    directory = tmp_path / "lab"
    directory.mkdir()
    log = tmp_path / "log"
    log.touch()
    variables = shared_server.environment | {"LOG": str(log), "COLUMNS": "200"}
    lab = Lab(replace(shared_server, directory=directory, environment=variables), log)
    (directory / "w.yaml").write_text(WORKFLOW.format(name=tmp_path.name, workdir=getattr(request, "param", "private")))
    lab.bash("mkdir texts; echo one two > texts/a.txt; echo three > texts/b.txt; echo 'wc -w' > count.sh")
    return lab


@pytest.mark.parametrize("lab", ["private", "project"], indirect=True)
def test_results_of_bash_are_adopted_although_their_temporary_files_are_gone(lab: Lab) -> None:
    lab.bash(BY_HAND)
    assert "5 to accept" in lab.run("--touch", "--dry-run")
    assert "5 accepted" in lab.run("--touch")
    assert lab.take_jobs() == []
    lab.run()
    assert lab.take_jobs() == ["mail"]
    assert lab.bash("cat results/report/all.txt") == "2\n1\n"
    assert "It was accepted by --touch" in lab.terminal.check_output("why", "results/report/all.txt")

    lab.bash("echo 'grep -c O || true' > count.sh")
    lab.run()
    assert lab.take_jobs() == ["count", "count", "mail", "report", "upper", "upper"]
    assert lab.bash("cat results/report/all.txt") == "1\n0\n"


def test_missing_output_is_not_invented(lab: Lab) -> None:
    lab.bash(BY_HAND + "rm counts/b.txt")
    preview = lab.terminal.run("run", "w.yaml", "--touch", "--dry-run")
    assert "count[b]  will fail: its output counts/b.txt is missing" in preview.stdout
    done = lab.terminal.run("run", "w.yaml", "--touch", "--json")
    found = json.loads(done.stdout)
    assert (done.returncode, [*found["rejected"]], found["blocked"]) == (1, ["count[b]"], ["report"])
    lab.run()
    assert lab.take_jobs() == ["count", "mail", "report", "upper"]
    assert lab.bash("cat results/report/all.txt") == "2\n1\n"


def test_last_result_is_kept_after_an_edit_unless_a_file_is_newer(lab: Lab) -> None:
    lab.bash("mkdir counts; echo stale > counts/a.txt; touch -d yesterday counts/a.txt")
    lab.run()
    lab.take_jobs()
    lab.bash("echo '# A comment.' >> count.sh")
    assert "count[a]  accepted: kept its last result, although count.sh changed" in lab.run("--touch", "count")
    lab.run()
    assert (lab.take_jobs(), lab.bash("cat results/report/all.txt")) == (["mail"], "2\n1\n")

    lab.bash("echo '# Another.' >> count.sh; echo 7 > counts/a.txt")
    lab.run("--touch", "count")
    lab.run()
    assert (lab.take_jobs(), lab.bash("cat results/report/all.txt")) == (["mail", "report"], "7\n1\n")


def test_task_is_not_accepted_after_one_that_is_out_of_date_and_not_named(lab: Lab) -> None:
    lab.run()
    lab.take_jobs()
    lab.bash("echo four >> texts/b.txt; echo '# A comment.' >> count.sh")
    done = lab.terminal.run("run", "w.yaml", "--touch", "count")
    assert "upper[b]  not accepted: it is not up to date" in done.stdout
    lab.run()
    assert lab.take_jobs() == ["count", "mail", "report", "upper"]
    assert lab.bash("cat results/report/all.txt") == "2\n2\n"


def test_item_is_accepted_only_if_it_is_named(lab: Lab) -> None:
    lab.run()
    lab.take_jobs()
    lab.bash("echo 'wc -c' > count.sh")
    done = lab.terminal.run("run", "w.yaml", "--touch", "count[a]", "report", "--json")
    found = json.loads(done.stdout)
    assert ([*found["accepted"]], [*found["rejected"]]) == (["count[a]"], ["count[b]"])
    assert "used --touch" in lab.terminal.run("rerun", found["id"]).stderr
    lab.run()
    assert lab.bash("cat results/report/all.txt") == "2\n6\n"


FOREIGN_FILES = """
workflow: {name}
publish: [parts/a, all.txt]
tasks:
  parts: {{outputs: parts/, shell: "mkdir -p parts; echo a > parts/a; echo b > parts/b"}}
  first: {{outputs: notes, shell: echo first > notes}}
  second: {{needs: [first], inputs: notes, outputs: notes, shell: echo second >> notes}}
  glob: {{inputs: raw.csv, outputs: "*.csv", shell: echo glob > new.csv}}
  maybe: {{outputs: maybe, optional: true, shell: echo maybe > maybe}}
  all: {{inputs: [parts/, notes, new.csv, maybe], outputs: all.txt, shell: cat parts/* notes new.csv maybe > all.txt}}
"""


def test_file_that_cannot_be_the_output_of_a_job_is_not_adopted(lab: Lab, tmp_path: Path) -> None:
    (lab.terminal.directory / "w.yaml").write_text(FOREIGN_FILES.format(name=tmp_path.name))
    lab.bash("mkdir -p results/parts; echo a > results/parts/a; printf 'first\\nsecond\\n' > notes; echo raw > raw.csv")
    done = lab.terminal.run("run", "w.yaml", "--touch", "--json")
    assert json.loads(done.stdout)["accepted"] == {}
    lab.run()
    assert lab.bash("cat results/all.txt").split() == ["a", "b", "first", "second", "glob", "maybe"]


def test_accepted_job_needs_no_resources(lab: Lab) -> None:
    lab.bash(BY_HAND + "sed -i 's/^defaults: {/&resources: {gpus: 64}, /' w.yaml")
    assert "5 accepted" in lab.run("--touch")
