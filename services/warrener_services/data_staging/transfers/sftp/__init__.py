"""Transfers of files and directories over SFTP."""
