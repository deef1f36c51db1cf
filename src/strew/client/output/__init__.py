"""What commands report while they run, and the text for it."""
