"""Follows a run on Kubernetes with the CLI, as a single user who has only a `warrener.toml` and a kubeconfig."""

from __future__ import annotations

from pathlib import Path

from tests.support.kubernetes import build_config, evict_pod
from tests.support.servers.kubernetes import Namespace
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync

WORKFLOW = """
workflow: w
tasks:
  slow: {shell: echo live; sleep 900}
  gpu: {shell: "true", resources: {gpus: 1}}
"""


def test_why_quotes_the_cluster_and_cancel_leaves_nothing(
    kubernetes_namespace: Namespace, runner_image: str, tmp_path: Path
) -> None:
    namespace, terminal = kubernetes_namespace, Terminal.create(tmp_path)
    config = f'runner_image = "{runner_image}"\nvolume.hostPath.path = "{tmp_path}"\nresources.requests.cpu = "30m"'
    (tmp_path / "warrener.toml").write_text(f"[target_config]\n{config}")
    (tmp_path / "w.yaml").write_text(WORKFLOW)

    def wait_for(text: str, *command: str) -> None:
        wait_until_sync(lambda: terminal.run(*command).stdout, lambda output: text in output, timeout_s=120)

    with terminal.run_up():  # The server does not have the kubeconfig in its environment.
        started = terminal.run("run", "w.yaml", "-d", "--target", "kubernetes", KUBECONFIG=str(namespace.kubeconfig))
        assert started.returncode == 0, started.stderr
        run = started.stdout.strip()
        wait_for("live", "logs", run, "slow")
        wait_for("Insufficient nvidia.com/gpu", "why", run)
        [pod] = namespace.list_objects("pods", "--selector=warrener/task=w.slow")
        evict_pod(namespace, pod["metadata"]["name"])
        wait_for("previous job was lost: its Pod was evicted", "why", run)
        terminal.check_output("cancel", run)
        wait_until_sync(lambda: not namespace.list_objects("jobs,pods,secrets"), timeout_s=120)


def test_submitted_run_uses_the_configured_target_and_its_init_lines(
    kubernetes_namespace: Namespace, runner_image: str, tmp_path: Path
) -> None:
    config = build_config(kubernetes_namespace.kubeconfig, runner_image, tmp_path)
    terminal = Terminal.create(tmp_path, WARRENER_TARGET="kubernetes", WARRENER_TARGET_CONFIG=config)
    (tmp_path / "targets.yaml").write_text("targets: {local: {init: [export SITE=lab]}}")
    (tmp_path / "w.yaml").write_text("workflow: w\ntasks: {a: {shell: echo $SITE $HOSTNAME}}")
    with terminal.run_up():
        terminal.check_output("admin", "apply", "targets.yaml")
        run = terminal.submit("w.yaml")
        wait_until_sync(lambda: "lab wr-" in terminal.run("logs", run, "a").stdout, timeout_s=120)
