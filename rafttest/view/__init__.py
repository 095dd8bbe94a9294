"""The viewer: shows a trace, a simulator seed or a recording as one page for a browser.

trace, seed, recording ─> Timeline ─> compact JSON ─> one HTML file
"""
