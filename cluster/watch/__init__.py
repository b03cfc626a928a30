"""The watch process: sends each watcher the changes of its keys. Start with watchd.py."""
