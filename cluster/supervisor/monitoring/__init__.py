"""The metrics port: /metrics, the health endpoints and the status page."""
