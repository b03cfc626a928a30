"""The path of a write up to its proposal: reception, each client's share of the log, and client sessions."""
