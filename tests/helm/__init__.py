"""The Helm chart and its commands, without a Kubernetes cluster."""
