"""Programs that are nodes of what is measured, or their callers."""
