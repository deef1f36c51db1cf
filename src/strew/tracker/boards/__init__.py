"""What is displayed of running transfers, and the telemetry from which it is made."""
