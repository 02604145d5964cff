"""File transfers for data staging: the interface, and implementations for `file:`, HTTP, SFTP and `scp:` URLs."""
