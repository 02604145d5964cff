"""Play the data vendor: write incoming/DAY.csv for each given day. Usage: deliver.py DAY...

The prices are Google's, from August 2004 to 14 October 2008. Matplotlib ships them as sample data.
"""

import sys
from pathlib import Path

from matplotlib.cbook import get_sample_data

prices = {str(row["date"]): row for row in get_sample_data("goog.npz")["price_data"]}
Path("incoming").mkdir(exist_ok=True)
for day in sys.argv[1:]:
    if day not in prices:
        sys.exit(f"There is no price for {day}. Choose a trading day from {min(prices)} to {max(prices)}.")
    partial = Path(f"incoming/{day}.part")
    partial.write_text(f"symbol,close,volume\nGOOG,{prices[day]['close']},{prices[day]['volume']}\n")
    print("Delivered", partial.replace(f"incoming/{day}.csv"))  # The sensor never sees a half-written file.
