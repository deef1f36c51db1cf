"""What every process knows of its fleet: machines, artifacts, and who follows a name."""
