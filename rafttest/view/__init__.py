"""Shows a trace, a simulator's seed or a recording as one page for a browser. Internal: users run `rafttest view`.

trace, seed, recording ─> Timeline ─> compact JSON ─> one HTML file
"""
