"""What the bytes of a request mean, and whether it is valid. Nothing here reads the store."""
