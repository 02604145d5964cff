"""The alert desk: alerts become episodes, episodes become letters, letters go out.

desk.py           the rounds of a desk
routes.py         who is told of which alerts; with quiet.py
folds.py          news, and the letters that tell them; pure
letter_text.py    the text of a letter; pure
postman.py        letters go out until they are taken; by channels.py: mail_servers.py, webhooks.py
member_alerts.py  members that fail, leave, or come and go
foresight.py      deadlines that will probably be missed
delays.py         deadlines, runs that stand still, and too much that waits
away.py           broker, database or gossip are away; storeless.py tells of the database
patient_store.py  asking the database until it answers
from_settings.py  a desk as the settings say
"""
