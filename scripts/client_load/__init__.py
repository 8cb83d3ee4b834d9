"""The parts of `scripts/client-memory`: nodes, clients of their ports, and a slow disk."""
