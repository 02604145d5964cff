"""The rules of data sets, circuits and lent urgency."""
