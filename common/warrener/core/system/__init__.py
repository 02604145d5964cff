"""The interfaces of the operating system that POSIX does not define.

    base.py              the access to the kernel that the other modules share
    host.py              the name, boot ID, uptime and cores of this host
    processes.py         inspects processes: their status, descendants and open files
    descriptors.py       the pipes and files that other processes have open
    supervision.py       subreapers, kill pipes and markers, which keep child processes under control
    process_settings.py  the priority, limits, umask and title of this process
    memory.py            the memory that processes use, and their limit
    files.py             syncing, cloning and watching files
    sockets.py           sending on a socket, and the user at its other end

Warrener has to run on every build of CPython and on the old kernels of clusters. A Python from conda-forge is compiled
against an old C library, and lacks functions such as `pidfd_open`, `memfd_create` and `copy_file_range` even on a new
kernel. Nothing here uses them, so every Linux host runs the same code. proc(5) describes the files that are read.

macOS takes the *portable path*, which uses POSIX and psutil. So that it can be tested, Linux takes it too if the proc
file system has been moved to `/proc/portable`. Unlike a variable, that switch reaches every process. Only the few
branches that name `darwin` need a Mac.

Each job's runner imports this package. It therefore imports nothing else from warrener, and on Linux only those parts
of the standard library that load quickly. pathlib and contextlib would take longer to import than all the rest.
"""
