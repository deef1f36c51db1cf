"""What the routes answer, with a module for each subject."""
