"""The built-in transfers, for `file:`, HTTP and SFTP URLs.

Their interface and the registry of all installed transfers are in `warrener.files.transfers`. Each URL scheme has an
entry point in `pyproject.toml`.
"""
