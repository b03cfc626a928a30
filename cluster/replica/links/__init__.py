"""The links of the raft process to the other members and to apply."""
