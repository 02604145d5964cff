"""Guests: jobs that work at this site, while the folder of their run is at another one. See decision 041."""
