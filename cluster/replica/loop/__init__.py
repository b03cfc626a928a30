"""The loop that drives the consensus core, the WAL and apply."""
