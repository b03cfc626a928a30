"""What all calls have in common: their clients, routes, responses and metrics."""
