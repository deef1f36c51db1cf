"""Messages between nodes, without I/O.

* `messages`: messages, and the events and actions of the code that handles them.
* `codec`: their encoding.
* `publication`: the record of a published name, and types that are shared with HTTP and gossip.
* `releases`: which version of a name is active on a machine.

README.md in this folder has the wire format.
"""
