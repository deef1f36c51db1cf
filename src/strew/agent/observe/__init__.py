"""What this process reports about itself: metrics, samples, traces and recordings."""
