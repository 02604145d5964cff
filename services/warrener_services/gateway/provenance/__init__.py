"""The provenance of a run: its facts, without secrets, as an RO-Crate or as PROV-JSON."""
