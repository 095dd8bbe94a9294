"""Why a `SqliteStorage` does not open."""

from pyraft import StorageError


class StorageLockedError(StorageError):
    """Another SqliteStorage has the file open. Who acts: the operator, who gives each node its own file."""


class StorageDamagedError(StorageError):
    """The file has lost or changed data. Who acts: the operator, who replaces the member by one with a new id."""
