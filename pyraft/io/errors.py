"""Why a `SqliteStorage` does not open."""

from pyraft import StorageError


class StorageLockedError(StorageError):
    """Another `SqliteStorage` has the file open. Give each node its own file."""


class StorageDamagedError(StorageError):
    """Data in the file was lost or changed. Replace the member with one that has a new id."""
