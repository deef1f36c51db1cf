"""What this process reports: facts of its machine, metrics, samples, traces and recordings."""
