"""The part of a copy that needs no node: both ends compare their lists over the login, and few
bytes go through it too. `frames` describes the conversation.

On a host, with only the standard library of Python 3.9:

host         leads the conversation, and feeds strew.store.merge
channel      its end of the login
encryption   TLS inside a login that is not ssh
listed       the entries of the source, as they travel
blocks       compares files block by block, and writes them to the stage
stage_lock   lets one copy at a time change a target, and keeps the stage of an interrupted one
host_limits  the host's own settings

On the sender:

answers      what it tells hosts about the source
feeding      its end of one login
sender_tls   its end of that TLS
choice       decides when nodes are quicker
code         brings the modules above to a host without strew
"""
