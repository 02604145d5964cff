"""Infrastructure that every service uses: signal handling, logging, health checks and supervision of components."""
