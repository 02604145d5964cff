"""A target on another host. A helper process there runs a local or batch target, and the worker calls it by RPC.

target.py          `RemoteTarget`, the worker's side
rpc_channel.py     the RPC client; codec.py encodes jobs and their states as JSON
bootstrap.py       packages the helper's code and installs it on the host; ssh.py starts it over SSH
rpc_server.py      the request loop that all helpers share
target_server.py   the helper that runs jobs, and fills and collects their directories
store_server.py    the part of that helper that serves contents; alone, it serves a site to its cross-site jobs
store.py           the worker's side of those stores and directories
diagnostics.py     the helper that inspects the host for an administrator
"""
