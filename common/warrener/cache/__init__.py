"""The result cache: its keys, its entries, and the reasons for misses. The scheduler and dry runs share this code."""
