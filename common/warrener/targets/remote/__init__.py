"""A target on another host: the targets of this library work there, and answer over one channel.

target.py        `RemoteTarget`, on the worker's side
channel.py       questions and answers; packing.py makes the program for the other side, and by_ssh.py starts it
serve.py         the program there that runs jobs; cached_files.py has their files
survey.py        the program there that looks at the host for an admin
answering.py     the loop of such programs
wire.py          jobs and their states as JSON
"""
