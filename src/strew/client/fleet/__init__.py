"""What commands learn of a fleet's machines, and how they wait for them."""
