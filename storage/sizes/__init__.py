"""The sizes that a member derives from its machine, with their reasons and relations."""
