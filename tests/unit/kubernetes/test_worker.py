"""Tests the parts of the Kubernetes worker that need no cluster: settings, manifests, statuses and the log's copy."""

from __future__ import annotations

import json
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.contract.suites.targets import REF
from warrener.config.config_file import load_configuration
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError, TaskFailedError
from warrener.local.embedded import resolve_target_settings
from warrener.targets.base import Job, JobLost, JobResources
from warrener_plugins.kubernetes.config import KubernetesConfig
from warrener_plugins.kubernetes.logs import PodLog, PodOutputReader
from warrener_plugins.kubernetes.manifests import build_job_manifest
from warrener_plugins.kubernetes.protocol import LogRecord
from warrener_plugins.kubernetes.status import get_final_status
from warrener_services.cli.launch.target_workers import get_target_name


def build_pod(**fields: Any) -> dict[str, Any]:
    config = KubernetesConfig(node_selector={"pool": "batch"}, option_labels={"gpu": "model", "account": ""})
    job = Job(("true",), Path("/work"), **fields)
    return build_job_manifest("o", REF, job, config, orphan_after_s=None, has_staging=False)["spec"]["template"]["spec"]


def test_resources_and_options_reach_the_pod() -> None:
    pod = build_pod(
        resources=JobResources(cpus=1.1, gpus=2), options={"gpu": "l4", "constraint": "a=b", "account": "x"}
    )
    assert pod["nodeSelector"] == {"pool": "batch", "model": "l4", "a": "b"}
    assert pod["containers"][0]["resources"]["limits"] == {"cpu": "1100m", "nvidia.com/gpu": "2"}
    assert build_pod()["containers"][0]["resources"] == {"requests": {"cpu": "1"}, "limits": {}}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"constraint": "pool=web"}, "must have pool=batch"),
        ({"constraint": "ssd"}, "labels"),
        ({"qos": "a"}, "no option"),
    ],
)
def test_impossible_options_are_rejected(options: dict[str, str], message: str) -> None:
    with pytest.raises(TaskFailedError, match=message):
        build_pod(options=options)


def test_misspelled_setting_gets_a_suggestion() -> None:
    with pytest.raises(InvalidSettingsError, match=r"target_config.*did you mean 'runner_image'"):
        KubernetesConfig.parse('{"runer_image": "x"}')


def test_run_keeps_its_context_when_the_user_switches(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def switch(context: str) -> None:
        contexts = [{"name": name, "context": {"cluster": "c", "namespace": "lab"}} for name in ("arn:aws/a", "b")]
        clusters = [{"name": "c", "cluster": {"server": "https://127.0.0.1:1"}}]
        (tmp_path / "config").write_text(
            json.dumps({"current-context": context, "contexts": contexts, "clusters": clusters})
        )

    monkeypatch.setenv("KUBECONFIG", f"{tmp_path}/missing:{tmp_path}/config")
    profile = '[profiles.k]\ntarget="kubernetes"\nstorage="s3://bucket"\n[profiles.k.target_config]\nrunner_image="w:1"'
    (tmp_path / "warrener.toml").write_text(profile)
    settings = load_configuration(tmp_path, "k").read_settings(Settings, state=tmp_path)
    switch("arn:aws/a")
    first = resolve_target_settings(settings)
    switch("b")
    second = resolve_target_settings(settings)
    assert (first.target, second.target) == ("kubernetes:///lab", "kubernetes://b/lab")
    assert get_target_name(first) != get_target_name(second)
    monkeypatch.delenv("KUBECONFIG")
    assert resolve_target_settings(first) == first


def test_run_keeps_its_storage_under_a_server_without_its_profile(tmp_path: Path) -> None:
    first, second = (
        Settings.read(state=tmp_path, target="kubernetes", target_config='{"runner_image": "w"}', storage=storage)
        for storage in ("s3://first", "s3://second")
    )
    assert get_target_name(first) != get_target_name(second)
    for server in (Settings.read(state=tmp_path), second):
        assert server.replace_target_settings(first.dump_target_settings()).storage == "s3://first"


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        ({}, "was restarted (Unknown, code 255)"),
        ({"reason": "OutOfcpu", "message": "Pod was rejected"}, "OutOfcpu"),
        ({"reason": "Evicted", "message": "The node was low on resource: ephemeral-storage."}, "low on resource"),
        (
            {"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler"}]},
            "preempted",
        ),
    ],
)
def test_failures_of_a_node_are_not_the_jobs_fault(status: dict[str, Any], expected: str) -> None:
    container = {"name": "task", "state": {"terminated": {"reason": "Unknown", "exitCode": 255}}}
    pod = {"metadata": {}, "status": {"phase": "Failed", "containerStatuses": [container], **status}}
    ended = get_final_status({"status": {}}, pod, "")
    assert isinstance(ended, JobLost)
    assert ended.can_requeue
    assert expected in ended.reason


@given(
    st.lists(st.tuples(st.sampled_from(["stdout", "stderr"]), st.integers(0, 20_000), st.integers(1, 9000))),
    st.integers(500, 9000),
)
def test_every_byte_is_read_once_at_its_offset_or_counted_as_missing(records: list[Any], read_bytes: int) -> None:
    text, offsets = bytes(range(251)) * 120, {"stdout": 0, "stderr": 0}
    with closing(PodLog()) as log:
        reader = PodOutputReader(log)
        for kind, start, length in records:
            before, missing = offsets[kind], 0
            log.add(LogRecord(kind, start, text[start : start + length]))
            while chunks := reader.read(read_bytes):
                for stream, data, gap in chunks:
                    missing, offsets[stream] = missing + gap, offsets[stream] + gap + len(data)
                    assert text[: offsets[stream]].endswith(data)
            assert (offsets[kind], missing) == (max(before, start + length), max(0, start - before))
