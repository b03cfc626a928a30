"""The gateway process: serves etcd's gRPC and JSON API through apply and watch. Start with gatewayd.py."""
