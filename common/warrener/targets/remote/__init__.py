"""A target on another host: the targets of this library work there, and answer over one channel.

target.py    `RemoteTarget`, on the worker's side
channel.py   questions and answers; packing.py makes the program for the other side, and sends it along
serve.py     the program there
run_files.py the files of runs there
wire.py      jobs and their states as JSON
"""
