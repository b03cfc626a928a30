"""Decides whether this member may take part, and in which cluster."""
