"""Converts what earlier releases have stored, so that all other code knows only one format.

    folder      the numbered steps of a data folder, and how they run
    databases   steps for its SQLite files, and a view for commands that must not change them
    files       steps for its small files
    contents    steps for artifacts, mirrored contents and imports
    postgres    the numbered steps of the trackers' PostgreSQL database
    access      what a process does at its first start in a fleet that was not locked

To change a format, add a step at the end of its list, and raise the number that the list names. A
released step never changes what it does. It names files and fields by their own text, because the
constants and types of the other packages follow the newest format.

A step of a folder may be killed at any point, and then runs again. It also runs again after a
database was restored from a backup. So it must leave alone what it has converted already.

Signed records cannot be rewritten, and marks and hidden files lie beside targets that strew meets
only later. Their readers are therefore in strew.protocol and strew.store.target.
"""
