"""Tests for importing the sample DAGs from HTCondor and Pegasus, including the special features of each."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from warrener.fs.confined_reader import ConfinedFileReader
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_plugins.importers.base import LineImportStatus
from warrener_plugins.importers.dagman.translator import DagImportResult, import_dag

DAGS = Path(__file__).parent / "dags"


def imported(name: str, rescue: str | None = None) -> DagImportResult:
    file = DAGS / name
    return import_dag(file.name, ConfinedFileReader(file.parent), rescue=rescue)


def tasks(name: str) -> dict[str, Any]:
    return dict(imported(name).definition["tasks"])


@pytest.mark.parametrize(
    ("name", "nodes", "edges", "retries"),
    [
        ("htcondor/diamond/diamond.dag", 4, 4, 0),
        ("htcondor/job_dagman_cmd_order.dag", 3, 1, 4),
        ("htcondor/job_dagman_cmd_order-lower.dag", 2, 1, 4),
        ("htcondor/job_dagman_splice-cat.dag", 21, 30, 0),
        ("htcondor/job_dagman_splice_connect-A.dag", 9, 6, 0),
        ("htcondor/job_dagman_vars.dag", 7, 6, 3),
        ("htcondor/job_dagman_retry-B.dag", 6, 5, 9),
        ("htcondor/job_dagman_jobstate_log.dag", 5, 4, 1),
        ("htcondor/job_dagman_final-F.dag", 5, 3, 0),
        ("htcondor/job_dagman_unlessexit.dag", 1, 0, 1),
        ("htcondor/job_dagman_abort-B.dag", 4, 3, 3),
        ("pegasus/hierarchical-workflow-0.dag", 13, 17, 13),
        ("pegasus/montage.dag", 56, 348, 168),
        ("pegasus/pipeline.dag", 7, 8, 21),
    ],
)
def test_node_edge_and_retry_counts_match(name: str, nodes: int, edges: int, retries: int) -> None:
    dag = imported(name)
    assert dag.counts == {"nodes": nodes, "done": 0, "edges": edges, "retries": retries}
    found = dag.definition["tasks"].values()
    assert (len(found), sum(len(task.get("needs", [])) for task in found)) == (nodes, edges)
    assert len(WorkflowDefinition.parse(dag.definition).task_names) == nodes


def test_commands_may_precede_definition_of_their_node() -> None:
    node = tasks("htcondor/job_dagman_cmd_order.dag")["NodeB"]
    assert {name: node[name] for name in ("needs", "retries", "group", "workflow")} == {
        "needs": ["NodeA"], "retries": {"count": 3, "child": "fresh"}, "group": "Cat1", "workflow": "node-nodeb",
    }  # fmt: skip


def test_sub_dag_has_its_own_categories() -> None:
    definition = imported("htcondor/job_dagman_cmd_order.dag").definition
    inner = definition["workflows"]["job_dagman_cmd_order-lower"]
    assert (definition["groups"], inner["groups"]) == ({"Cat1": {"max": 2}}, {"Cat1": {"max": 2}})


def test_outer_category_limit_wins_and_global_category_spans_splices() -> None:
    definition = imported("htcondor/job_dagman_splice-cat.dag").definition
    limits = {name: limit["max"] for name, limit in definition["groups"].items()}
    assert limits == {
        "cat0": 10, "catS": 2, "D0-cat1": 12, "D0-D1-cat2": 33, "D0-E1-cat2": 32, "D0-D1-cat3": 22, "D0-E1-cat3": 22,
    }  # fmt: skip
    assert sum(task.get("group") == "catS" for task in definition["tasks"].values()) == 4
    assert definition["tasks"]["root"]["abort_on"] == {"exit": 0, "as": "succeeded"}
    assert definition["tasks"]["D0-D1-A2"]["description"] == "D0+D1+A2"


def test_pins_connect_nodes_of_splices() -> None:
    found = tasks("htcondor/job_dagman_splice_connect-A.dag")
    assert {name: found[f"SpliceC-{name}"]["needs"] for name in ("NodeA", "NodeB", "NodeC")} == {
        "NodeA": ["SpliceB-NodeC"], "NodeB": ["SpliceB-NodeB"], "NodeC": ["SpliceB-NodeA"],
    }  # fmt: skip


def test_vars_reach_jobs_with_quotes_preserved() -> None:
    found = tasks("htcondor/job_dagman_vars.dag")
    assert "'Alberto Contador' 'Andy\tSchleck' Lance_Armstrong" in found["NodeA"]["shell"]
    assert """'Greg"_LeMond' '\\Laurent_Fignon'""" in found["NodeB"]["shell"]
    assert """'Andreas"_Kloden'""" in found["NodeD"]["shell"]
    assert 'NodeF "$((WARRENER_ATTEMPT - 1))"' in found["NodeF"]["shell"]


def test_noop_node_needs_no_submit_description() -> None:
    found = tasks("htcondor/job_dagman_retry-B.dag")
    assert found["NodeE"]["argv"] == ["true"]
    assert found["NodeF"]["before"]["shell"].endswith(
        'exec ./job_dagman_retry-B-nodeF-pre.pl "$((WARRENER_ATTEMPT - 1))"\n'
    )


def test_final_node_sets_result_of_run() -> None:
    definition = imported("htcondor/job_dagman_final-F.dag").definition
    assert definition["finally"] == ["F_C"]
    assert definition["tasks"]["F_C"]["sets_result"] is True
    assert definition["tasks"]["F_A"]["before"]["skip_exit"] == 5
    assert definition["tasks"]["F_B3"]["priority"] < 4


def test_unless_exit_becomes_non_retried_cause() -> None:
    task = tasks("htcondor/job_dagman_unlessexit.dag")["NODERET"]
    assert task["retries"] == {
        "count": 1, "on": ["exit", "error", "timeout", "stage", "env", "after"], "not_on": ["exit:3"],
    }  # fmt: skip


def test_missing_submit_description_is_reported_and_task_fails() -> None:
    dag = imported("htcondor/job_dagman_abort-B.dag")
    lost = [remark for remark in dag.report if remark.status is LineImportStatus.UNSUPPORTED]
    assert [remark.line.number for remark in lost] == [7, 10, 13, 19]
    assert "there is no file 'job_dagman_abort-B-node-succeed.cmd'" in str(lost[0])
    assert dag.definition["tasks"]["A"]["shell"].endswith("exit 1\n")


def test_priority_order_is_preserved() -> None:
    found = tasks("pegasus/hierarchical-workflow-0.dag")
    by_theirs = ["curl_ID0000001", "pegasus-plan_diamond_subworkflow", "wc_ID0000002", "register_local_1_0",
                 "register_local_2_0", "stage_in_local_local_1_0", "create_dir_hierarchical-workflow_0_local",
                 "stage_out_local_local_0_0", "cleanup_hierarchical-workflow_0_local"]  # fmt: skip
    levels = [found[name].get("priority", 4) for name in by_theirs]
    assert levels == sorted({*levels})


def test_limit_for_unused_category_is_omitted_with_note() -> None:
    dag = imported("pegasus/hierarchical-workflow-0.dag")
    assert "cleanup" not in dag.definition["groups"]
    assert [str(v) for v in dag.report if v.line.number == 8] == [
        "hierarchical-workflow-0.dag:8: ignored: MAXJOBS cleanup 4: no node has this category"
    ]


def test_rescue_file_leaves_only_unfinished_nodes_to_run() -> None:
    name = "hierarchical-workflow-0.dag"
    dag = imported(f"pegasus/{name}", rescue=f"{name}.rescue001")
    left = [task for task in dag.definition["tasks"].values() if task != {"argv": ["true"]}]
    assert (dag.counts["done"], len(left)) == (6, 7)
    assert {task["retries"]["count"] for task in left} == {1}
