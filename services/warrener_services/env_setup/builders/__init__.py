"""The built-in environment builder, which creates Python virtual environments."""
