"""The Sphinx extension that builds the documentation site, and the references that it generates."""
