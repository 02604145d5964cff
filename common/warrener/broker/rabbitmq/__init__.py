"""The RabbitMQ implementation of the broker interface, built on aio-pika."""
