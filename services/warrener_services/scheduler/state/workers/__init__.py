"""What a scheduler knows about workers and hosts: their capacity, liveness, restrictions and failure history."""
