"""Gives jobs their files, and stores what they have written."""
