"""What a process does that has the authority of its fleet."""
