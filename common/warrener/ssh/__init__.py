"""SSH support for data staging and for remote jobs: shared connections and host key pinning."""
