"""The parts of `client-memory` and `paired-loads`: nodes, their clients, and a slow disk."""
