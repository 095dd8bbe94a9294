"""The client side of the key-value store and its watches: `keys` for asyncio, and `blocking` for threads."""
