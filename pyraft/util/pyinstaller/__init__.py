"""Declares to PyInstaller what the library imports by name or reads from a file. No program imports this package.

PyInstaller runs `hook-MODULE.py` when a bundle includes MODULE. The hooks name single modules, because whole packages
would pull the extras into every bundle.
"""


def search_path() -> list[str]:
    """Return where PyInstaller looks for these hooks. It finds this function through pyproject.toml's entry point."""
    return list(__path__)
