"""Load for chaos campaigns and benchmarks: runs of several kinds, and the clients that submit them."""
