"""Sets up the hosts of a shared installation from its file.

`units` computes what a host should have, `host` compares that with this host and changes it, and `server` adds the
database, the broker and the file's objects.

    /etc/warrener/keys/            the generated secrets, from which all passwords are derived
    /etc/warrener/applied.yaml     the file that was applied last
    /etc/warrener/warrener.toml    the settings of root's commands
    /etc/warrener/units/UNIT/      the credentials of one systemd unit, which only its user can read
    /etc/warrener/hosts/HOST.yaml  the join file of another host
    /var/lib/warrener/             the state directories: services/, agent/ and pools/POOL/

Everything in /etc/warrener is derived from the first two. Root owns all directories there, so no service can make
`apply` follow a symbolic link.
"""
