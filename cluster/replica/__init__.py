"""The raft process: connects the consensus core to the WAL, the peers and apply. Start with raftd.py."""
