"""`make figures`: measures strew, and writes the tables of docs/performance.md and the README."""
