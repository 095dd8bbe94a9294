"""The seeds of `rafttest sim` and `rafttest sim-host` that once failed. `test_corpus.py` runs them."""
