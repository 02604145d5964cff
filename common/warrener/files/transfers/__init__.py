"""The plug-in interface for file transfers, and the building blocks that transfers share.

The transfers themselves are in `warrener_services.data_staging.transfers` and in plug-ins. `registry.py` creates them
from their entry points.
"""
