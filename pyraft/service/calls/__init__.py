"""What the client code of keys, locks and tables shares, whether it runs on a node or in another process."""
