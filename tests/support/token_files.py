"""Changes the tokens of a running node."""

from pyraft.util import native
from pyraft.util.secret_files import write_secret


def replace_tokens(path, text):
    """Replace the file in one step. A node that reads it half written refuses all tokens until its next read."""
    write_secret(new := path.with_suffix(".new"), text.encode())
    native.rename(new, path)
