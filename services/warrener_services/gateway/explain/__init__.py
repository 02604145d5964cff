"""Explain what tasks and runs are waiting for (`warrener why`), and predict how a run would execute."""
