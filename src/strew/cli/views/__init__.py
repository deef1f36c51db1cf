"""The text that several commands print about transfers, reports, signers and joining."""
