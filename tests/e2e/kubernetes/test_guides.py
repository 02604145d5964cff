"""Follows docs/how-to/kubernetes.md and docs/operating/helm.md, with the commands and files of those pages.

Only the examples' addresses and passwords are replaced. The cluster has no registry, so `docker` and `pip` are not run,
and the node gets this checkout's image under the name that the pages give it.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from textwrap import dedent

import pytest
import yaml

from tests.support.helm import CHART, Release
from tests.support.servers.kubernetes import TOOLS, KubernetesCluster, Namespace
from tests.support.servers.pod_images import import_warrener_image
from tests.support.servers.process import find_free_port
from tests.support.servers.rabbitmq import RabbitMQNode
from tests.support.servers.s3 import ACCESS_KEY, SECRET_KEY, Bucket
from tests.support.terminal import WARRENER, Terminal
from tests.support.waiting import wait_until_sync

pytestmark = pytest.mark.timeout(1800)

ROOT = CHART.parents[2]
IMAGE = "registry.example.org/warrener:0.4.0"
PIPELINE = """
workflow: variants
tasks:
  call: {inputs: [reads.txt], outputs: [calls.txt], shell: 'echo "$(cat reads.txt) on $HOSTNAME" > calls.txt'}
publish: [calls.txt]
"""


@dataclass
class Guide:
    """A page, and a reader's shell in an empty directory. `replacements` maps the page's examples to real values."""

    page: str
    directory: Path
    variables: dict[str, str]
    replacements: dict[str, str] = field(default_factory=dict)

    @classmethod
    def open(cls, page: str, directory: Path, kubeconfig: Path, variables: Mapping[str, str]) -> Guide:
        directory.mkdir()
        environment = Terminal.create(directory, KUBECONFIG=str(kubeconfig), **variables).environment
        del environment["WARRENER_STATE"]
        environment["PATH"] = os.pathsep.join([str(Path(WARRENER).parent), str(TOOLS), os.environ["PATH"]])
        return cls((ROOT / "docs" / page).read_text(), directory, environment)

    def get_section(self, heading: str) -> str:
        """Return the text from a heading to the next one."""
        return str(re.findall(rf"(?s)# {heading}\n(.*?)(?:\n##+ |\Z)", self.page)[0])

    def list_files(self, heading: str) -> list[str]:
        """Return the fenced blocks of a section."""
        return [self.fill_in(text) for text in re.findall(r"(?s)```\w+\n(.*?)```", self.get_section(heading))]

    def list_commands(self, heading: str) -> list[str]:
        """Return the indented commands of a section, except those that need the internet."""
        text = re.sub(r"(?s)```.*?```", "", self.get_section(heading)).replace("\\\n", "")
        return [line for line in re.findall(r"(?m)^    (\S.*)", text) if not line.startswith(("docker ", "pip "))]

    def fill_in(self, text: str) -> str:
        for example, value in self.replacements.items():
            text = text.replace(example, value)
        return text

    def write(self, name: str, text: str) -> None:
        (self.directory / name).write_text(text)

    def run(self, command: str) -> str:
        """Run a command that must succeed, and return its output."""
        with self.start(command) as process:
            output = process.communicate()[0]
        print(f"$ {command}\n{output}")  # noqa: T201 - pytest shows this if the test has failed.
        assert process.returncode == 0, output
        return str(output)

    def follow(self, heading: str) -> str:
        return "".join(map(self.run, self.list_commands(heading)))

    @contextmanager
    def start(self, command: str) -> Iterator[subprocess.Popen[str]]:
        with subprocess.Popen(
            ["bash", "-euo", "pipefail", "-c", self.fill_in(command)], cwd=self.directory, env=self.variables,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, process_group=0,
        ) as process:  # fmt: skip
            try:
                yield process
            finally:
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)


@pytest.fixture(scope="module")
def cluster(kubernetes: KubernetesCluster) -> KubernetesCluster:
    kubernetes.ctr("images", "tag", "--force", import_warrener_image(kubernetes, with_services=True), IMAGE)
    return kubernetes


def test_kubernetes_guide(cluster: KubernetesCluster, bucket: Bucket, tmp_path: Path) -> None:
    page = "how-to/kubernetes.md"
    role = re.findall(r"(?s)\n(    apiVersion: rbac.*?)\n\n", (ROOT / "docs" / page).read_text())[0]
    with (
        cluster.create_namespace(yaml.safe_load(dedent(role))["rules"]) as namespace,
        cluster.forward_to_host(bucket.server.port) as endpoint,
    ):
        guide = Guide.open(page, tmp_path / "project", namespace.kubeconfig, bucket.server.env)
        guide.replacements = {
            "s3://my-bucket": bucket.url,
            "pytorch/pytorch:2.5.1-cuda12.4-cudnn9-runtime": IMAGE,
            '# storage_endpoint = "http://minio.storage:9000"': f'storage_endpoint = "http://{endpoint}"',
            "KEY_ID=...": f"KEY_ID={ACCESS_KEY}",
            "ACCESS_KEY=...": f"ACCESS_KEY={SECRET_KEY}",
        }
        [profile] = guide.list_files("Run a workflow on Kubernetes")
        guide.write("warrener.toml", f'{profile}resources.requests.cpu = "30m"\n')  # All tests share one node.
        guide.write("variants.yaml", PIPELINE)
        guide.write("reads.txt", "ACGT")
        try:
            guide.follow("Run a workflow on Kubernetes")
            assert (guide.directory / "results/calls.txt").read_text().startswith("ACGT on wr-")
            _follow_a_job(guide)
        finally:
            guide.run("warrener down")


def _follow_a_job(guide: Guide) -> None:
    why, logs, pods = guide.list_commands("Follow a job")
    [training] = guide.list_files("Request resources and choose nodes")
    guide.write("train.yaml", training)
    guide.replacements["RUN"] = guide.run("warrener run train.yaml --profile cloud -d 2>/dev/null").strip()
    wait_until_sync(lambda: guide.run(why), lambda text: "0/1 nodes are available" in text, timeout_s=180)
    assert "Pending" in guide.run(pods)
    guide.run("warrener cancel RUN")

    guide.write("train.yaml", "workflow: train\ntasks: {train: {shell: echo epoch 1}}")
    guide.replacements["RUN"] = guide.run("warrener run train.yaml --profile cloud -d 2>/dev/null").strip()
    assert "epoch 1" in guide.run(logs)


@pytest.fixture
def release(cluster: KubernetesCluster, tmp_path: Path) -> Iterator[Release]:
    """Provide the page's release before it exists, and two volumes of the page's storage class."""
    namespace = Namespace(cluster, "warrener", cluster.kubeconfig)
    for name in ("guide-1", "guide-2"):
        (tmp_path / name).mkdir()
        os.chown(tmp_path / name, 10001, 10001)
        volume = {
            "storageClassName": "nfs",
            "accessModes": ["ReadWriteMany"],
            "capacity": {"storage": "100Gi"},
            "hostPath": {"path": str(tmp_path / name)},
        }
        namespace.apply({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": volume})
    with ExitStack() as stack:
        yield Release(namespace, stack)
        logs = namespace.kubectl("logs", "--selector=warrener/service", "--prefix", "--tail=30", "--ignore-errors")
        print(namespace.kubectl("get", "pods"), logs)  # noqa: T201 - pytest shows this if the test has failed.
    cluster.kubectl("delete", "--ignore-not-found", "namespace/warrener", "namespace/warrener-jobs")
    cluster.kubectl("delete", "pv/guide-1", "pv/guide-2")


@pytest.mark.usefixtures("postgresql")  # Pods reach only the private server, and not one that the user has given.
def test_helm_guide(
    release: Release, rabbitmq4: RabbitMQNode, postgresql_url: str, bucket: Bucket, tmp_path: Path
) -> None:
    guide = Guide.open("operating/helm.md", tmp_path / "admin", release.namespace.cluster.kubeconfig, {})
    guide.replacements = {
        "amqps://mq.example.org/warrener": re.sub(r"//.*@", "//", release.forward_url(rabbitmq4.url + "warrener")),
        re.findall(r"postgresql://[^']+", guide.page)[0]: release.forward_url(postgresql_url),
        "s3://example-bucket": bucket.url,
        "deploy/helm/warrener": str(CHART),
        "-f values.yaml": "-f values.yaml -f small.yaml --timeout 15m",
        "-o rabbitmq": "-o root",
        "/var/lib/rabbitmq": str(rabbitmq4.directory),
    }
    # The node is small, and the servers have no TLS.
    small = {"replicas": 1, "resources": {"requests": {"cpu": "50m", "memory": "128Mi"}}}
    overrides = {
        "common": {"settings": {"shards": 4, "trust_network": True}},
        "scheduler": small,
        "gateway": small,
        "workers": {"default": small},
    }
    guide.write("small.yaml", json.dumps(overrides))
    values, installation = guide.list_files("Installing")
    guide.write("values.yaml", values)
    guide.write("installation.yaml", installation)
    guide.write("variants.yaml", PIPELINE)
    guide.write("reads.txt", "ACGT")
    guide.run("openssl req -x509 -noenc -newkey rsa:2048 -subj /CN=example.org -keyout key.pem -out certificate.pem")

    *preparations, upgrade = guide.list_commands("Installing")
    for command in preparations:
        if command.startswith("rabbitmqctl "):
            rabbitmq4.ctl(*shlex.split(command.replace("/var/lib/rabbitmq", str(rabbitmq4.directory)))[1:])
        else:
            guide.run(command)
    notes = guide.run(upgrade)

    # There is no Ingress controller.
    address = release.connect(tmp_path).environment["WARRENER_GATEWAY"]
    guide.replacements["GATEWAY=https://warrener.example.org"] = f"GATEWAY={address}"
    connect = _follow_notes(guide, notes, release.stack)
    assert (guide.directory / "results/calls.txt").read_text() == "ACGT on warrener-worker-default-0\n"
    [check] = guide.list_commands("Configuring")
    assert set(re.findall(r"(\w+) \(dry run\)", guide.run(f"{connect}\n{check}"))) == {"unchanged"}

    # The second set of values adds a bucket and the Kubernetes target. The retention leaves the installation file.
    variables = bucket.server.env | {"AWS_ENDPOINT_URL": release.forward_url(bucket.server.url)}
    guide.write("s3.env", "".join(f"{name}={value}\n" for name, value in variables.items()))
    guide.follow("Workers and files")
    guide.write("values.yaml", values + guide.list_files("Workers and files")[0])
    overrides["workers"] = {"default": small, "large": {"replicas": 0}}
    overrides["kubernetes"] = {"config": {"resources": small["resources"]}}
    overrides["ingress"] = {"enabled": False}
    guide.write("small.yaml", json.dumps(overrides))
    guide.write("installation.yaml", installation.replace("run_retention: 90d, ", ""))
    guide.write("reads.txt", "TTAG")
    connect = _follow_notes(guide, guide.run(f"{upgrade} --set confirm=true"), release.stack)
    assert (guide.directory / "results/calls.txt").read_text().startswith("TTAG on wr-")
    settings = json.loads(guide.run(f"{connect}\nwarrener admin get settings --json"))
    assert [setting["name"] for setting in settings] == ["dead_letter_retention"]

    guide.follow("Keys and other secrets")
    assert (
        release.get_object("secret/own-keys")["data"].keys()
        == release.get_object("secret/warrener-keys")["data"].keys()
    )
    guide.follow("Upgrading and uninstalling")
    wait_until_sync(lambda: not release.namespace.list_objects("all,pvc"), timeout_s=300)


def _follow_notes(guide: Guide, notes: str, stack: ExitStack) -> str:
    """Run the commands that Helm has printed, and return those that select the gateway."""
    port = find_free_port()
    commands = re.findall(r"(?m)^  (\S.*)", notes.partition("To connect")[2])
    connect = ""
    for text in commands:
        command = text.replace("8080", str(port)).replace("FILE", "variants.yaml")
        if command.endswith("&"):
            output = stack.enter_context(guide.start(f"{command} wait")).stdout
            assert output is not None
            assert output.readline().startswith("Forwarding")
        elif command.startswith("export "):
            connect += f"{command}\n"
        else:
            guide.run(connect + command)
    return connect
