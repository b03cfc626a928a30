"""The data directory: its files, the decision of how a node starts from it, and the operations that fill it."""
