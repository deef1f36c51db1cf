"""`strew activate` and `strew rollback`: waves, rollouts and the history of a name.

waves            the syntax, order and members of waves
rollout          which machines take part
readiness        whether `strew activate` may begin; a rollback and a plain push do not ask it
activate         runs the waves
wave_progress    failures
pointers         the names that a rollout publishes
rollback_choice  where a rollback leads, with strew.protocol.history
"""
