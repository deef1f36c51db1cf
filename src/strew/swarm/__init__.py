"""Schedules the chunks of one artifact on one node, without input or output."""
