"""The mirror of container images."""
