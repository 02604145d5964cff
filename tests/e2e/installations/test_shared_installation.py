"""Follows docs/how-to/shared-installation.md on hosts with systemd, PostgreSQL, RabbitMQ, Serf, nginx and SMTP."""

from __future__ import annotations

import json
import re
import shutil
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml

from tests.support.mail_server import CertificateAuthority
from tests.support.servers.systemd_hosts import SystemdHost, boot_host
from tests.support.waiting import wait_until_sync

pytestmark = [
    pytest.mark.slow, pytest.mark.root, pytest.mark.nginx, pytest.mark.postgresql, pytest.mark.rabbitmq,
    pytest.mark.serf, pytest.mark.sandbox, pytest.mark.timeout(1800),
    pytest.mark.skipif(not shutil.which("systemctl"), reason="These tests need systemd."),
]  # fmt: skip

DOCS = Path(__file__).parents[3] / "docs"
APPLY = "warrener admin apply installation.yaml"
PIDS = "systemctl show --value --property=MainPID warrener-{agent,scheduler,gateway,gossip} rabbitmq-server"
MAIL_SERVER = """
import ssl, threading
from aiosmtpd import controller, handlers
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("/srv/mail.pem")
controller.Controller(
    handlers.Mailbox("/srv/mail"), "10.97.0.1", 587, tls_context=tls, auth_required=True, ready_timeout=60,
    auth_callback=lambda _, user, password: (user, password) == (b"warrener", b"correct horse"),
).start()
threading.Event().wait()
"""


def read_block(heading: str, language: str, page: str = "how-to/shared-installation.md") -> str:
    return str(re.findall(rf"(?s)# {heading}\n.*?```{language}\n(.*?)```", (DOCS / page).read_text())[0])


class Department:
    """Bob's laptop, which is also the mail server, the server and a worker host."""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        self._stack, self._authority = stack, CertificateAuthority(directory)
        self.laptop = self._prepare(stack.enter_context(boot_host("laptop", "10.97.0.1")))
        self.node = self._prepare(stack.enter_context(boot_host("node1", "10.97.0.3", "serf", router=self.laptop)))
        self.boot_server()
        pem = self._authority.issue_certificate("warrener.example.org", "mail.example.org").read_text()
        self.server.run("umask 077; tee /etc/ssl/warrener.pem | openssl pkey >/etc/ssl/private/warrener.key", pem)
        self.server.run("umask 077; echo correct horse >/etc/mail-password")
        self.laptop.run("cat >/srv/mail.pem", pem)
        self.laptop.run(f"cat >/srv/mail.py; systemd-run {sys.executable} /srv/mail.py", MAIL_SERVER)

    def boot_server(self) -> None:
        booting = boot_host("big", "10.97.0.2", "postgresql", "rabbitmq-server", "nginx", "serf", router=self.laptop)
        self.server = self._prepare(self._stack.enter_context(booting))

    def _prepare(self, host: SystemdHost) -> SystemdHost:
        host.run("cat >>/etc/ssl/certs/ca-certificates.crt", self._authority.file.read_text())
        host.run("cat >>/etc/hosts", "10.97.0.1 mail.example.org\n10.97.0.2 warrener.example.org\n")
        host.run("systemctl set-environment WARRENER_LOAD_THROTTLE=false")
        return host

    def follow(self, heading: str) -> str:
        """Run the commands of a section on the server. Those behind `ssh` run directly on the worker host."""
        output = ""
        for line in read_block(heading, "sh").splitlines():
            if remote := re.fullmatch(r"ssh root@node1 (.*) < (.*)", line):
                output += self.node.run(remote[1], self.server.get_path(remote[2]).read_text())
            else:
                output += self.server.run(line)
        return output

    def edit_and_follow(self, heading: str) -> None:
        self.server.run("cat >>installation.yaml", read_block(heading, "yaml"))
        self.follow(heading)

    def run_as_bob(self, script: str, stdin: str = "") -> str:
        return self.laptop.run(f"export WARRENER_GATEWAY=https://warrener.example.org\n{script}", stdin)

    def run_job(self, site: str, script: str, command: str = "run") -> str:
        workflow = {"workflow": "job", "tasks": {"job": {"shell": script, "site": site}}}
        return self.run_as_bob(f"cat >job.yaml; warrener {command} job.yaml", json.dumps(workflow))

    def wait_for_mail(self, pattern: str) -> None:
        mailbox = self.laptop.get_path("/srv/mail/new")
        wait_until_sync(
            lambda: "".join(map(Path.read_text, mailbox.iterdir())), re.compile(pattern).search, timeout_s=400
        )


@pytest.fixture
def department(tmp_path: Path) -> Iterator[Department]:
    with ExitStack() as stack:
        yield (found := Department(stack, tmp_path))
        found.server.run("journalctl --lines=100")  # pytest shows this after a failure.


def test_guide_from_empty_hosts_to_recovery(department: Department) -> None:
    _check_mistakes_change_nothing(department.server)
    _check_first_result(department)
    _check_changes_keep_jobs_running(department)
    _check_removed_project_keeps_its_files(department.server)
    _check_deleted_fields_leave_no_trace(department.server)
    _check_recovery(department)
    wait_until_sync(lambda: "2 of 2 members alive" in department.server.run("warrener admin doctor"), timeout_s=120)
    department.node.power_off()
    department.wait_for_mail(r"host failed: node1|on node1\S* has sent no heartbeat")


def _check_mistakes_change_nothing(server: SystemdHost) -> None:
    file = read_block("Apply the installation file", "yaml")
    for right, wrong, line in (("warrener.key", "other.key", 3), ("90d", "soon", 9), ("maintainer", "boss", 14)):
        assert f"stdin:{line}: " in server.run("warrener admin apply -", file.replace(right, wrong), exit_code=2)
    assert "not for wf." in server.run("warrener admin apply -", file.replace("//warrener.", "//wf."), exit_code=2)
    for secret, line in (("/etc/ssl/private/warrener.key", 3), ("/etc/mail-password", 6)):
        output = server.run(f"chmod 644 {secret}; warrener admin apply -", file, exit_code=2)
        assert re.search(rf"stdin:{line}: .* jobs can read {secret}; run: ", output)
        server.run(output.partition("; run: ")[2])
    assert "unit/warrener-pool-genomics created" in server.run("warrener admin apply - --dry-run", file)
    server.run("test ! -e /etc/warrener && ! id warrener")


def _check_first_result(department: Department) -> None:
    server, laptop = department.server, department.laptop
    department.edit_and_follow("Apply the installation file")
    laptop.run("mkdir texts; echo one two >texts/a.txt; echo three >texts/b.txt")
    laptop.run("cat >words.yaml", read_block("A pipeline of files", "yaml", "../README.md"))
    laptop.run("cat >token.txt", server.run("cat token.txt"))
    laptop.run(read_block("Run a workflow as a user", "sh"))
    assert laptop.run("cat results/total.txt") == "3\n"
    department.run_as_bob(
        "cat >nightly.py; warrener run nightly.py -p day=2026-11-01; warrener deploy nightly.py",
        read_block("In Python", "python", "reference/schedules.md"),
    )
    department.follow("Check the installation")
    department.wait_for_mail("To: ops@example.org")
    assert server.run(APPLY) == "There are no changes.\n"
    assert server.run("systemd-analyze verify /etc/systemd/system/warrener-*") == ""
    assert "token is missing" in server.run("WARRENER_GATEWAY=http://localhost:880 warrener auth whoami", exit_code=2)
    assert "refused" in laptop.run(": </dev/tcp/warrener.example.org/672", exit_code=1)
    assert server.run("ss -Htn '( dport = 5432 or dport = 5672 )'") == ""  # A job could listen on these ports.
    assert server.run("cd /; runuser -u nobody -- find /etc/warrener -type f -readable 2>/dev/null || true") == ""
    credentials = "/etc/warrener/units/warrener-pool-genomics/broker_file /var/lib/warrener/agent/url"
    server.run(f"runuser -u warrener-genomics -G warrener -- wc {credentials}")
    department.run_job("genomics-server", f'test -z "$(cat {credentials})"')
    limits = server.run("systemctl show --property=Slice,MemoryMax,TasksMax,CPUWeight warrener-pool-genomics").split()
    assert {"Slice=warrener_pools.slice", "TasksMax=16896", "CPUWeight=100"} < {*limits} - {"MemoryMax=infinity"}
    assert "infinity" not in server.run("systemctl show --property=MemoryMax,TasksMax warrener_pools.slice")
    department.run_job("genomics-server", 'test "$(ulimit -u) $(nice)" = "5120 19"')
    findings = server.run("warrener admin doctor --json")
    assert "warrener-pool-genomics runs with a sandbox" in findings
    assert "warrener-pool-genomics: /var/lib/warrener/pools/genomics/site: " in findings
    assert "services/site" not in findings
    site = "/var/lib/warrener/pools/genomics/site"
    assert f"cannot write to {site}" in server.run(f"chmod u-w {site}; warrener admin doctor --json", exit_code=1)
    server.run(f"chmod u+w {site}")
    assert "jobs can read" in server.run(f"chgrp warrener /etc/mail-password; chmod g+r $_; {APPLY}", exit_code=2)
    server.run("chmod 600 /etc/mail-password; test ! -e /etc/warrener/units/rabbitmq-server/definitions.json")


def _check_changes_keep_jobs_running(department: Department) -> None:
    server = department.server
    department.run_job("genomics-server", "sleep 3600 || true", "submit")
    find_job = "pgrep -u warrener-genomics -x sleep"
    job, services = wait_until_sync(lambda: server.run(find_job), ignore=AssertionError), server.run(PIDS)
    department.edit_and_follow("Add a project")
    department.edit_and_follow("Add a worker host")
    assert "warrener-pool-genomics runs with a sandbox" in department.node.run("warrener admin doctor")
    department.follow("Change a pool's password")
    assert (server.run(find_job), server.run(PIDS)) == (job, services)
    server.run(f"kill {job}")
    department.run_as_bob("warrener status last --watch")
    assert server.run("rabbitmqctl list_users --silent | cut -f1 | sort").split() == [
        "pool.genomics.2", "pool.ocean.1", "warrener-gateway", "warrener-gossip", "warrener-scheduler",
    ]  # fmt: skip
    department.run_job("genomics-node1", 'test "$(whoami)@$(hostname)" = warrener-genomics@node1')
    department.run_as_bob(
        f"WARRENER_TOKEN={server.run('warrener auth tokens create t --user carol').split()[0]} warrener run words.yaml"
    )


def _check_removed_project_keeps_its_files(server: SystemdHost) -> None:
    assert "--yes" in server.run(f"sed -i '/ocean:/,+1d' installation.yaml; {APPLY}", exit_code=2)
    server.run(f"systemctl is-active warrener-pool-ocean; {APPLY} --yes")
    server.run("ls /var/lib/warrener/pools/ocean/site/store/ocean/*; ! pgrep -u warrener-ocean")


def _check_deleted_fields_leave_no_trace(server: SystemdHost) -> None:
    list_files = "find /etc/warrener /etc/systemd/system -type f -exec sha256sum {} + | sort; warrener admin get limits"
    before = server.run(list_files)
    file = yaml.safe_load(server.run("cat installation.yaml"))
    file["server"]["settings"] = {"webhook_secret": "/etc/mail-password"}
    file["pools"]["genomics"]["settings"]["labels"] = ["ssd"]
    file["limits"] = {"gpu": 1}
    server.run("warrener admin apply -", json.dumps(file))
    assert "limit/gpu deleted" in server.run(f"{APPLY} --yes")
    assert server.run(list_files) == before


def _check_recovery(department: Department) -> None:
    file = yaml.safe_load(department.server.run("cat installation.yaml"))
    file["projects"]["archive"] = {}
    file["pools"]["archive"] = {"projects": ["archive"], "settings": {"stage_roots": ["/srv/archive"]}}
    department.server.run("mkdir /srv/archive; warrener admin apply -", json.dumps(file))
    list_runs = "warrener runs --json"
    runs, worker = department.run_as_bob(list_runs), department.node.run("pgrep -ou warrener-genomics")
    department.server.run("touch /var/backups/warrener; systemctl start warrener-backup", exit_code=1)
    department.wait_for_mail("backup failed")
    department.server.run("rm /var/backups/warrener")
    department.server.run("mkdir -p /var/backups/warrener/2020-01-0{1..8}T000000Z; systemctl start warrener-backup")
    backups = sorted(department.server.get_path("/var/backups/warrener").iterdir())
    assert (len(backups), backups[0].name) == (7, "2020-01-03T000000Z")
    copy = shutil.copytree(backups[-1], department.laptop.get_path("/srv/backup"))
    department.server.power_off()
    department.boot_server()
    shutil.copytree(copy, department.server.get_path("/srv/backup"))

    output = department.follow("Recover from the loss of the server")

    department.run_as_bob("warrener auth login --with-token", department.server.run("cat token.txt"))
    assert department.run_as_bob(list_runs) == runs
    assert "30 2 * * *" in department.run_as_bob("warrener workflows schedules")
    department.run_as_bob(f"warrener runs download {json.loads(runs)['runs'][-1]['id']} total.txt")
    assert department.laptop.run("cat total.txt") == "3\n"
    department.run_job("genomics-node1", 'test "$(hostname)" = node1')
    assert department.node.run("pgrep -ou warrener-genomics") == worker
    # The new server lacks the data directory of one pool.
    assert "warning: warrener-pool-archive has not started" in output
    assert "/srv/archive, which is not a directory" in department.server.run(
        "warrener admin doctor --json", exit_code=1
    )
    changes = department.server.run("mkdir -m 777 /srv/archive; warrener admin apply /etc/warrener/applied.yaml")
    assert re.findall(r"(?m)^(\S+) (?:created|changed|deleted)", changes) == ["unit/warrener-pool-archive"]
