"""The chunks of one copy of an artifact: where they lie, and how they are written and read."""
