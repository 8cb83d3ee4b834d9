"""The parts of `scripts/web-gateways`."""
