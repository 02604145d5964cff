"""Makes Linux lack what macOS lacks, so that it can test the portable path of `warrener.core.system`."""

# Only psutil is told the new place of /proc. `/dev/fd`, which macOS has too, is a link to `/proc/self/fd`.
_MOVE_PROC = """
mount --rbind /proc /sys && mount -t tmpfs none /proc && mkdir /proc/portable /proc/self &&
mount --rbind /sys /proc/portable && mount -t tmpfs none /sys && ln -s ../portable/self/fd /proc/self/fd && exec "$@"
"""
WITHOUT_PROC = ("unshare", "--map-root-user", "--mount", "sh", "-c", _MOVE_PROC, "sh")
"""Runs the command that follows without `/proc` and `/sys`."""

WITHOUT_LINUX_NAMES = """
import _socket, fcntl, os, re, resource, select, socket, sys, time

for module, pattern in {
    os: "O_(PATH|TMPFILE|NOATIME|DIRECT)|posix_f.*|fdatasync|sched_[gs]et[aps].*|.*xattr|pipe2|waitid|[gs]etres.id"
    "|pidfd_.*|memfd_.*|eventfd.*|splice|copy_file_range",
    _socket: "SOCK_(SEQPACKET|CLOEXEC|NONBLOCK)|AF_NETLINK|MSG_(CMSG_CLOEXEC|NOSIGNAL)|TCP_KEEPIDLE",
    socket: "SOCK_(SEQPACKET|CLOEXEC|NONBLOCK)|AF_NETLINK|MSG_(CMSG_CLOEXEC|NOSIGNAL)|TCP_KEEPIDLE",
    fcntl: "F_[GS]ET(SIG|PIPE_SZ|LEASE)",
    resource: "prlimit",
    select: "epoll",
    time: "CLOCK_BOOTTIME",
}.items():
    for name in [*filter(re.compile(pattern).fullmatch, vars(module))]:
        delattr(module, name)
os.process_cpu_count = os.cpu_count  # As `os` defines it where there is no `sched_getaffinity`.
sys.modules["uvloop"] = None  # It is installed only on Linux.
"""
"""A module that every interpreter of an environment has to import at its start.

It keeps `SO_PEERCRED`, because Linux has no `getpeereid`, which `get_peer_user` calls on macOS.
"""
