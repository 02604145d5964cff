"""Transfers of files and directories over SFTP, including direct copies between SSH hosts."""
