"""A node as a process. Begin at `roles`, which builds on `parts`, `process`, `origin` and
`member`."""
