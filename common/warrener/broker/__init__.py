"""The message broker interface and its RabbitMQ and in-process implementations."""
