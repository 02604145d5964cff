"""SSH hosts, for staging and for jobs: `warrener.ssh.connections`."""
