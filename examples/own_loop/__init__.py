"""A replicated key-value store on `RawNode` and `pyraft.io`, made to be read and copied. Begin with `node.py`."""
