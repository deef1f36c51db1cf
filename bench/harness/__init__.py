"""What benchmarks share: processes, fleets, temporary files and figures."""
