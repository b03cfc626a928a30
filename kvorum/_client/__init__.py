"""What the blocking client, the asyncio client, the recipes and undo are built from."""
