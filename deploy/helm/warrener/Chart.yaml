apiVersion: v2
name: warrener
description: A workflow manager for scientific and data pipelines. It needs an external PostgreSQL and RabbitMQ.
type: application
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.31.0-0"
