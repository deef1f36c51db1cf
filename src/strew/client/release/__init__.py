"""`strew activate` and `strew rollback`: waves, rollouts and the history of a name."""
