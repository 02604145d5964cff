"""Export the provenance of a run as an RO-Crate or as PROV-JSON, with secrets removed."""
