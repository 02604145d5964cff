"""The program `elastic`: it starts and stops workers by rules, as the backlog requires.

rules.py     the file of rules, as people write it
decision.py  how many workers a pool should have: pure
fleet.py     the schedulers and workers, as a pool sees them
driver.py    the contract of drivers, which start and stop workers; drivers/ has them
turn.py      the turn: of several elastic programs one acts for a pool
service.py   all of these together
"""
