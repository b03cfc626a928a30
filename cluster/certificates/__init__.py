"""Issues, reads and writes certificates, for `kvorum cert`, auto-TLS and the deployment."""
