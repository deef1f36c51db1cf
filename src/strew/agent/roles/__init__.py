"""One function for each role assembles a process, starts it, and stops it.

    role      command                       its process
    guest     get, push                     Process: moves chunks
    receiver  a host of cp, get of a ticket Process
    sharer    share, cp                     OriginProcess: also takes pushes and gives names
    node      node                          MemberProcess: also keeps an identity and its names
    tracker   serve                         MemberProcess

Only these modules know the role. Each imports what its role uses, and no part uses a process.
"""
