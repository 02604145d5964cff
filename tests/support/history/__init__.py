"""The record of a campaign: a history that everybody writes, and the judge who reads it."""
