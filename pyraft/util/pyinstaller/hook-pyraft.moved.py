"""Bundles the targets of old import paths that their former package does not import."""

hiddenimports = ["pyraft.core.describe", "pyraft.util.secret_files", "pyraft.util.signatures"]
