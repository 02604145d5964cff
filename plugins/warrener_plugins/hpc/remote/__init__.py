"""A target on another host. A helper process there runs a local or batch target, and the worker calls it by RPC.

target.py          `RemoteTarget`, the worker's side
rpc_channel.py     the RPC client; codec.py encodes jobs and their states as JSON
bootstrap.py       packages the helper's code and installs it on the host; ssh.py starts it over SSH
rpc_server.py      the request loop that all helpers share
target_server.py   the helper that runs jobs; file_cache.py stores their files
run_dir_server.py  the helper that manages run directories on the host
diagnostics.py     the helper that inspects the host for an administrator
cleanup_server.py  the helper that removes old directories; cleanup.py is its client
cross_site.py      transfers the files of cross-site jobs; site_client.py calls `run_dir_server` for it
"""
