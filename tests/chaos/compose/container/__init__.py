"""Tools that are copied into the image of the Compose stack."""
