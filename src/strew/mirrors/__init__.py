"""Mirrors: other programs download through the fleet, by a content's public address.

`service` admits requests, and `parts` creates what answers them. `hub` and `oci` turn a request
into a location, `engine` brings its content, and `serving` sends it. `host` is all that they know
of the process.
"""
