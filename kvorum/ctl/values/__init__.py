"""Values for people to read: `view` turns one value into text, and `difference` shows how two values differ."""
