"""Simulate several hosts on one machine, with one network namespace each, on an isolated network.

`reexec_in_namespaces` moves the calling process into new PID, network and mount namespaces, in which it can create
hosts. When the process exits for any reason, the kernel removes the hosts, their links and all their processes. The
machine's own interfaces, addresses and firewall rules (such as Docker's) are not involved.

Example:
    reexec_in_namespaces("my_module")  # Call this first in main(). It needs root.
    with VirtualNetwork() as network:
        host = network.add("host-1")
        ManagedProcess.start("agent", [...], log=..., location=host.location)
        host.unplug()
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Self

from tests.support.servers.process import NetworkLocation, ServerError, run_command

NETWORK = "10.98.0"
DRIVER = f"{NETWORK}.254"
"""The address of the process that created the hosts, on their network."""

_INSIDE = "FLEET_HOSTS_INSIDE"
_MAX_HOSTS = 200
_NAMESPACES = Path("/run/netns")
_REQUIRED_PROGRAMS = {
    "ip": "iproute2",
    "iptables": "iptables",
    "nsenter": "util-linux",
    "unshare": "util-linux",
    "setpriv": "util-linux",
}


def get_skip_reason() -> str:
    """Return why this machine cannot run virtual hosts, or an empty string if it can."""
    if sys.platform != "linux":
        return "network namespaces are a thing of Linux"
    if os.geteuid() != 0:
        return "hosts in network namespaces need root"
    absent = " ".join(
        sorted({package for program, package in _REQUIRED_PROGRAMS.items() if shutil.which(program) is None})
    )
    if absent:
        return f"not installed: {absent}; as root: apt-get install {absent}"
    probe = ["unshare", "--net", "--mount", "--pid", "--fork", "true"]
    done = subprocess.run(probe, capture_output=True, text=True, check=False)
    return f"this machine does not allow namespaces: {done.stderr.strip()}" if done.returncode else ""


def reexec_in_namespaces(module: str) -> None:
    """Run `python -m module` again with the same arguments in new namespaces. This returns only inside of them.

    Raises:
        ServerError: If this machine does not support the namespaces.
    """
    if os.environ.get(_INSIDE) is None:
        why = get_skip_reason()
        if why:
            raise ServerError(why)
        _NAMESPACES.mkdir(parents=True, exist_ok=True)
        sys.exit(_run_in_namespaces([sys.executable, "-m", module, *sys.argv[1:]]))
    elif os.getpid() == 1:
        _init()
    # Only the child that `_init` forked gets here.


def _run_in_namespaces(command: Sequence[str]) -> int:
    """Run a command in new namespaces, which are destroyed when either the command or this process exits."""
    namespaces = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    inside = subprocess.Popen(
        ["setpriv", "--pdeathsig", "KILL", "unshare", *namespaces, *command], env={**os.environ, _INSIDE: "1"}
    )
    # The terminal also sends SIGINT to the processes inside, which shut down gracefully.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, lambda *_: inside.kill())
    code = inside.wait()
    return code if code >= 0 else 128 - code


def _init() -> None:
    """Act as PID 1: fork, return in the child, and reap orphans. When the child exits, exit with its code."""
    _run("mount", "-t", "tmpfs", "hosts", str(_NAMESPACES))
    _run("ip", "link", "set", "lo", "up")
    child = os.fork()
    if child == 0:
        return
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # The child also receives SIGINT, and shuts down gracefully.
    signal.signal(signal.SIGTERM, lambda *_: os.kill(child, signal.SIGTERM))
    while True:
        with suppress(InterruptedError):
            pid, status = os.wait()
            if pid == child:
                code = os.waitstatus_to_exitcode(status)
                os._exit(code if code >= 0 else 128 - code)


class VirtualNetwork:
    """A bridge network and its hosts. It can be used only after `reexec_in_namespaces`."""

    def __init__(self) -> None:
        self._hosts: dict[str, VirtualHost] = {}

    def __enter__(self) -> Self:
        if os.environ.get(_INSIDE) is None:
            raise ServerError("hosts are made inside `isolated` only, so that nothing of them can be left behind")
        _run("ip", "link", "add", "br0", "type", "bridge", "forward_delay", "0")
        _run("ip", "link", "set", "br0", "up")
        _run("ip", "address", "add", f"{DRIVER}/24", "dev", "br0")
        return self

    def __exit__(self, *exc_info: object) -> None:
        for host in self._hosts.values():
            host.power_off()
            host.remove()
        _run("ip", "link", "delete", "br0")

    def __iter__(self) -> Iterator[VirtualHost]:
        return iter(self._hosts.values())

    def add(self, name: str) -> VirtualHost:
        """Create a host. Its name may have at most eleven characters."""
        number = len(self._hosts) + 1
        if number > _MAX_HOSTS:
            raise ServerError(f"at most {_MAX_HOSTS} hosts")
        self._hosts[name] = VirtualHost(name, f"{NETWORK}.{number}")
        return self._hosts[name]


class VirtualHost:
    """One virtual host. Its network faults drop packets silently, so its processes receive no errors."""

    def __init__(self, name: str, address: str) -> None:
        self.name, self.address = name, address
        self._port = f"to-{name}"  # The name of a network interface can have at most fifteen characters.
        self._uts = _NAMESPACES / f"{name}.uts"
        _run("ip", "netns", "add", name)
        _run("ip", "link", "add", self._port, "type", "veth", "peer", "name", "eth0", "netns", name)
        _run("ip", "link", "set", self._port, "master", "br0", "up")
        _run("ip", "-n", name, "link", "set", "lo", "up")
        _run("ip", "-n", name, "address", "add", f"{address}/24", "dev", "eth0")
        _run("ip", "-n", name, "link", "set", "eth0", "up")
        self._uts.touch()
        _run("unshare", f"--uts={self._uts}", "hostname", name)
        self._inode = (_NAMESPACES / name).stat().st_ino
        self.location = NetworkLocation(address, ("nsenter", f"--net={_NAMESPACES / name}", f"--uts={self._uts}"))

    def run(self, *args: str) -> str:
        """Run a command on this host and return its output."""
        return _run(*self.location.prefix, *args)

    # ── Network faults ───────────────────────────────────────────────────────────────────────────────────────────

    def cut(self) -> None:
        """Drop all packets to and from this host. Its link stays up, so the host sees no change."""
        _run("ip", "link", "set", self._port, "nomaster")

    def unplug(self) -> None:
        """Take the host's link down, as if its cable were pulled."""
        _run("ip", "link", "set", self._port, "down")

    def block(self, address: str, port: int | None = None, protocol: str = "tcp") -> None:
        """Drop all packets between this host and `address`, or only those of one port at that address."""
        there = ["-p", protocol, "--dport", str(port)] if port else []
        back = ["-p", protocol, "--sport", str(port)] if port else []
        self.run("iptables", "-w", "-A", "OUTPUT", "-d", address, *there, "-j", "DROP")
        self.run("iptables", "-w", "-A", "INPUT", "-s", address, *back, "-j", "DROP")

    def block_port(self, port: int) -> None:
        """Drop all TCP and UDP packets with this source or destination port, in both directions."""
        for protocol in ("tcp", "udp"):
            for which in ("--dport", "--sport"):
                rule = ("-p", protocol, which, str(port), "-j", "DROP")
                self.run("iptables", "-w", "-A", "INPUT", "-i", "eth0", *rule)
                self.run("iptables", "-w", "-A", "OUTPUT", "-o", "eth0", *rule)

    def drop_packets(self, share: float) -> None:
        """Drop a random fraction (0 to 1) of the incoming packets."""
        match_args = ["-m", "statistic", "--mode", "random", "--probability", f"{share:.4f}"]
        self.run("iptables", "-w", "-A", "INPUT", "-i", "eth0", *match_args, "-j", "DROP")

    def heal(self) -> None:
        """Undo all network faults."""
        _run("ip", "link", "set", self._port, "master", "br0", "up")
        self.run("iptables", "-w", "-F")

    # ── Processes ────────────────────────────────────────────────────────────────────────────────────────────────

    def pids(self) -> list[int]:
        """Return the IDs of the processes on this host, excluding zombies."""
        found = []
        for entry in Path("/proc").iterdir():
            if entry.name.isdigit():
                with suppress(OSError):
                    if (entry / "ns/net").stat().st_ino == self._inode and not _is_zombie(entry):
                        found.append(int(entry.name))
        return found

    def power_off(self) -> None:
        """Kill all processes on this host. Call `cut` first, or the kernel closes their connections cleanly."""
        while pids := self.pids():
            self.signal(signal.SIGSTOP, pids)
            self.signal(signal.SIGKILL, pids)

    def freeze(self) -> None:
        """Suspend all processes on this host, as if it were a paused virtual machine."""
        self.signal(signal.SIGSTOP, self.pids())

    def thaw(self) -> None:
        self.signal(signal.SIGCONT, self.pids())

    @staticmethod
    def signal(number: signal.Signals, pids: Sequence[int]) -> None:
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def remove(self) -> None:
        """Delete the host and its network links."""
        _run("umount", str(self._uts))
        _run("ip", "netns", "delete", self.name)


def _is_zombie(entry: Path) -> bool:
    return (entry / "stat").read_text(errors="replace").rpartition(")")[2].split()[0] == "Z"


def _run(*args: str) -> str:
    return run_command(args, description=" ".join(args))
