"""The basics that know nothing of workflows: errors, clocks, concurrency and the operating system."""
