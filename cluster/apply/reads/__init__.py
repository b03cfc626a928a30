"""The path of a read: it waits until this member may serve it, and then runs in slices."""
