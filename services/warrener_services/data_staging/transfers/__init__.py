"""The built-in transfers, for `file:`, HTTP and SFTP URLs, and the registry of all installed transfers."""
