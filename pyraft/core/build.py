"""A constant that tells compiled code from interpreted code, at no cost to the compiled code.

mypyc reads the first branch, and copies its value into the modules that it compiles. This module itself must stay
interpreted, since mypyc cannot compile the second branch.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    INTERPRETED: Final[bool] = False
else:
    INTERPRETED = True
