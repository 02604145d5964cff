"""The commands of the core. `warrener_services.cli.core_commands` says where each one appears."""
