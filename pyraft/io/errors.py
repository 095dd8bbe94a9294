"""The errors that a `SqliteStorage` raises when it cannot use its file."""

from pyraft import StorageError


class StorageLockedError(StorageError):
    """Another `SqliteStorage` has the file open. Give each node its own file."""


class StorageDamagedError(StorageError):
    """Data in the file was lost or changed. Replace the member with one that has a new id."""


class StorageMissingError(StorageDamagedError):
    """There is no storage at this path. Check the path, or pass `create=True` if the node has never run."""


class StorageExistsError(StorageError):
    """The file holds a log or a vote, so this is no first start. Leave out `create=True`."""


class StorageMismatchError(StorageError):
    """The file belongs to another node or group. Start the node with its own file."""
