"""What all parts of a swarm know: its chunks, its neighbours, and how long sending takes."""
