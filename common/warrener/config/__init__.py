"""Settings of Warrener's services and clients: definitions, presets, loading and runtime overrides."""
