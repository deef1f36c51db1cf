"""Programs that measure strew over shaped or simulated links."""
