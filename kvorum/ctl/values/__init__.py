"""Values for people to read: `view` turns one into text, `difference` compares two, and `pattern` searches one.

It has no commands.
"""
