"""Jobs in containers and with modules, on real engines and module systems. The CLI runs as an ordinary account."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import httpx
import pytest
import yaml

from tests.support.account import get_ordinary_account
from tests.support.gateway import wait_for_gateway
from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.servers.containers import (
    ENGINES,
    TOOLS,
    DockerDaemon,
    Registry,
    build_layer,
    find_processes,
    prepare_home,
    stop_podman,
)
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.process import find_free_port
from tests.support.servers.sshd import SshServer
from tests.support.terminal import type_into
from tests.support.users import create_user
from tests.support.waiting import wait_until
from warrener.broker.permissions import get_pool_permissions
from warrener.client.async_client import AsyncClient
from warrener.core.errors import FailureCause
from warrener.targets.base import JobHandle
from warrener_services.control_plane.db.store import open_store

LARGE_BYTES = 1024 * 1024
pytestmark = pytest.mark.containers


@pytest.fixture(scope="module")
def registry() -> Iterator[Registry]:
    server = Registry(get_ordinary_account().make_directory())
    server.start()
    yield server
    server.stop()


@pytest.fixture(scope="module")
def docker() -> Iterator[DockerDaemon]:
    account = get_ordinary_account()
    daemon = DockerDaemon(account.make_directory(), account.name)
    try:
        daemon.start()
        yield daemon
    finally:
        daemon.stop()


@pytest.fixture(scope="module")
def busybox(registry: Registry) -> str:
    return registry.push("busybox:1", build_layer())


@pytest.fixture(scope="module")
def debian(registry: Registry) -> str:
    return registry.push("debian:1", build_layer(["bash", "python3", "bwa", "samtools", "bcftools"]))


@dataclass
class User:
    """The home directory and the variables of a user who has one engine."""

    home: Path
    env: dict[str, str]

    def run(self, *argv: object, code: int = 0) -> str:
        done = subprocess.run(
            get_ordinary_account().wrap_command(*argv), cwd=self.home, env=self.env, text=True, check=False,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )  # fmt: skip
        assert done.returncode == code, done.stdout
        return " ".join(done.stdout.split())

    def warrener(self, *args: str, code: int = 0) -> str:
        return self.run(get_ordinary_account().python, "-m", "warrener_services.cli", *args, code=code)

    def run_workflow(self, *args: str, code: int = 0, **fields: object) -> str:
        (self.home / "flow.yaml").write_text(json.dumps({"workflow": "flow", **fields}))
        return self.warrener("run", "flow.yaml", *args, code=code)


@pytest.fixture
def make_user(docker: DockerDaemon) -> Iterator[Callable[[str], User]]:
    home = get_ordinary_account().make_directory()
    settings = {"WARRENER_LOAD_THROTTLE": "false", "LANG": "C.UTF-8", "HOST_ONLY": "1"}
    yield lambda engine: User(home, prepare_home(home, engine) | settings | (docker.env if engine == "docker" else {}))
    stop_podman(home)


# ── Workflows ──


@pytest.mark.parametrize("engine", ENGINES)
def test_container_lasts_as_long_as_a_process_substitution(engine, make_user, registry):
    user, defaults = make_user(engine), {"container": f"docker://{registry.push('bash:1', build_layer(['bash']))}"}
    task = {"shell": "exec > >(sleep 1; sort -r > out); sleep 300 & seq 3", "outputs": ["out"]}
    user.run_workflow(defaults=defaults, publish=["out"], tasks={"sort": task})
    assert (user.home / "results/out").read_text() == "3\n2\n1\n"
    tasks = {
        "endless": {"shell": "echo > >(sleep 300)", "timeout": "5s"},
        "writer": {"shell": "sleep 300 > out &", "outputs": ["out"]},
    }
    for name, error in (("endless", "longer than its timeout"), ("writer", "had the output out open for writing")):
        assert error in user.run_workflow(defaults=defaults, tasks={name: tasks[name]}, code=1)


@pytest.mark.parametrize("engine", ENGINES)
def test_job_sees_only_its_files_and_reruns_when_its_tag_moves(engine, make_user, registry):
    user, elsewhere = make_user(engine), get_ordinary_account().make_directory()
    for name in ("declared", "relative", "private"):
        (elsewhere / name).write_text(f"{name}\n")
    (elsewhere / "large").write_bytes(bytes(LARGE_BYTES))
    (user.home / "large").symlink_to(elsewhere / "large")
    inputs = [f"{elsewhere}/declared", f"../{elsewhere.name}/relative", "large"]
    script = f"""{{
        cat /version {inputs[0]} {inputs[1]}; wc -c <large; id -u; echo $FROM_IMAGE ${{HOST_ONLY-unset}}
        grep -E 'CapEff|NoNewPrivs' /proc/self/status | cut -f2
        cat {elsewhere}/private || echo hidden
        [ -w {inputs[0]} ] && touch {inputs[0]} || echo read-only
    }} >seen; cat /proc/sys/kernel/random/uuid >>seen"""
    task = {"shell": script, "inputs": inputs, "outputs": ["seen"], "cache": True}

    def run(version: str) -> list[str]:
        image = registry.push(f"moving:{engine}", build_layer(texts={"/version": f"{version}\n"}))
        user.run_workflow(defaults={"container": f"docker://{image}"}, publish=["seen"], tasks={"look": task})
        return (user.home / "results/seen").read_text().split()

    first, uid = run("one"), get_ordinary_account().uid
    expected = f"one declared relative {LARGE_BYTES} {uid} yes unset {'0' * 16} 1 hidden read-only"
    assert first[:-1] == expected.split()
    downloads = registry.count_layer_downloads()
    assert run("one") == first
    assert 0 < downloads == registry.count_layer_downloads()
    assert run("two")[0] == "two"
    assert not list((user.home / "tmp").glob("warrener-container-*"))


@pytest.mark.parametrize("engine", ENGINES[:2])
def test_cleanup_removes_only_unused_images_that_warrener_pulled(engine, make_user, registry):
    user = make_user(engine)
    other = User(get_ordinary_account().make_directory(), user.env)  # Another project, with the same image store.

    def push(name: str, version: int = 1) -> str:
        return registry.push(f"clean-{name}:1", build_layer(texts={"/version": f"{name} {version}"}))

    def resolve(name: str) -> str:
        url, accept = (
            f"http://{registry.address}/v2/clean-{name}/manifests/1",
            "application/vnd.oci.image.manifest.v1+json",
        )
        digest = httpx.head(url, headers={"accept": accept}, trust_env=False).headers["docker-content-digest"]
        return f"{registry.address}/clean-{name}@{digest}"

    def use(project: User, *names: str) -> None:
        project.run_workflow(tasks={f"t{n}": {"environment": {"container": name}} for n, name in enumerate(names)})

    def clean(project: User) -> set[str]:
        project.run_workflow(tasks={"t": {"shell": "true"}})  # The latest run keeps its images.
        project.warrener("clean", "--yes")
        return {*re.findall(r"clean-(\w+)", user.run(engine, "images", "--format={{.Repository}}"))}

    before = {*user.run(engine, "images", "--quiet").split()}
    images = {name: push(name) for name in ("own", "untagged", "renamed", "moved", "digest", "shared", "busy")}
    for name in (images["own"], resolve("untagged")):
        user.run(engine, "pull", *["--tls-verify=false"] * (engine == "podman"), name)
    use(user, *(images | {"digest": resolve("digest")}).values())
    use(other, images["shared"], push("moved", 2))
    user.run(engine, "tag", images["renamed"], "clean-mine")
    user.run(engine, "create", "--name=busy", images["busy"])
    assert clean(user) == {"own", "untagged", "mine", "shared", "moved", "busy"}
    user.run(engine, "image", "inspect", images["shared"], images["moved"], images["busy"])
    user.run(engine, "rm", "busy")
    clean(other)
    assert clean(user) == {"own", "untagged", "mine"}
    assert len({*re.findall(r"\b[0-9a-f]{12}\b", user.run(engine, "images", "--quiet"))} - before) == 3


def test_rerun_keeps_the_image_of_the_results_that_it_reuses(make_user, registry):
    user = make_user("docker")
    image = registry.push("moved:1", build_layer(texts={"/old": ""}))
    tasks = {"a": {"shell": "true"}, "b": {"needs": ["a"], "shell": "cat /old && exit {{ params.code }}"}}
    user.run_workflow(defaults={"container": image}, params={"code": 3}, tasks=tasks, code=1)
    registry.push("moved:1", build_layer(texts={"/new": ""}))
    user.warrener("rerun", "last", "-p", "code=0", "--watch")


@pytest.mark.parametrize("engine", ENGINES)
def test_missing_image_quotes_the_engine(engine, make_user, registry):
    output = make_user(engine).run_workflow(
        tasks={"a": {"shell": "true", "container": f"{registry.address}/none:1"}}, code=1
    )
    assert "manifest unknown" in output
    assert "Check the image's name and tag" in output


def test_stopped_daemon_quotes_docker(make_user, busybox):
    if any(shutil.which(engine, path="/usr/bin") for engine in ENGINES[1:]):
        pytest.skip("Another engine is installed in /usr/bin, and would be used instead.")
    output = make_user("none").run_workflow(tasks={"a": {"shell": "true", "container": busybox}}, code=1)
    assert "none.sock" in output
    assert "systemctl start docker" in output


FUNCTIONS = """
import os, pathlib, warrener

@warrener.task(container={image!r})
def make():
    return os.environ["FROM_IMAGE"].encode() * 1_000_000

@warrener.task(container={image!r})
def count(data):
    return f"{{len(data)}} bytes, {{pathlib.Path('note').read_text()}}, state: {{os.listdir('.warrener')}}"

@warrener.workflow
def flow():
    return count(make())
"""


@pytest.mark.parametrize("engine", ENGINES)
def test_debug_opens_a_shell_in_the_container(make_user, busybox, engine):
    user, account = make_user(engine), get_ordinary_account()
    (user.home / "note").write_text("noted")
    task = {"container": busybox, "env": {"OWN": "it's"}, "shell": "echo $FROM_IMAGE $OWN $(cat note); exit 3"}
    user.run_workflow(tasks={"t": task}, code=1)
    argv = account.wrap_command(account.python, "-m", "warrener_services.cli", "debug", "last")
    code, screen = type_into(argv, "(debug) ", ["./.command.sh", "exit $?"], cwd=user.home, env=user.env)
    assert (code, "yes it's noted" in screen) == (3, True), screen
    piped = subprocess.run(argv, input=b"cat note", cwd=user.home, env=user.env, capture_output=True, check=True)
    assert piped.stdout == b"noted"


@pytest.mark.samtools
def test_functions_run_in_an_image_with_python(make_user, debian):
    user = make_user("docker")
    (user.home / "note").write_text("a note")
    (user.home / "flow.py").write_text(FUNCTIONS.format(image=debian))
    assert "3000000 bytes, a note, state: ['site']" in user.warrener("run", "flow.py")


@pytest.mark.samtools
def test_script_runs_in_an_image_with_python(make_user, debian):
    user = make_user("docker")
    (user.home / "a.py").write_text("open(snakemake.output[0], 'w').write(snakemake.params.word)")
    task = {"script": "a.py", "container": debian, "params": {"word": "inside"}, "outputs": ["out"]}
    user.run_workflow(tasks={"a": task}, publish=["out"])
    assert (user.home / "results/out").read_text() == "inside"


@pytest.mark.samtools
@pytest.mark.ssh
def test_variant_calling_gives_the_same_calls_on_every_target(make_user, debian, docker, slurm):
    user, account = make_user("apptainer"), get_ordinary_account()
    user.run("cp", "-r", f"{Path(__file__).parents[3]}/examples/variant-calling/.", ".")
    user.run(account.python, "prepare.py")
    workflow = yaml.safe_load((user.home / "variants.yaml").read_text()) | {"defaults": {"container": debian}}
    workflow["tasks"]["plot"]["container"] = False  # The image has no Python.
    user.env |= docker.env | slurm.env | {"PATH": f"{account.python.parent}:{user.env['PATH']}"}
    remote = account.make_directory()
    sshd = SshServer(remote / "sshd", user=account.name, SetEnv=f"HOME={remote} DOCKER_HOST={user.env['DOCKER_HOST']}")
    sshd.start()
    try:
        subprocess.run(["chown", "-R", account.name, sshd.client], check=True)
        user.env["WARRENER_SSH"], calls = str(sshd.client), []
        for target in ("local", f"ssh://127.0.0.1:{sshd.port}{remote}/jobs", "slurm"):
            user.run_workflow("--force", "--target", target, **workflow)
            lines = (user.home / "results/vcf/P1.vcf").read_text().splitlines()
            calls.append([line for line in lines if not line.startswith("#")])
            shutil.rmtree(user.home / "results")
            assert len(list(user.home.rglob("image.sif"))) == (target == "slurm")
    finally:
        sshd.stop()
    assert calls[0] == calls[1] == calls[2] != []
    user.run_workflow(workflow=workflow["workflow"], tasks={"t": {"shell": "true"}})  # The latest run keeps its images.
    assert "cannot be reached" in user.warrener("clean", "--yes", code=1)  # The SSH host is gone; the rest is cleaned.
    assert not list(user.home.rglob("image.sif"))


@pytest.mark.parametrize("system", ["lmod/lmod/lmod", "environment-modules"])
def test_modules_load_without_init_lines_and_are_in_the_cache_key(system, make_user, busybox):
    user = make_user("none")
    modules = user.home / "modules"
    (modules / "tool").mkdir(parents=True)
    (modules / "apptainer").write_text(f"#%Module\nprepend-path PATH {TOOLS}/apptainer/bin\n")
    (user.home / ".bash_profile").write_text(f". {TOOLS}/{system}/init/bash; module use {modules}; cd /\n")
    tasks = {
        "a": {"shell": "echo $TOOL >a", "outputs": ["a"], "cache": True},
        "b": {"shell": "echo $FROM_IMAGE >b", "outputs": ["b"], "container": busybox, "modules": ["apptainer"]},
    }
    for version in ("1.0", "2.0"):
        (modules / "tool" / version).write_text(f"#%Module\nsetenv TOOL {version}\n")
        user.run_workflow(defaults={"modules": ["tool"]}, publish=["a", "b"], tasks=tasks)
        assert user.run("cat", "results/a", "results/b") == f"{version} yes"
    output = user.run_workflow(tasks={"a": {"shell": "true", "modules": ["tool/3"]}}, code=1)
    assert ("module(s) are unknown" if "lmod" in system else "Unable to locate a modulefile") in output
    assert "module avail" in output


# ── Pools that require containers ──


@pytest.fixture
def tenant(engine, make_user) -> Iterator[User]:
    """A user of a server whose pool requires containers, although its engine is configured to share the host."""
    admin, account = make_user(engine), get_ordinary_account()
    data, home = admin.home / "data", admin.home
    admin.run("mkdir", "-p", data / "default", data / "other", ".docker")
    (data / "other/secret").write_text("CANARY")
    (home / ".docker/config.json").write_text('{"proxies": {"default": {"ftpProxy": "http://u:CANARY@proxy"}}}')
    config = Path(admin.env["CONTAINERS_CONF"])
    config.write_text(config.read_text().replace('netns = "none"', 'netns = "host"\npidns = "host"\nenv_host = true'))
    admin.env["WARRENER_STATE"] = f"{home}/state"
    env = admin.env | dict.fromkeys(("SLURM_JWT", "APPTAINERENV_KEY", "ftp_proxy"), "CANARY")
    env |= {"WARRENER_STAGE_ROOTS": f"{data}/{{project}}", "WARRENER_TRUST_WORKFLOW_DIRECTORIES": "false"}
    env |= {"WARRENER_INHERIT_ENV": "true", "APPTAINER_BIND": str(data / "other")}
    command = account.wrap_command(account.python, "-m", "warrener_services.cli", "up")
    with subprocess.Popen(command, cwd=home, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as up:
        try:
            assert any(b"http://" in line for line in up.stdout)
            admin.warrener("admin", "set", "pool/default", "projects=all", "require_containers=true")
            yield User(data / "default", admin.env)
        finally:
            up.terminate()
            up.communicate()


def submit(user: User, *args: str, code: int = 0, **fields: object) -> str:
    (user.home / "flow.yaml").write_text(json.dumps({"workflow": "flow", **fields}))
    return user.warrener("submit", "flow.yaml", "--watch", *args, code=code)


@pytest.mark.parametrize("engine", ENGINES)
def test_confined_job_reaches_only_the_files_of_its_project(tenant, busybox, registry):
    own, secret = tenant.home, tenant.home.parent / "other/secret"
    (own / "large").write_bytes(bytes(LARGE_BYTES))
    (own / "large").chmod(0o444)  # Any other job would get a hard link to it.
    os.chown(own / "large", get_ordinary_account().uid, -1)
    (own / "small").write_text("small\n")
    (own / "link").symlink_to(secret)
    probe = f"""{{
        cat {own}/small; wc -c <large; wc -c <made; find large made -links +1
        cat {secret} {own}/l$(echo ink) /proc/*/root{secret} || echo hidden
        touch {own}/new || echo read-only
        wget -qO- http://127.0.0.1:{registry.address.partition(":")[2]}/v2/ || echo offline
        cat /proc/*/cmdline | grep -c 'warrener_servic[e]s' || true
        find {tenant.env["WARRENER_STATE"]} ! -type d ! -path "$PWD/*"
        env | grep 'CANAR[Y]' || true
    }} >seen"""
    tasks = {
        "make": {"shell": f"head -c {LARGE_BYTES} /dev/zero >made", "outputs": ["made"], "temporary": True},
        "probe": {"shell": probe, "inputs": [f"{own}/small", "large", "made"], "outputs": ["seen"], "cache": True},
        "each": {
            "inputs": ["ma*"],
            "workdir": "private",
            "for_each": "sm{rest}",
            "shell": "true",
            "after": {"shell": "test -e /bin/busybox -a ! -e /usr/bin"},
        },
    }
    submit(tenant, defaults={"container": busybox}, publish=["seen"], tasks=tasks)
    expected = f"small {LARGE_BYTES} {LARGE_BYTES} hidden read-only offline 0"
    assert (own / "results/seen").read_text().split() == expected.split()


@pytest.mark.samtools
@pytest.mark.parametrize("engine", ["docker"])
def test_confined_script_gets_its_object(tenant, debian):
    (tenant.home / "a.py").write_text("open(snakemake.output[0], 'w').write(snakemake.rule)")
    submit(tenant, publish=["out"], tasks={"a": {"script": "a.py", "container": debian, "outputs": ["out"]}})
    assert (tenant.home / "results/out").read_text() == "a"


@pytest.mark.parametrize("engine", ["docker"])
def test_worker_does_not_act_on_the_host_for_a_confined_job(tenant, busybox):
    own, other = tenant.home, tenant.home.parent / "other"
    output = submit(tenant, tasks={"a": {"shell": "true"}, "b": {"shell": "true", "pip": ["six"]}}, code=2)
    assert "tasks.a: the worker pools of project default require containers, but it has no image" in output
    assert "tasks.b: the worker pools of project default require containers, but it uses `pip`" in output

    attacks = {
        "absolute": {"shell": "true", "inputs": [f"{other}/secret"]},
        "input": {"shell": "cat dir/secret", "inputs": ["dir/secret"]},
        "output": {"shell": f"ln -s {other}/secret out", "outputs": ["out"]},
        "directory": {"shell": f"ln -s {other} all", "outputs": ["all"]},
        "result": {"shell": f'ln -sf {other}/secret "$WARRENER_OUTPUT"'},
        "rendered": {"shell": "true", "inputs": ["{{ tasks.plant.output }}"]},
        "upload": {"stage": [{"from": "dir/secret", "to": f"file://{own}/stolen"}]},
    }
    plant = f"""ln -s {other} dir; echo '"../default/flow.yaml"' >"$WARRENER_OUTPUT" """
    tasks = {"plant": {"shell": plant}} | {name: {"needs": ["plant"], **task} for name, task in attacks.items()}
    tasks["write"] = {"needs": ["plant"], "shell": "echo >dir/new", "outputs": ["dir/new"], "files": {"dir/inline": ""}}
    output = submit(tenant, defaults={"container": busybox}, tasks=tasks, code=1)
    assert "CANARY" not in output
    assert "its worker pool requires containers, but an input starts with ../" in output
    assert [*other.iterdir()] == [other / "secret"]
    states = {
        task["name"]: task["state"] for task in json.loads(tenant.warrener("tasks", "list", "last", "--json"))["tasks"]
    }
    assert [states[name] for name in ("plant", "write", *attacks)] == ["succeeded"] * 2 + ["failed"] * len(attacks)


@pytest.mark.rabbitmq
async def test_two_projects_share_a_pool_of_a_fleet(make_user, busybox, tmp_path):
    host, account, projects = make_user("podman"), get_ordinary_account(), ("ocean", "genomics")
    gateway, token = f"http://127.0.0.1:{find_free_port()}", os.urandom(16).hex()
    settings = {"WARRENER_LISTEN": gateway, "WARRENER_TOKEN": token, "WARRENER_SHARDS": "4"}

    def log_in(token: str) -> User:
        home = account.make_directory()
        return User(home, prepare_home(home, "none") | {"WARRENER_GATEWAY": gateway, "WARRENER_TOKEN": token})

    with LocalInstallation(tmp_path, database="sqlite", settings=settings) as fleet:
        fleet.start("scheduler", "gateway")
        async with AsyncClient(gateway, token=token) as client, open_store(fleet.store_url) as store:
            await wait_for_gateway(client, healthy=True)
            users = {name: log_in(await create_user(store, f"{name}-user", {name: "submitter"})) for name in projects}
        log_in(token).warrener("admin", "set", "pool/shared", "projects=all", "require_containers=true")
        broker = fleet.rabbitmq.add_user(
            fleet.rabbitmq.url, "pool.shared.1", **get_pool_permissions("shared")._asdict()
        )
        for name in projects:
            set_secret = f"{account.python} -m warrener admin set secret/db --project {name}"
            log_in(token).run("sh", "-c", f"printf {name}-key | {set_secret}")
        host.run("sh", "-c", "umask 77; mkdir keys s; printf worker-key >s/db")
        shutil.copyfile(fleet.state / "keys/dispatch.pub", host.home / "keys/dispatch.pub")
        env = host.env | {"WARRENER_BROKER": broker, "WARRENER_GATEWAY": gateway, "WARRENER_SECRETS": f"{host.home}/s"}
        env |= {"WARRENER_STATE": f"{host.home}/state", "WARRENER_KEYS": f"{host.home}/keys"}
        command = account.wrap_command(account.python, "-m", "warrener", "serve", "worker", "--kinds", "job,stage,env")
        # Both projects send the same code and the same cached task, which must still get their own secrets.
        task = {"shell": "sh look.sh >seen", "inputs": ["look.sh"], "outputs": ["seen"], "env": {"DB": "secret://db"}}
        with subprocess.Popen(command, cwd=host.home, env=env) as worker:
            try:
                for name, user in users.items():
                    (code := user.home / "code").mkdir()
                    (code / "look.sh").write_text(f"echo $DB; cat {host.home}/s/db || echo hidden")
                    user.run_workflow("--dir", "code", tasks={"look": task | {"container": busybox, "cache": True}})
                    user.warrener("runs", "download", "last", "seen")
                    assert user.run("cat", "seen") == f"{name}-key hidden"
            finally:
                worker.terminate()


# ── Single attempts ──


@pytest.fixture(scope="module", params=ENGINES)
def engine_setup(request, docker, busybox, tmp_path_factory) -> tuple[dict[str, str], dict[str, object]]:
    """Pull an image as root, and return the worker's variables and the job's `environment`."""
    engine, home = request.param, tmp_path_factory.mktemp("h")
    env = prepare_home(home, engine) | docker.env
    source = ["image.sif", f"docker://{busybox}"] if engine == "apptainer" else [busybox]
    option = {"docker": "--quiet", "podman": "--tls-verify=false", "apptainer": "--no-https"}[engine]
    subprocess.run([engine, "pull", option, *source], env=env, cwd=home, check=True)
    details = {"engine": engine, "file" if engine == "apptainer" else "image": source[0]}
    return env, {"manager": "container", "path": str(home), "digest": "0", "details": details}


class ContainerWorker(JobExecutorHarness):
    """An executor whose jobs all have one image."""

    def __init__(self, directory: Path, environment) -> None:
        super().__init__(directory)
        self.environment, self.engine = environment, environment["details"]["engine"]

    def make_assignment(self, script="true", **body):
        return super().make_assignment(script, environment=self.environment, **body)

    def list_leftovers(self) -> list[object]:
        command = ["true"] if self.engine == "apptainer" else [self.engine, "ps", "--all", "--quiet"]
        containers = subprocess.run(command, capture_output=True, check=True).stdout.split()
        return [*containers, *Path(os.environ["TMPDIR"]).iterdir()]


@pytest.fixture
def worker(engine_setup, tmp_path, monkeypatch) -> ContainerWorker:
    for name, value in engine_setup[0].items():
        monkeypatch.setenv(name, value)
    (directory := tmp_path / 'a, "b":c').mkdir()
    return ContainerWorker(directory, engine_setup[1])


only_docker = pytest.mark.parametrize("engine_setup", ["docker"], indirect=True)


async def test_variables_and_secrets_reach_the_job_but_not_the_engine(worker):
    canary = os.urandom(8).hex()
    worker.write_secret("key", secret := f"{canary}\n'$(id)\x10\x11\"")
    names = ("DOCKER_HOST", "CONTAINER_HOST", "APPTAINER_BIND", "HOME", "TMPDIR", "BASH_ENV")
    env = dict.fromkeys(names, "/nowhere") | {"LARGE": "x" * 100_000}
    script = (
        'printf %s "$KEY" >key; until [ -e go ]; do sleep 0.1; done; echo "\\"$HOME ${#LARGE}\\"" >"$WARRENER_OUTPUT"'
    )
    assignment = worker.make_assignment(script, env=env, secrets={"KEY": "secret://key"})
    execution = asyncio.create_task(worker.executor.execute(assignment))
    await wait_until(lambda: execution.done() or (worker.job_dir / "key").exists())
    clients = find_processes(f"warrener-{assignment.ref.file_name}")
    assert clients
    for pid in clients:
        text = clients[pid] + Path(f"/proc/{pid}/environ").read_text()
        assert canary not in text
        assert "/nowhere" not in text
    (worker.job_dir / "go").touch()
    assert await execution == "/nowhere 100000"
    holders = [path for path in worker.site.root.rglob("*") if path.is_file() and canary.encode() in path.read_bytes()]
    assert [path.read_text() for path in holders] == [secret]


async def test_steps_keep_their_exit_codes_and_output(worker):
    after = {"argv": ["sh", "-c", "echo $WARRENER_MAIN_EXIT"]}
    failed = await worker.expect_failure(worker.make_assignment("cat; printf oh >&2; exit 125", after=after))
    assert (failed.cause, failed.exit_code) == (FailureCause.EXIT, 125)
    assert worker.output == {"stdout": "125\n", "stderr": "oh"}
    failed = await worker.expect_failure(worker.make_assignment(argv=["--privileged"], attempt=2))
    assert "the image has no command --privileged" in str(failed)


async def test_checkpoint_signal_reaches_the_command(worker):
    script = """trap 'touch "$WARRENER_CHECKPOINT/saved"; exit' INT; while :; do sleep 0.1; done"""
    await worker.executor.execute(worker.make_assignment(script, checkpoint={"signal": "INT", "every": "2s"}))
    assert list(worker.site.runs_dir.rglob("saved"))


@only_docker
async def test_only_an_exceeded_memory_limit_is_reported_as_such(worker):
    for attempt, (script, cause) in enumerate({"tail /dev/zero": "oom", "kill -9 $$": "exit"}.items(), 1):
        assignment = worker.make_assignment(script, attempt=attempt, resources={"memory": "32Mi"})
        assert (await worker.expect_failure(assignment)).cause == cause


async def test_job_in_the_workflows_directory_sees_linked_and_outer_inputs(worker, tmp_path):
    for name in ("project/.warrener/key", "scratch/linked", "outer", "undeclared"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{name} ")
    (tmp_path / "project/data").symlink_to(tmp_path / "scratch")
    script = "cat data/linked ../outer >seen; cat .warrener/key ../un$(echo declared) >>seen || true"
    body = {"directory": f"{tmp_path}/project", "workdir": "project", "inputs": ["data/linked", "../outer"]}
    await worker.executor.execute(worker.make_assignment(script, **body))
    assert (tmp_path / "project/seen").read_text() == "scratch/linked outer "


@pytest.mark.parametrize("fault", ["cancel", "lease", "client", "runner and worker"])
async def test_container_does_not_outlive_its_attempt(worker, fault):
    sleep = f"sleep 9{os.getpid()}"
    assignment = worker.make_assignment(f"(trap '' TERM; setsid {sleep} &); touch started; {sleep}")
    if fault == "lease":
        assignment = worker.make_assignment(f"touch started; {sleep}", lease_s=6)
    execution = asyncio.create_task(worker.expect_failure(assignment))
    await wait_until(lambda: execution.done() or (worker.job_dir / "started").exists())
    runner = int((worker.target.get_attempt_dir(assignment.ref) / "runner").read_text().split()[0])
    if fault == "cancel":
        await worker.target.kill(JobHandle(assignment.ref, ""), "cancelled")
    elif fault == "client":
        os.kill(int(Path(f"/proc/{runner}/task/{runner}/children").read_text().split()[0]), signal.SIGKILL)
    if fault == "runner and worker":
        execution.cancel()
        await asyncio.wait([execution])
        worker.target.close()
        os.kill(runner, signal.SIGKILL)
        await wait_until(lambda: not find_processes(sleep))
    else:
        assert (await execution).cause is (FailureCause.CANCELLED if fault == "cancel" else FailureCause.LOST)
        assert not find_processes(sleep)
    await wait_until(worker.list_leftovers, lambda left: not left)


@only_docker
async def test_killed_daemon_loses_the_attempt_and_the_next_one_waits_for_it(worker, docker):
    sleep = f"sleep 8{os.getpid()}"
    first = asyncio.create_task(worker.expect_failure(worker.make_assignment(f"touch started; {sleep}")))
    await wait_until((worker.job_dir / "started").exists)
    docker.kill()
    try:
        assert (await first).cause is FailureCause.LOST
        assert not find_processes(sleep)
        second = asyncio.create_task(worker.executor.execute(worker.make_assignment(attempt=2)))
        await wait_until(lambda: "waiting for docker" in worker.output["stderr"])
    finally:
        await asyncio.to_thread(docker.start)
    assert await second == {"exit_code": 0}
    await wait_until(worker.list_leftovers, lambda left: not left)


@only_docker
async def test_success_is_kept_although_the_client_never_delivers_it(worker):
    assignment = worker.make_assignment("touch started; until [ -e go ]; do sleep 0.1; done")
    execution = asyncio.create_task(worker.executor.execute(assignment))
    await wait_until((worker.job_dir / "started").exists)
    (client,) = find_processes(f"source={worker.site.attempts_dir}".replace('"', '""'))
    os.kill(client, signal.SIGSTOP)
    (worker.job_dir / "go").touch()
    await wait_until(lambda: any(map(Path.read_text, Path(os.environ["TMPDIR"]).glob("*/*/.warrener-exit"))))
    os.kill(client, signal.SIGKILL)
    assert await execution == {"exit_code": 0}


async def test_removed_image_has_the_cause_that_fetches_it_again(worker):
    gone = {"file": "gone.sif"} if worker.engine == "apptainer" else {"image": "sha256:" + "0" * 64}
    worker.environment = worker.environment | {"details": {"engine": worker.engine, **gone}}
    failed = await worker.expect_failure(worker.make_assignment())
    assert failed.cause is FailureCause.ENV, failed


@only_docker
async def test_link_to_a_file_of_the_host_is_neither_collected_nor_logged(worker):
    worker.write_secret("key", "CANARY")
    link = f"ln -s '{worker.secrets}' dir"
    failed = await worker.expect_failure(worker.make_assignment(link, outputs=["dir"]))
    assert "is not among the job's files" in str(failed)
    await worker.expect_failure(worker.make_assignment(f"{link}; false && true 2>dir/key", attempt=2))
    assert "CANARY" not in str(worker.output)
