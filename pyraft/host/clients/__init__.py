"""Internal: requests from processes that are no nodes. `Client` sends them, and `serve_clients` serves them."""
