"""Runs the state machine of each artifact, and keeps its holds, its transfer and its swarm."""
