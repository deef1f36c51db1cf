"""The blocking functions of the Python API."""

from strew.library import file, operations
from strew.library.calls import blocking
from strew.library.tickets import share as share
from strew.library.tickets import sharing as sharing

activate = blocking(operations.activate)
get = blocking(operations.get)
list = blocking(operations.list_names, "list")
open = blocking(file.open)
push = blocking(operations.push)
remove = blocking(operations.remove)
status = blocking(operations.status)
wait_for = blocking(operations.wait_for)
