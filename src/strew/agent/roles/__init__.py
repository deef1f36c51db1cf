"""One function for each role assembles a process, starts it, and stops it.

    role      command                        its process
    guest     get, push                      MeteredProcess, a Process that serves metrics
    receiver  a host of cp, get of a ticket  Process, which moves chunks
    sharer    share, cp                      OriginProcess, which also takes pushes and gives names
    node      node                           NodeProcess, a MemberProcess that installs names
    tracker   serve                          TrackerProcess, a MemberProcess with a tracker

Each module imports what its role uses, and no part uses a process.
"""
