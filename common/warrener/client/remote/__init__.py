"""Uses a project's server on an SSH host, as `warrener run --on HOST` does.

That server is an ordinary embedded server, and the client treats it like any gateway that cannot read its directory:
it uploads the workflow's files, and downloads the results. Only the way to the gateway is new:

    client ── Unix socket ── RemoteServerSession ══ one SSH session ══ agent ── Unix socket ── server

The *agent* (`warrener_services.cli.launch.agent`) lives as long as that SSH session. It starts the server or resumes
its runs if necessary, and passes connections on. The server needs neither the agent nor the client to finish a run,
and the host needs neither an open port nor SSH port forwarding.

A command in the project's directory on the host itself starts the agent as a child process instead.
"""
