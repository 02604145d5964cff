"""The request and response models of the REST API, shared by the gateway and its clients."""
