"""Past transfers: how they are recorded, saved and listed."""
