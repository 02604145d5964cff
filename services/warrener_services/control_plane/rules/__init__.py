"""The scheduling rules that only the control plane applies, as pure functions without I/O, clocks or asyncio."""
