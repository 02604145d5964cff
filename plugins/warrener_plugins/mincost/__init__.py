"""The `mincost` placement strategy, which places many tasks jointly by solving a minimum-cost flow."""
