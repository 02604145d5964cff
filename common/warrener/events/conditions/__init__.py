"""The conditions of waits. Each sort has a function that looks at one, and returns a finding."""
