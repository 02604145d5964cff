"""Cut an elevation model into granules: ten in data/archive/, and two in data/downlink/.

The model shows the Jacksboro Fault in Tennessee. Matplotlib ships it as sample data.
"""

from pathlib import Path

import numpy as np
from matplotlib.cbook import get_sample_data

elevations = get_sample_data("jacksboro_fault_dem.npz")["elevation"]
for number, granule in enumerate(np.array_split(elevations, 12), start=1):
    directory = Path("data/archive" if number <= 10 else "data/downlink")
    directory.mkdir(parents=True, exist_ok=True)
    np.save(directory / f"g{number:02}.npy", granule)
print("Wrote 10 granules to data/archive/, and 2 to data/downlink/.")
