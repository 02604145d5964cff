"""SSH support for data staging and for remote jobs: connections, host key pinning and remote script sessions."""
