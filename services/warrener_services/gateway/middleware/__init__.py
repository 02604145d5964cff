"""The gateway's door: it admits requests, and limits their time and room.

listening_socket.py  the socket
connections.py       how long a connection may keep the gateway waiting
tokens.py            the tokens that it takes
guard.py             the guard before every route; with room.py
refusals.py          refusals in the log, a few of each sort
unreadable.py        input that cannot be read, told in sentences
"""
