"""The apply process: owns the store, applies committed entries, and serves calls. Start with applyd.py."""
