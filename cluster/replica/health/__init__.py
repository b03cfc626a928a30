"""Judges whether this member can serve and lead."""
