"""Installs the Helm chart on a real cluster, in a namespace that enforces the restricted Pod Security level."""

from __future__ import annotations

import asyncio
import json
import os
import select
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import asyncpg
import httpx
import pytest

from tests.support.helm import Release
from tests.support.mail_server import PASSWORD, USER, CertificateAuthority, MailServer, run_mail_server
from tests.support.servers.kubernetes import Namespace
from tests.support.servers.kubernetes_node import NODE_ADDRESS
from tests.support.servers.pod_images import import_warrener_image
from tests.support.servers.process import HOST, ServerError
from tests.support.servers.rabbitmq import RabbitMQNode
from tests.support.servers.s3 import Bucket
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync
from warrener_services.cli.broker_users import DEFINITIONS_FILE, parse_broker_address, write_broker_users

# Pods reach only the private servers on 127.0.0.1, and not those that the user may have given.
pytestmark = [pytest.mark.usefixtures("postgresql", "rabbitmq"), pytest.mark.timeout(900)]

_WORKFLOW = """
workflow: chart
tasks:
  in-worker:
    inputs: [SOURCE]
    outputs: [first.txt]
    env: {WORD: secret://word}
    shell: echo "$(cat {{ inputs }}) ${#WORD}" > first.txt
  in-pod:
    target: kubernetes
    inputs: [first.txt]
    outputs: [second.txt]
    shell: |
      bash receive.sh > received.txt
      echo $(cat first.txt received.txt) > second.txt
  show:
    inputs: [second.txt]
    shell: cat second.txt
"""


@pytest.fixture
def release(
    postgresql_url: str,
    rabbitmq: RabbitMQNode,
    amqp_url: str,
    kubernetes_namespace: Namespace,
    tmp_path: Path,
) -> Iterator[Release]:
    """Provide a release that is ready to be installed. Its volume is `tmp_path / "data"`."""
    namespace = kubernetes_namespace
    namespace.kubectl("label", "namespace", namespace.name, "pod-security.kubernetes.io/enforce=restricted")
    repository, tag = import_warrener_image(namespace.cluster, with_services=True).split(":")
    for name in ("data", "contents"):
        (tmp_path / name).mkdir()
        os.chown(tmp_path / name, 10001, 10001)  # Kubernetes does not apply fsGroup to a hostPath volume.
    small = {"resources": {"requests": {"cpu": "50m", "memory": "128Mi"}}}  # All tests share one node.
    with ExitStack() as stack:
        release = Release(namespace, stack)
        users = tmp_path / "broker"
        services = write_broker_users(parse_broker_address(release.forward_url(amqp_url)), users)
        stack.enter_context(rabbitmq.import_users((users / DEFINITIONS_FILE).read_text()))
        release.values = {
            "image": {"repository": repository, "tag": tag},
            "database": release.create_secret("database", {"url": release.forward_url(postgresql_url)}),
            "broker": release.create_secret("broker", {name: (users / name).read_text() for name in services}),
            "workflowSecrets": release.create_secret("workflows", {"word": "twelve chars"}),
            "volume": {"existingClaim": namespace.create_claim(tmp_path / "data")},
            "contents": {"existingClaim": namespace.create_claim(tmp_path / "contents", "contents")},
            "common": {**small, "settings": {"shards": 4, "trust_network": True}},
            "scheduler": small,
            "workers": {"default": {**small, "replicas": 1}},
            "kubernetes": {"enabled": True, "config": small},
        }
        yield release
        logs = namespace.kubectl("logs", "--selector=warrener/service", "--prefix", "--tail=30", "--ignore-errors")
        print(namespace.kubectl("get", "pods"), logs)  # noqa: T201 - pytest shows this if the test has failed.


async def set_schema_revision(database_url: str, expression: str) -> None:
    connection = await asyncpg.connect(database_url)
    await connection.execute(f"UPDATE schema_version SET revision = {expression}")
    await connection.close()


@contextmanager
def run_workflow(release: Release, terminal: Terminal, source: str) -> Iterator[None]:
    """Run the workflow and check its result. The job in the Pod keeps running until the context exits."""
    (project := terminal.directory / "project").mkdir()
    (project / "chart.yaml").write_text(_WORKFLOW.replace("SOURCE", source))
    with socket.create_server((HOST, 0)) as server:
        path = release.forward_url(f"tcp://{HOST}:{server.getsockname()[1]}").replace("://", "/").replace(":", "/")
        (project / "receive.sh").write_text(f"cat < /dev/{path}")
        run = terminal.submit("project/chart.yaml", "--dir=project").split()[0]
        assert select.select([server], [], [], 180)[0], terminal.run("status", run).stdout
        with server.accept()[0] as connection:
            yield
            connection.sendall(b"done")
    terminal.check_output("status", run, "--watch")
    wait_until_sync(lambda: terminal.check_output("logs", f"{run}/show"), lambda log: "hello 12 done" in log)


async def test_install_run_upgrade_and_uninstall(release: Release, postgresql_url: str, tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    async with run_mail_server(tls=authority.make_server_context(NODE_ADDRESS), auth=True) as mail:
        release.values["mail"] = release.create_secret("mail", {"password": PASSWORD, "ca": authority.file.read_text()})
        server = release.forward_url(f"smtp://{USER}@{HOST}:{mail.port}")
        release.values["installation"] = json.dumps(
            {
                "server": {"url": "https://example.org", "mail": {"server": server, "to": ["admin@example.org"]}},
                "projects": {"lab": {"members": {"bob": "submitter"}}},
            }
        )
        release.values["gossip"] = {
            "settings": {"mail_ca": "/etc/mail/ca"},
            "volumes": [{"name": "mail", "secret": {"secretName": "mail"}}],
            "volumeMounts": [{"name": "mail", "mountPath": "/etc/mail"}],
        }
        await asyncio.to_thread(check_lifecycle, release, postgresql_url, mail, tmp_path)


def check_lifecycle(release: Release, database_url: str, mail: MailServer, directory: Path) -> None:
    namespace = release.namespace
    release.values["kubernetes"]["allowReleaseNamespace"] = True
    release.deploy()
    terminal, keys = release.connect(directory), release.get_object("secret/warrener-keys")["data"]
    assert "bob" in terminal.check_output("admin", "projects", "members", "lab")
    (directory / "data/chart").mkdir()
    (directory / "data/chart/input.txt").write_text("hello")

    pods = release.list_pods()
    assert [pod["status"]["containerStatuses"][0]["restartCount"] for pod in pods] == [0] * 7
    [metrics] = namespace.list_objects("endpointslices", "--selector=kubernetes.io/service-name=warrener-metrics")
    assert len(metrics["endpoints"]) == len(pods)
    for endpoint in metrics["endpoints"]:
        with namespace.cluster.forward_to_cluster(endpoint["addresses"][0], metrics["ports"][0]["port"]) as address:
            assert "warrener_" in httpx.get(f"http://{address}/metrics", trust_env=False, timeout=60).text

    # An upgrade stops before it replaces any Pod if the new version cannot use the database.
    old_pods = {pod["metadata"]["uid"] for pod in pods}
    release.values["common"]["podAnnotations"] = {"revision": "2"}
    asyncio.run(set_schema_revision(database_url, "revision + 1"))
    with pytest.raises(ServerError, match="belongs to the newer Warrener"):
        release.deploy()
    asyncio.run(set_schema_revision(database_url, "revision - 1"))
    assert {pod["metadata"]["uid"] for pod in release.list_pods()} == old_pods

    with run_workflow(release, terminal, "/data/chart/input.txt"):
        release.deploy()
        assert old_pods.isdisjoint(pod["metadata"]["uid"] for pod in release.list_pods())

    # Serf notices a frozen worker, and the gossip service sends an email.
    def list_members() -> list[str]:
        workers = json.loads(terminal.check_output("workers", "--json"))
        return [item["member"] for item in workers if item["kind"] == "stage" and item.get("gossip") == "alive"]

    def has_email() -> bool:
        # It names the host's workers and not its member if their missing heartbeats were noticed first.
        return any("warrener-worker-default-0" in item.get_body(("plain",)).get_content() for item in mail.mails)

    wait_until_sync(list_members, timeout_s=120)
    assert not has_email()
    [status] = release.get_object("pod/warrener-worker-default-0")["status"]["containerStatuses"]
    container = status["containerID"].removeprefix("containerd://")
    namespace.cluster.ctr("tasks", "pause", container)
    try:
        wait_until_sync(has_email, timeout_s=120)
        wait_until_sync(lambda: not list_members(), timeout_s=60)
    finally:
        namespace.cluster.ctr("tasks", "resume", container)

    # With `--wait`, Helm 4 sometimes stops watching early, and then fails because an object is still terminating.
    release.helm("uninstall", "warrener", "--cascade=foreground")
    wait_until_sync(lambda: namespace.list_objects("all,poddisruptionbudgets"), lambda left: not left, timeout_s=300)
    assert release.get_object("secret/warrener-keys")["data"] == keys


def test_bucket_replaces_the_shared_volume(bucket: Bucket, release: Release, tmp_path: Path) -> None:
    credentials = bucket.server.env | {"AWS_ENDPOINT_URL": release.forward_url(bucket.server.url)}
    release.values["storage"] = {"url": f"{bucket.url}/warrener", **release.create_secret("s3", credentials)}
    release.values["common"]["settings"]["stage_roots"] = [f"{bucket.url}/inputs"]
    bucket.write("inputs/input.txt", b"hello")
    with release.namespace.cluster.create_namespace() as jobs:
        jobs.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s3"}, "stringData": credentials})
        release.deploy(f"--set=scheduler.replicas=1,gateway.replicas=1,kubernetes.namespace={jobs.name}")
        terminal = release.connect(tmp_path)
        with run_workflow(release, terminal, f"{bucket.url}/inputs/input.txt"):
            assert jobs.list_objects("jobs")
            # The next Pod must adopt the Job, because a second attempt would get no answer.
            release.namespace.kubectl("delete", "pod/warrener-kubernetes-0")
    assert bucket.list_keys("warrener/")
