"""A worker's files, for its next life.

spool.py        reports without a receipt, proofs of lives, the limit that it obeys
in_hand.py      the attempts that were at work when the process died
lives.py        the earlier lives, and their proofs
one_life.py     no two processes of one name at a time
site_folder.py  the id of the site's folder
"""
