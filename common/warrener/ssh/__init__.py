"""SSH support for data staging and for remote jobs. Only the system's OpenSSH client logs in.

client.py         builds `ssh` command lines, and reads a host's effective configuration
login_limiter.py  keeps failed logins rare, across processes and restarts
connections.py    finds or opens a shared connection, and starts sessions on it
session.py        the streams of one session
sftp.py           an SFTP client on such a session
"""
