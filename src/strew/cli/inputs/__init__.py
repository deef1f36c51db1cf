"""What a command is given, or finds on this machine: flags, credentials, stores and the node."""
