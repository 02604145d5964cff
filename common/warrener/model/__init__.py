"""The vocabulary that all sides share: IDs, states, kinds and the names of queues."""
