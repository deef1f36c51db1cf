"""The life of one artifact on one machine, as a state machine without I/O.

`holds` says who may keep an artifact and what each holder needs. `states` lists the states and
their transitions. `life` is the machine, and `messages` has its events and actions.
strew.agent.artifacts.running carries the actions out. Chunks never pass through this package.
"""
