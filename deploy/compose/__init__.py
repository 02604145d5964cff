"""The programs that the containers of docker-compose.yml run besides Warrener itself."""
