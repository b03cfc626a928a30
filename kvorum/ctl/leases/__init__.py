"""The commands lease, lock and elect."""
