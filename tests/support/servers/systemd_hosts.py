"""Disposable copies of this machine, each of which boots a real systemd.

A host has its own namespaces. Its root is an overlay of the machine's, and keeps all changes in memory. It starts only
the services that Debian enables for the named packages, with empty data. The first host has the bridge that connects
all of them, so the machine's own network is not involved.
"""

from __future__ import annotations

import secrets
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import psutil

from tests.support.waiting import wait_until_sync

_ENV = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin", "HOME": "/root", "LANG": "C.UTF-8"}
_SHELL = ("timeout", "300", "bash", "-euo", "pipefail", "-c")
_BOOT = r"""
scratch=$1 name=$2 units=$3
shift 3
mount -t tmpfs tmpfs "$scratch"
cd "$scratch"
mkdir upper work root
mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root
cd root
for directory in dev run tmp var/lib/postgresql; do mount -t tmpfs -o mode=755 tmpfs $directory; done
for directory; do mkdir -p ".$directory"; mount --bind -o ro "$directory" ".$directory"; done
for device in null zero full random urandom tty; do cp -a /dev/$device dev/; done
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
# A sandbox may mount /proc only if a complete one exists somewhere.
mkdir -m 700 run/hidden run/hidden/proc
mount -t proc proc run/hidden/proc
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
pivot_root . mnt
umount -l /mnt

for directory; do while directory=${directory%/*}; [ "$directory" ]; do chmod o+x "$directory" || true; done; done
chmod 1777 /tmp
chown postgres: /var/lib/postgresql
echo "$name" >/etc/hostname
rm -rf /etc/systemd/system/* /lib/systemd/system/*.target.wants /lib/systemd/system-generators/systemd-* \
    /etc/postgresql/* /var/lib/rabbitmq/mnesia/* /root/.config
systemd-id128 new >/etc/machine-id
printf '127.0.0.1 localhost %s\n' "$name" >/etc/hosts
case $units in *postgresql*) pg_createcluster "$(ls /usr/lib/postgresql | tail -n 1)" main -- --no-sync;; esac
for unit in systemd-journald.service dbus.service $units; do systemctl --root=/ add-wants multi-user.target $unit; done
exec env container=test setpriv --bounding-set=-sys_module,-sys_time,-sys_rawio,-sys_boot,-syslog,-audit_control \
    /lib/systemd/systemd --unit=multi-user.target
"""


@dataclass(frozen=True, slots=True)
class SystemdHost:
    """A running host. `init` is its systemd."""

    init: psutil.Process

    def run(self, script: str, stdin: str = "", *, exit_code: int = 0) -> str:
        """Run a script as root in /root, check its exit code, and return its standard output and error."""
        done = subprocess.run(
            ["nsenter", "--all", f"--target={self.init.pid}", *_SHELL, f"cd\n{script}"],
            input=stdin, env=_ENV, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False,
        )  # fmt: skip
        print(f"$ {script}\n{done.stdout}")
        assert done.returncode == exit_code, f"{script}\n{done.stdout}"
        return done.stdout

    def get_path(self, path: str) -> Path:
        """Return the path through which the test reaches a file of the host."""
        return Path(f"/proc/{self.init.pid}/root{path}")

    def power_off(self) -> None:
        if self.init.is_running():
            self.init.kill()
            self.init.wait()


@contextmanager
def boot_host(name: str, address: str, *units: str, router: SystemdHost | None = None) -> Iterator[SystemdHost]:
    """Boot a host with an address in a /24 network. It is connected to `router`, which is a host without a router."""
    cgroups = next(mount.mountpoint for mount in psutil.disk_partitions(all=True) if mount.fstype == "cgroup2")
    cgroup = Path(cgroups, f"warrener-test-{secrets.token_hex(4)}")
    with ExitStack() as stack:
        scratch = stack.enter_context(TemporaryDirectory())
        cgroup.mkdir()
        stack.callback(subprocess.check_call, ["find", cgroup, "-type", "d", "-delete"])
        shared = sorted({str(Path(__file__).parents[3]), sys.prefix, sys.base_prefix} - {"/usr", "/usr/local"})
        command = [
            "sh", "-c", f'echo $$ >{cgroup}/cgroup.procs && exec "$@"', "-", "setpriv", "--pdeathsig=KILL",
            "unshare", "--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup", "--kill-child",
            "bash", "-euc", _BOOT, "-", scratch, name, " ".join(units), *shared,
        ]  # fmt: skip
        process = stack.enter_context(subprocess.Popen(command, env=_ENV, stdin=subprocess.DEVNULL))
        host = SystemdHost(wait_until_sync(psutil.Process(process.pid).children)[0])
        stack.callback(host.power_off)
        wait_until_sync(lambda: host.init.name() == "systemd", timeout_s=120)
        wait_until_sync(host.get_path("/run/systemd/private").exists)
        if router is None:
            host.run("ip link add eth0 address 02:00:00:00:00:01 type bridge")
        else:
            link = f"ip link add to{host.init.pid} up master eth0 type veth peer name eth0 netns {host.init.pid}"
            subprocess.run(["nsenter", "--net", f"--target={router.init.pid}", *link.split()], env=_ENV, check=True)
        host.run(f"ip address add {address}/24 dev eth0; ip link set eth0 up; systemctl start multi-user.target")
        host.run(f"ln -sf {sys.prefix}/bin/warrener /usr/local/bin/")
        yield host
