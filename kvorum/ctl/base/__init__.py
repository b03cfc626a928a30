"""What the commands of several features share: the global flags, connections, errors, output formats, and how a plan
is shown and confirmed. It has no commands."""
