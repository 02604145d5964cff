"""Values from people and other programs: how they are read, their bounds, and their problems.

bounds.py      the most that numbers, texts, lists and mappings may hold
instants.py    moments that every part can keep
json_text.py   JSON as it is sent and kept
logins.py      the logins in URLs, left out or hidden
problems.py    a problem with its place, in plain words
sizes.py       sizes such as 10GB
"""
