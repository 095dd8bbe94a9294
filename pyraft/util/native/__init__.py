"""What differs between Linux, macOS and Windows. `posix` documents the functions, and `windows` has the same ones.

The library opens its descriptors, and locks, syncs, renames and deletes, only through this package. The formats are the
same on all systems.
"""

import sys

if sys.platform == "win32":
    from pyraft.util.native.windows import *  # noqa: F403
else:
    from pyraft.util.native.posix import *  # noqa: F403
