#!/bin/sh
# The init process of the User-mode Linux kernel. The variables come from the kernel command line.
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t tmpfs run /run
if [ "$GROUPS_VERSION" = 1 ]; then
    mount -t tmpfs groups /sys/fs/cgroup
    for one in memory cpu; do
        mkdir /sys/fs/cgroup/$one
        mount -t cgroup -o $one groups /sys/fs/cgroup/$one
    done
else
    mount -t cgroup2 groups /sys/fs/cgroup
fi
export PATH=/usr/sbin:/usr/bin:/sbin:/bin PYTHONDONTWRITEBYTECODE=1
"$PROBE_PYTHON" "$PROBE_SCRIPT" "$GROUPS_VERSION" /run
echo o >/proc/sysrq-trigger
sleep 60
